//! The report, in Markdown.

use std::fmt::Write;
use std::path::Path;

use super::access::Measurements;
use super::server::{Kind, Measured, Result};
use super::store::Store;
use super::{Options, Pair};

/// The head of a table of rows; `wanted` names what the ratios are compared with.
fn head(wanted: &str) -> String {
    format!(
        "| workload | CPU Go | CPU Mainstay | ratio | spread | {wanted} | ops/s Go / Mainstay | p50 ms | p99 ms |\n\
         |---|---|---|---|---|---|---|---|---|\n"
    )
}

const FIRST_VERSION: &str = "target";

pub(super) fn write(
    options: &Options,
    machine: &str,
    pairs: &[Pair],
    stores: &[Store],
    cluster_pairs: &[Pair],
    leaderless: &[Vec<f64>],
) -> String {
    let mut text = String::from("# Measured beside Go etcd 3.7.5\n\n");
    let _ = writeln!(
        text,
        "Written by `cargo xtask bench`. Both servers with fsync on the same disk, each started afresh, in turn, by the \
         same load generator on the same cores; {} rounds of {} s per row, medians. CPU is the server's, user and system, \
         in microseconds per operation; the ratio is Go's over ours, and the spread runs from the lowest ratio of a round to \
         the highest. Machine: {machine}.\n",
        options.rounds, options.seconds
    );
    if !pairs.is_empty() {
        text.push_str(&head(FIRST_VERSION));
        pairs.iter().for_each(|pair| row(&mut text, pair.row.title, pair, pair.row.target));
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
        "\n## Three members\n\nAll on this machine, clients spread over all of them; the CPU is that of the three together.\n",
    );
    if !pairs.is_empty() {
        text.push('\n');
        text.push_str(&head(FIRST_VERSION));
        pairs.iter().for_each(|pair| row(text, pair.row.title, pair, pair.row.target));
        text.push_str("\nHow often threads went to sleep and had to be woken, per operation, all members (Go / Mainstay): ");
        let counts = pairs.iter().map(|pair| {
            format!(
                "{} {:.2} / {:.2}",
                pair.row.title,
                pair.median(0, |m| m.sleeps),
                pair.median(1, |m| m.sleeps)
            )
        });
        let _ = writeln!(text, "{}.", counts.collect::<Vec<_>>().join("; "));
    }
    if let [go, ours] = leaderless {
        let _ = writeln!(
            text,
            "\nThe leader is killed {} times (kill -9) and started again. From the kill to the first write taken by the \
             others, in milliseconds: Go median {:.0}, longest {:.0}; Mainstay median {:.0}, longest {:.0}.",
            go.len(),
            median(go),
            longest(go),
            median(ours),
            longest(ours)
        );
    }
}

const ACCESS: &str = "## With TLS, users, the JSON gateway and proxies\n";
/// The share of the plain ratio that must remain where clients show certificates or tokens.
const SHARE: f64 = 0.75;

