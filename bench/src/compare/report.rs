//! The report, in Markdown.

use std::fmt::Write;
use std::path::Path;

use super::access::Measurements;
use super::server::{Kind, Measured, Result};
use super::store::Store;
use super::{Options, Pair};

const HEAD: &str = "\
     | Workload | Upstream CPU (µs) | Mainstay CPU (µs) | Ratio | Spread | Operations/s | p50 (ms) | p99 (ms) |\n\
     |---|---|---|---|---|---|---|---|\n";
/// The two sides of every measurement, in their order.
const SERVERS: [&str; 2] = ["Upstream etcd", "Mainstay"];

pub(super) fn write(
    options: &Options,
    machine: &str,
    pairs: &[Pair],
    stores: &[Store],
    cluster_pairs: &[Pair],
    leaderless: &[Vec<f64>],
) -> String {
    let mut text = format!(
        "# Benchmarks\n\n`cargo xtask bench` writes this page. It compares the release build of Mainstay \
         with upstream etcd 3.7.5. The two servers take turns on the same disk and cores, which they share \
         with the load generator. Each starts with an empty data directory and has fsync enabled. Each \
         figure is the median of {} rounds of {} s.\n\n\
         Machine: {machine}.\n\n- *CPU* is the server's user and system time per operation.\n\
         - *Ratio* is upstream's CPU time divided by Mainstay's, and *spread* is the range of that ratio \
         over the rounds.\n- A cell with two figures shows upstream etcd first and Mainstay second.\n\
         - Puts and gets use values of 256 bytes.\n",
        options.rounds, options.seconds
    );
    if !pairs.is_empty() {
        text.push_str("\n## One member\n\n");
        text.push_str(HEAD);
        pairs.iter().for_each(|pair| row(&mut text, pair.row.title, pair));
        pairs.iter().filter(|pair| pair.row.name == "mixed").for_each(|pair| kinds(&mut text, pair));
        crowd(&mut text, pairs);
    }
    if let [go, ours] = stores {
        store(&mut text, options, go, ours);
    }
    if !cluster_pairs.is_empty() || !leaderless.is_empty() {
        cluster(&mut text, cluster_pairs, leaderless);
    }
    text
}

fn cluster(text: &mut String, pairs: &[Pair], leaderless: &[Vec<f64>]) {
    text.push_str(
        "\n## Three members\n\nAll members run on the same machine, and the clients are spread over them. \
         CPU time is the sum of the three.\n",
    );
    if !pairs.is_empty() {
        text.push('\n');
        text.push_str(HEAD);
        pairs.iter().for_each(|pair| row(text, pair.row.title, pair));
        text.push_str(
            "\nThis table shows how often a thread of any member slept and was woken, per operation:\n\n\
             | Workload | Upstream etcd | Mainstay |\n\
             |---|---|---|\n",
        );
        for pair in pairs {
            let [go, ours] = [0, 1].map(|side| pair.median(side, |m| m.sleeps));
            let _ = writeln!(text, "| {} | {go:.2} | {ours:.2} |", pair.row.title);
        }
    }
    if let [go, _] = leaderless {
        let _ = write!(
            text,
            "\n### Failover\n\nThe leader is killed with `kill -9` and restarted, {} times. The time is \
             measured from the kill to the first write that the other members accept.\n\n\
             | Server | Median (ms) | Maximum (ms) |\n\
             |---|---|---|\n",
            go.len()
        );
        for (name, times) in SERVERS.iter().zip(leaderless) {
            let _ = writeln!(text, "| {name} | {:.0} | {:.0} |", median(times), longest(times));
        }
    }
}

const ACCESS: &str = "## TLS, authentication, the JSON API and proxies\n";

/// The section about how clients get at a server.
pub(super) fn access(options: &Options, machine: &str, measured: &Measurements) -> String {
    let mut text = format!("\n{ACCESS}\n");
    let _ = write!(
        text,
        "`cargo xtask bench --access` writes this section, using the same method with {} rounds of {} \
         s.\n\nMachine: {machine}.\n",
        options.rounds, options.seconds
    );
    if measured.kinds.iter().any(|(_, pairs)| !pairs.is_empty()) {
        text.push_str(
            "\n### TLS and authentication\n\n\
             With TLS, the server requires client certificates (`--client-cert-auth`). With \
             authentication, every request carries the token of a user whose role covers the keys.\n\n",
        );
        text.push_str(HEAD);
        for at in 0..measured.kinds[0].1.len() {
            for (kind, pairs) in &measured.kinds {
                row(&mut text, &format!("{}: {}", pairs[at].row.title, kind.title), &pairs[at]);
            }
        }
    }
    if measured.logins.iter().all(|rounds| !rounds.is_empty()) {
        text.push_str(
            "\n### Reads during logins\n\n\
             Clients send 2,000 gets per second, first alone and then while 1,000 other clients wait for \
             their passwords to be verified. Each login uses a different password.\n\n\
             | Server | p99 alone (ms) | p99 during logins (ms) | Ratio |\n\
             |---|---|---|---|\n",
        );
        for (name, rounds) in SERVERS.iter().zip(&measured.logins) {
            let p99 = |at: usize| median(&rounds.iter().map(|round| round[at].p99).collect::<Vec<_>>());
            let _ = writeln!(text, "| {name} | {:.2} | {:.2} | {:.1} |", p99(0), p99(1), p99(1) / p99(0));
        }
    }
    if !measured.json.is_empty() {
        text.push_str(
            "\n### JSON API\n\nEach of 256 clients uses its own persistent HTTP/1.1 connection.\n\n",
        );
        text.push_str(HEAD);
        measured.json.iter().for_each(|pair| row(&mut text, pair.row.title, pair));
    }
    if !measured.proxies.is_empty() {
        text.push_str(
            "\n### Proxies\n\nUpstream's proxies and Mainstay's take turns in front of the same Mainstay \
             server. CPU time is that of the proxy only.\n\n",
        );
        text.push_str(HEAD);
        measured.proxies.iter().for_each(|pair| row(&mut text, pair.row.title, pair));
    }
    text
}

/// Puts that section in the place of the one that a report has, or at its end.
pub(super) fn replace_access(path: &Path, section: &str) -> Result<()> {
    rewrite(path, |old| with_section(old, section))
}

/// Puts a new report in the place of the old one.
pub(super) fn replace(path: &Path, report: &str) -> Result<()> {
    rewrite(path, |old| format!("{report}{}", by_hand(old)))
}

fn rewrite(path: &Path, change: impl FnOnce(&str) -> String) -> Result<()> {
    let failed = |e| format!("{}: {e}", path.display());
    let old = match std::fs::read_to_string(path) {
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => String::new(),
        read => read.map_err(failed)?,
    };
    std::fs::write(path, change(&old)).map_err(failed)
}

/// The sections at the end of a report that no run writes. A new run keeps them.
fn by_hand(report: &str) -> &str {
    report.find("\n## Large stores").map_or("", |at| &report[at..])
}

fn with_section(report: &str, section: &str) -> String {
    let heading = format!("\n{ACCESS}");
    let Some((before, rest)) = report.split_once(&heading) else {
        return format!("{}\n{section}", report.trim_end());
    };
    let after = rest.find("\n## ").map_or("", |next| &rest[next..]);
    format!("{before}{section}{after}")
}

pub(super) fn median(values: &[f64]) -> f64 {
    let mut values = values.to_vec();
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(f64::NAN)
}

fn longest(values: &[f64]) -> f64 {
    values.iter().copied().fold(f64::NAN, f64::max)
}

impl Pair {
    fn median(&self, side: usize, of: fn(&Measured) -> f64) -> f64 {
        median(&self.sides[side].iter().map(of).collect::<Vec<_>>())
    }

    /// Go's CPU per operation over ours.
    fn ratio(&self) -> f64 {
        self.median(0, |m| m.cpu) / self.median(1, |m| m.cpu)
    }