/// The section about how clients get at a server.
pub(super) fn access(options: &Options, machine: &str, measured: &Measurements) -> String {
    let mut text = format!("\n{ACCESS}\n");
    let _ = writeln!(
        text,
        "Written by `cargo xtask bench --access`: {} rounds of {} s per row, medians, otherwise as above. Machine: {machine}.",
        options.rounds, options.seconds
    );
    if measured.kinds.iter().any(|(_, pairs)| !pairs.is_empty()) {
        text.push_str(
            "\nTLS: clients show a certificate that the server asks for (`--client-cert-auth`). Users: authentication is on, \
             and every call carries the token of a user whose role covers the keys. Wanted are three quarters of the plain \
             ratio.\n\n",
        );
        text.push_str(&head("wanted"));
        let plain = &measured.kinds[0].1;
        for at in 0..plain.len() {
            for (number, (kind, pairs)) in measured.kinds.iter().enumerate() {
                let pair = &pairs[at];
                let target = (plain[at].ratio() * SHARE * 10.0).round() / 10.0;
                let target = (number > 0).then_some(target);
                row(&mut text, &format!("{}: {}", pair.row.title, kind.title), pair, target);
            }
        }
    }
    if measured.logins.iter().all(|rounds| !rounds.is_empty()) {
        text.push_str(
            "\n2,000 gets a second, alone and while the passwords of 1,000 clients wait to be checked, each another one. Wanted \
             is a p99 of at most 1.2 times that without them.\n\n| | p99 ms alone | beside logins | ratio |\n|---|---|---|---|\n",
        );
        for (name, rounds) in ["Go", "Mainstay"].iter().zip(&measured.logins) {
            let p99 = |at: usize| median(&rounds.iter().map(|round| round[at].p99).collect::<Vec<_>>());
            let _ = writeln!(text, "| {name} | {:.2} | {:.2} | {:.1} |", p99(0), p99(1), p99(1) / p99(0));
        }
    }
    if !measured.json.is_empty() {
        text.push_str("\nThe JSON gateway, 256 clients, each with a keep-alive connection of HTTP/1.1.\n\n");
        text.push_str(&head("wanted"));
        measured.json.iter().for_each(|pair| row(&mut text, pair.row.title, pair, pair.row.target));
    }
    if !measured.proxies.is_empty() {
        text.push_str("\nProxies, Go's and ours in turn in front of one Mainstay server. The CPU is the proxy's alone.\n\n");
        text.push_str(&head("wanted"));
        measured.proxies.iter().for_each(|pair| row(&mut text, pair.row.title, pair, pair.row.target));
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

fn row(text: &mut String, title: &str, pair: &Pair, target: Option<f64>) {
    let both = |of: fn(&Measured) -> f64| (pair.median(0, of), pair.median(1, of));
    let (cpu, ops) = (both(|m| m.cpu), both(|m| m.throughput));
    let (p50, p99) = (both(|m| m.p50), both(|m| m.p99));
    let (ratio, (lowest, highest)) = (pair.ratio(), pair.spread());
    let _ = writeln!(
        text,
        "| {} | {:.2} | {:.2} | {ratio:.1} | {lowest:.1}-{highest:.1} | {} | {:.0} / {:.0} | {:.2} / {:.2} | {:.1} / {:.1} |",
        title,
        cpu.0,
        cpu.1,
        verdict(target.map(|target| (target, ratio >= target)), "x"),
        ops.0,
        ops.1,
        p50.0,
        p50.1,
        p99.0,
        p99.1
    );
}

/// What is left of the throughput when there are many more clients.
fn crowd(text: &mut String, pairs: &[Pair]) {
    let of = |name: &str| pairs.iter().find(|pair| pair.row.name == name);
    let (Some(few), Some(many)) = (of("put-each-1000"), of("put-each-16000")) else { return };
    let kept = [0, 1].map(|side| many.median(side, |m| m.throughput) / few.median(side, |m| m.throughput));
    let _ = writeln!(
        text,
        "\nPuts per second with 16,000 connections over those with 1,000: Go {:.2}, Mainstay {:.2}. Go answers some of the 16,000 \
         clients with `too many requests`.",
        kept[0], kept[1]
    );
}

/// Each kind of call in a mixed load.
fn kinds(text: &mut String, pair: &Pair) {
    let _ = writeln!(text, "\nThe kinds of calls in the {}:\n", pair.row.title);
    text.push_str("| call | p50 ms Go / Mainstay | p99 ms Go / Mainstay |\n|---|---|---|\n");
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

fn verdict(target: Option<(f64, bool)>, unit: &str) -> String {
    match target {
        None => "-".into(),
        Some((target, true)) => format!("{target}{unit}: yes"),
        Some((target, false)) => format!("{target}{unit}: **no**"),
    }
}

fn store(text: &mut String, options: &Options, go: &Store, ours: &Store) {
    let keys = options.keys;
    let _ = writeln!(
        text,
        "\nA store of {keys} keys of 32 B with values of 256 B, one run each. Anonymous memory is RssAnon {} s after the \
         last write; the mapped database counts as page cache. The compaction drops 90 % of {} revisions beside puts of \
         64 clients; the defragmentation, after a second compaction, runs beside 200 puts and 200 gets per second, \
         each due at its time.\n",
        options.settle,
        keys * 6,
    );
    text.push_str("| | Go | Mainstay | target |\n|---|---|---|---|\n");
    let mut line =
        |what: &str, of: fn(&Store) -> f64, unit: &str, must: &dyn Fn(f64, f64) -> (String, bool)| {
            let (go, ours) = (of(go), of(ours));
            let (target, is_met) = must(go, ours);
            let met = if target == "-" {
                ""
            } else if is_met {
                ": yes"
            } else {
                ": **no**"
            };
            let _ = writeln!(text, "| {what} | {go:.1} {unit} | {ours:.1} {unit} | {target}{met} |");
        };
    let free = |_: f64, _: f64| ("-".to_string(), true);
    let below = |limit: f64| move |_: f64, ours: f64| (format!("{limit}"), ours <= limit);
    let half = |go: f64, ours: f64| ("half".to_string(), ours <= go / 2.0);
    line("resident memory, fresh member", |s| s.fresh_rss, "MiB", &below(11.0));
    line("anonymous memory, fresh member", |s| s.fresh, "MiB", &below(11.0));
    line("anonymous memory, a tenth of the keys", |s| s.tenth, "MiB", &half);
    line("anonymous memory, all keys", |s| s.full, "MiB", &half);
    line("anonymous memory per key (all keys over a tenth)", |s| s.bytes_per_key, "B", &below(100.0));
    line("stop to first linearizable read (start alone)", |s| s.start, "s", &half);
    line("snapshot save", |s| s.snapshot, "MB/s", &|_, ours| ("300".into(), ours >= 300.0));
    line("compaction, until physically done", |s| s.compaction, "s", &free);
    line("puts alone, before and after the compaction", |s| s.puts_alone, "/s", &free);
    line("puts during the compaction", |s| s.puts_during, "/s", &free);
    line(
        "throughput kept during the compaction",
        |s| 100.0 * s.puts_during / s.puts_alone,
        "%",
        &|_, ours| ("85".into(), ours >= 85.0),
    );
    line("puts' p99 at 2,000 a second", |s| s.p99_alone, "ms", &free);
    line("the same beside a watcher that is 500,000 revisions behind", |s| s.p99_beside, "ms", &free);
    line("how much longer that is", |s| 100.0 * (s.p99_beside / s.p99_alone - 1.0), "%", &below(20.0));
    line("defragmentation", |s| s.defragment, "s", &free);
    line("space freed by it", |s| s.freed, "MiB", &free);
    line("longest wait of any request beside it", |s| s.pause, "ms", &below(50.0));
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
        "{cores} cores, {} GiB, Linux {}; during the run its host took {:.1} % of the processor time for others",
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
        row(&mut text, "put", &Pair { row: &ROWS[0], sides }, None);
        assert!(text.starts_with("| put | 100.00 | 10.00 | 10.0 | 7.5-15.0 | - |"), "{text}");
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