    /// The lowest and the highest ratio of a single round.
    fn spread(&self) -> (f64, f64) {
        let [go, ours] = &self.sides;
        let ratios = go.iter().zip(ours).map(|(go, ours)| go.cpu / ours.cpu);
        ratios.fold((f64::NAN, f64::NAN), |(lowest, highest), ratio| (lowest.min(ratio), highest.max(ratio)))
    }
}

fn row(text: &mut String, title: &str, pair: &Pair) {
    let both = |of: fn(&Measured) -> f64| (pair.median(0, of), pair.median(1, of));
    let (cpu, ops) = (both(|m| m.cpu), both(|m| m.throughput));
    let (p50, p99) = (both(|m| m.p50), both(|m| m.p99));
    let (ratio, (lowest, highest)) = (pair.ratio(), pair.spread());
    let _ = writeln!(
        text,
        "| {} | {:.2} | {:.2} | {ratio:.1} | {lowest:.1}-{highest:.1} | {:.0} / {:.0} | {:.2} / {:.2} | {:.1} / {:.1} |",
        title, cpu.0, cpu.1, ops.0, ops.1, p50.0, p50.1, p99.0, p99.1
    );
}

/// What is left of the throughput when there are many more clients.
fn crowd(text: &mut String, pairs: &[Pair]) {
    let of = |name: &str| pairs.iter().find(|pair| pair.row.name == name);
    let (Some(few), Some(many)) = (of("put-each-1000"), of("put-each-16000")) else { return };
    let kept = [0, 1].map(|side| many.median(side, |m| m.throughput) / few.median(side, |m| m.throughput));
    let _ = write!(
        text,
        "\nDividing the put throughput with 16,000 connections by that with 1,000 gives {:.2} for upstream \
         etcd and {:.2} for Mainstay. With 16,000 connections, upstream etcd rejects some requests with \
         `too many requests`.\n",
        kept[0], kept[1]
    );
}

/// Each kind of call in a mixed load.
fn kinds(text: &mut String, pair: &Pair) {
    text.push_str(
        "\nThe mixed Kubernetes load consists of these requests:\n\n\
         | Request | p50 (ms) | p99 (ms) |\n\
         |---|---|---|\n",
    );
    let Some(first) = pair.sides.iter().flatten().next() else { return };
    for (at, kind) in first.kinds.iter().enumerate() {
        let of = |side: usize, value: fn(&Kind) -> f64| {
            median(&pair.sides[side].iter().map(|measured| value(&measured.kinds[at])).collect::<Vec<_>>())
        };
        let [p50, p99] =
            [|kind: &Kind| kind.p50, |kind: &Kind| kind.p99].map(|value| (of(0, value), of(1, value)));
        let _ =
            writeln!(text, "| {} | {:.2} / {:.2} | {:.1} / {:.1} |", kind.name, p50.0, p50.1, p99.0, p99.1);
    }
}

fn store(text: &mut String, options: &Options, go: &Store, ours: &Store) {
    let keys = options.keys;
    let _ = write!(
        text,
        "\n## Memory and maintenance\n\n\
         The store has {keys} keys of 32 bytes. Each figure is from a single run.\n\n\
         - Anonymous memory is `RssAnon`, {} s after the last write. The mapped database file is page \
         cache and is not included.\n\
         - The compaction removes 90% of {} revisions while 64 clients send puts. The speed of the disk \
         varies from minute to minute, so the throughput during the compaction can exceed the baseline.\n\
         - The defragmentation follows a second compaction, and runs during 200 puts and 200 gets per \
         second.\n\n| Measurement | Upstream etcd | Mainstay |\n\
         |---|---|---|\n",
        options.settle,
        keys * 6,
    );
    let mut line = |what: &str, of: fn(&Store) -> f64, unit: &str| {
        let _ = writeln!(text, "| {what} | {:.1} {unit} | {:.1} {unit} |", of(go), of(ours));
    };
    line("resident memory, empty store", |s| s.fresh_rss, "MiB");
    line("anonymous memory, empty store", |s| s.fresh, "MiB");
    line("anonymous memory, a tenth of the keys", |s| s.tenth, "MiB");
    line("anonymous memory, all keys", |s| s.full, "MiB");
    line("anonymous memory per additional key", |s| s.bytes_per_key, "B");
    line("startup, until the first linearizable read", |s| s.start, "s");
    line("snapshot save", |s| s.snapshot, "MB/s");
    line("compaction, until all records are deleted", |s| s.compaction, "s");
    line("puts before and after the compaction (baseline)", |s| s.puts_alone, "/s");
    line("puts during the compaction", |s| s.puts_during, "/s");
    line(
        "puts during the compaction, relative to the baseline",
        |s| 100.0 * s.puts_during / s.puts_alone,
        "%",
    );
    line("p99 of 2,000 puts per second", |s| s.p99_alone, "ms");
    line("the same while a watcher catches up on 500,000 revisions", |s| s.p99_beside, "ms");
    line("increase of the p99 caused by that watcher", |s| 100.0 * (s.p99_beside / s.p99_alone - 1.0), "%");
    line("defragmentation", |s| s.defragment, "s");
    line("space freed by the defragmentation", |s| s.freed, "MiB");
    line("slowest request during the defragmentation", |s| s.pause, "ms");
}

/// Cores, memory and kernel, and the share of the processor time that the host of a virtual machine took. Work that
/// waits for the disk or for other threads suffers most from that.
pub(super) fn machine(stolen: f64) -> String {
    let cores = std::thread::available_parallelism().map_or(0, std::num::NonZero::get);
    let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
    let memory: u64 =
        read("/proc/meminfo").split_whitespace().nth(1).and_then(|kb| kb.parse().ok()).unwrap_or(0);
    let kernel = read("/proc/sys/kernel/osrelease");
    let kernel: Vec<&str> = kernel.trim().splitn(3, '.').collect();
    format!(
        "{cores} cores, {} GiB, Linux {}, with {:.1}% of CPU time stolen by the hypervisor during the run",
        memory >> 20,
        kernel[..kernel.len().min(2)].join("."),
        100.0 * stolen
    )
}

#[cfg(test)]
mod tests {
    use super::{ACCESS, Measured, Pair, replace, row, with_section};
    use crate::compare::rows::ROWS;

    #[test]
    fn a_row_shows_the_ratio_of_the_medians_and_the_spread_of_the_rounds() {
        let round = |cpu| Measured {
            cpu,
            throughput: 1.0,
            p50: 1.0,
            p99: 1.0,
            max: 1.0,
            sleeps: 0.0,
            kinds: Vec::new(),
        };
        let sides = [[100.0, 120.0, 90.0], [10.0, 8.0, 12.0]].map(|rounds| rounds.map(round).to_vec());
        let mut text = String::new();
        row(&mut text, "put", &Pair { row: &ROWS[0], sides });
        assert!(text.starts_with("| put | 100.00 | 10.00 | 10.0 | 7.5-15.0 | 1 / 1 |"), "{text}");
    }

    #[test]
    fn a_new_run_keeps_what_was_measured_by_hand() {
        let scratch = tempfile::tempdir().unwrap();
        let path = scratch.path().join("bench.md");
        let kept = "\n## Large stores and little memory\n\n15 s\n\n## Next\n\nmore\n";
        replace(&path, &format!("# Report\n\nold\n{kept}")).unwrap();
        replace(&path, "# Report\n\nnew\n").unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), format!("# Report\n\nnew\n{kept}"));
    }

    #[test]
    fn a_section_takes_the_place_of_its_last_version() {
        let first = format!("\n{ACCESS}\n1\n");
        let second = format!("\n{ACCESS}\n2\n");
        let report = with_section("# Report\n\nrows\n", &first);
        assert_eq!(report, format!("# Report\n\nrows\n{first}"));
        assert_eq!(with_section(&report, &second), format!("# Report\n\nrows\n{second}"));
        let amid = format!("{report}\n## Next\n\nmore\n");
        assert_eq!(with_section(&amid, &second), format!("# Report\n\nrows\n{second}\n## Next\n\nmore\n"));
    }
}
