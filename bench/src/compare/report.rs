//! The report, in Markdown.

use std::fmt::Write;
use std::path::Path;

use super::access::Measurements;
use super::bad_days::{Outcome, Scenario};
use super::chart::{self, Chart, Point};
use super::cluster::Outage;
use super::error::{Error, Result};
use super::large_store::{JOIN_RATE, VALUE_BYTES, Waits};
use super::options::Length;
use super::probe::{DEADLINE, LEASE_TTL, RATE};
use super::read_limit::{IOPS, MIB_PER_SECOND};
use super::rounds::{HELD_BY_ALL, HELD_BY_MEDIAN, MAINSTAY, Series, UPSTREAM, median, spread};
use super::server::Measured;
use super::store::{Store, watcher_lag};
use super::value_sizes::{self, Sizes};
use super::{Options, Pair, steady};

/// The two sides of every measurement, in their order.
pub(super) const SERVERS: [&str; 2] = ["Upstream etcd", "Mainstay"];
const EQUAL_LOAD: &str = "## Equal load\n";
const STORE: &str = "## Memory and maintenance\n";
const ACCESS: &str = "## TLS, authentication, the JSON API and proxies\n";
/// Sections from the start, the middle and the end of a full run.
pub(super) const SECTIONS: [&str; 3] = [EQUAL_LOAD, ACCESS, STORE];

/// The top of the page. `upstream` is the version that was measured.
pub(super) fn introduction(options: &Options, upstream: &str) -> String {
    format!(
        "# Benchmarks\n\n\
         `cargo xtask bench` writes this page, and has [more rows](../CONTRIBUTING.md#performance) on request. It \
         compares the release build of Mainstay with upstream etcd {upstream}. Both use the same disk and cores, \
         which they share with the load generator, and have fsync enabled. Each workload starts with empty data \
         directories. In each round, the servers run it one after the other, in alternating order.\n\n\
         Machine: {}.\n\n\
         - Each figure is the median of the rounds. Parentheses show the *spread*, from the lowest to the highest.\n\
         - A cell with two figures shows upstream etcd first and Mainstay second.\n\
         - *CPU* is the user and system time of all members per operation.\n\
         - Ratios are calculated for each round, and favor Mainstay when above 1. They are more reliable than \
         absolute figures, because the speed of a virtual machine drifts.\n\
         - At a fixed rate, latency is measured from the time at which a request was due. A server has *missed* \
         the rate if it achieves less than {:.0}% in the median round, or {:.0}% in any. Such a row has no ratio.\n\
         - A dagger (†) marks a less reliable row: in one of its rounds, steal time exceeded {}% of CPU time or \
         unrelated processes used more than {}%.\n\
         - Values have 256 bytes unless stated otherwise.\n",
        machine(),
        100.0 * HELD_BY_MEDIAN,
        100.0 * HELD_BY_ALL,
        options.max_steal,
        options.max_foreign
    )
}

fn length(Length { rounds, seconds }: Length) -> String {
    format!("{rounds}×{seconds} s")
}

fn rounds(count: usize) -> String {
    if count == 1 { "1 round".to_owned() } else { format!("{count} rounds") }
}

/// A number with thousands separators.
pub(super) fn grouped(number: u64) -> String {
    if number < 1000 {
        number.to_string()
    } else {
        format!("{},{:03}", grouped(number / 1000), number % 1000)
    }
}

/// A figure, or a dash if it was not measured.
pub(super) fn figure(value: f64, decimals: usize) -> String {
    if value.is_finite() { format!("{value:.decimals$}") } else { "-".to_owned() }
}

pub(super) fn both(values: [f64; 2], decimals: usize) -> String {
    values.map(|value| figure(value, decimals)).join(" / ")
}

/// The median of the rounds, with their spread if there are several.
fn with_spread(values: &[f64], decimals: usize) -> String {
    let middle = figure(median(values), decimals);
    let [lowest, highest] = spread(values).map(|value| figure(value, decimals));
    if values.len() > 1 { format!("{middle} ({lowest}-{highest})") } else { middle }
}

/// A ratio of unequal loads would mislead, so it is a dash if a server missed the rate.
fn ratio(ratios: &[f64], missed: [bool; 2]) -> String {
    with_spread(if missed.contains(&true) { &[] } else { ratios }, 1)
}

fn achieved(rates: [f64; 2], missed: [bool; 2]) -> String {
    let note = |side: usize| if missed[side] { " (missed)" } else { "" };
    [UPSTREAM, MAINSTAY].map(|side| figure(rates[side], 0) + note(side)).join(" / ")
}

pub(super) fn marked<T>(title: &str, series: &Series<T>) -> String {
    if series.disturbed { format!("{title} †") } else { title.to_owned() }
}

pub(super) fn line(text: &mut String, cells: &[String]) {
    let _ = writeln!(text, "| {} |", cells.join(" | "));
}

pub(super) fn head(text: &mut String, introduction: &str, columns: &[&str]) {
    let _ =
        writeln!(text, "\n{introduction}\n\n| {} |\n|{}", columns.join(" | "), "---|".repeat(columns.len()));
}

pub(super) fn equal_load(text: &mut String, rows: &[steady::Row]) {
    let introduction = format!(
        "{EQUAL_LOAD}\nBoth servers receive the same rate of guarded updates, with one watcher and one compaction. A \
         Kubernetes node renews a Lease of 500 bytes every 10 s, and a Pod has about 15 kB. *Amplification* is the \
         bytes written to the whole block device per byte that the members store; the WAL and the database make 2 \
         the minimum. Errors are those of the worst round."
    );
    steady_table(text, &introduction, rows);
}

pub(super) fn wear(text: &mut String, rows: &[steady::Row]) {
    let introduction = "### Disk writes at a low rate\n\nAt ten updates per second, each sync of the WAL and each commit \
         of the database writes whole pages for very little data. A [longer interval](operate/tuning.md#disks-and-file-systems) \
         between commits reduces the wear of flash storage; it is measured only for Mainstay.";
    steady_table(text, introduction, rows);
}

pub(super) fn value_sizes(text: &mut String, rows: &[value_sizes::Row]) {
    if rows.is_empty() {
        return;
    }
    let introduction = format!(
        "### Database size by value size\n\nOne member receives {} MB of new keys in {} s, in transactions of about {} kB \
         or one put. The database counts against the quota, so a smaller one is better. Each figure is from a single round.",
        value_sizes::TOTAL_BYTES / 1_000_000,
        value_sizes::SECONDS,
        value_sizes::TXN_BYTES / 1000
    );
    let columns = ["Value (bytes)", "Database (MB)", "Ratio", "Defragmented (MB)", "Ratio", "Amplification"];
    head(text, &introduction, &columns);
    for value_sizes::Row { value_bytes, rate, series } in rows {
        let mut cells = vec![marked(&grouped(*value_bytes), series)];
        for size in [|it: &Sizes| it.written / 1e6, |it: &Sizes| it.defragmented / 1e6] {
            cells.extend([both(series.medians(size), 1), with_spread(&series.ratios(size), 2)]);
        }
        let is_equal_load = series.missed(*rate, |it| it.achieved) == [false; 2];
        cells.push(both(series.medians(|it| if is_equal_load { it.amplification } else { f64::NAN }), 2));
        line(text, &cells);
    }
}

fn steady_table(text: &mut String, introduction: &str, rows: &[steady::Row]) {
    if rows.is_empty() {
        return;
    }
    let columns = [
        "Members, updates/s, value",
        "Rounds",
        "Achieved/s",
        "CPU (µs)",
        "CPU ratio",
        "Amplification",
        "p50 (ms)",
        "p99 (ms)",
        "Errors",
        "Incidents",
    ];
    head(text, introduction, &columns);
    for row @ steady::Row { title, series, .. } in rows {
        let missed = series.missed(row.rate, |it| it.load.throughput);
        let incidents = series.sides.each_ref().map(|rounds| {
            let none = if rounds.is_empty() { "-" } else { "none" };
            rounds.iter().find_map(|it| it.incident).map_or(none.to_owned(), |incident| incident.to_string())
        });
        let cells = [
            marked(title, series),
            length(row.length),
            achieved(series.medians(|it| it.load.throughput), missed),
            both(series.medians(|it| it.load.cpu), 0),
            ratio(&series.ratios(|it| it.load.cpu), missed),
            both(series.medians(|it| it.amplification), 2),
            both(series.medians(|it| it.load.p50), 1),
            both(series.medians(|it| it.load.p99), 1),
            both(series.maxima(|it| it.load.errors as f64), 0),
            incidents.join(" / "),
        ];
        line(text, &cells);
    }
}

pub(super) fn latency(text: &mut String, pairs: &[Pair]) -> Option<Chart> {
    let Length { rounds: count, seconds } = pairs.first()?.length;
    let introduction = format!(
        "## Latency by rate\n\nThree members receive puts at a fixed rate, for {} of {seconds} s. Latency at a missed rate \
         grows with the length of the round, so it is left out.",
        rounds(count)
    );
    head(text, &introduction, &["Offered puts/s", "Achieved/s", "p50 (ms)", "p99 (ms)"]);
    let mut points = Vec::new();
    for pair @ Pair { title, series, .. } in pairs {
        let missed = pair.missed();
        let held = |of: fn(&Measured) -> f64| {
            let cell =
                |side: usize| with_spread(&if missed[side] { vec![] } else { series.values(side, of) }, 1);
            [UPSTREAM, MAINSTAY].map(cell).join(" / ")
        };
        let rates = achieved(series.medians(|m| m.throughput), missed);
        line(text, &[marked(title, series), rates, held(|m| m.p50), held(|m| m.p99)]);
        points.extend(pair.rate.map(|rate| Point { rate, p99: series.medians(|m| m.p99), missed }));
    }
    chart::latency(&points)
}

pub(super) fn large_store(text: &mut String, options: &Options, series: &Series<Waits>) -> Option<Chart> {
    let first = series.sides.iter().flatten().next()?;
    let introduction = format!(
        "## A large store\n\n\
         One member has {} keys with values of {} bytes, and as many updates in random order. Its database has {} MiB. \
         Each server uses its own `etcdctl` and `etcdutl`, for {}.\n\n\
         - The reboot empties the store's page cache, and limits reads to {MIB_PER_SECOND} MiB/s and {} IOPS, like a \
         basic cloud volume. Mainstay's `etcdctl` then reads all keys from either server in one request.\n\
         - The new member is a learner, timed from its start until it serves the data, during {JOIN_RATE} puts per \
         second.\n\
         - The restart lasts from SIGTERM to the first linearizable read.\n\
         - Only Mainstay's `snapshot status` also verifies the file's SHA-256 checksum, which takes most of its time.\n\
         - The compaction deletes half of the records, without other load.",
        grouped(options.large_keys),
        grouped(VALUE_BYTES),
        both(series.medians(|waits| waits.database_mib), 0),
        rounds(series.count()),
        grouped(IOPS)
    );
    head(text, &introduction, &["Operation", "Upstream etcd (s)", "Mainstay (s)", "Ratio"]);
    let mut bars = Vec::new();
    for (at, (title, _)) in first.rows().into_iter().enumerate() {
        let seconds = |waits: &Waits| waits.rows()[at].1;
        if series.sides.iter().flatten().all(|waits| seconds(waits).is_finite()) {
            let [upstream, mainstay] =
                [UPSTREAM, MAINSTAY].map(|side| with_spread(&series.values(side, seconds), 2));
            line(text, &[marked(title, series), upstream, mainstay, with_spread(&series.ratios(seconds), 1)]);
            bars.push((title, series.medians(seconds)));
        }
    }
    if series.sides.iter().flatten().any(|waits| waits.reboot.is_none()) {
        text.push_str(
            "\nThe reboot was not measured: limiting reads needs root, a block device and a cgroup.\n",
        );
    }
    let title = format!("Operations on a store of {} keys (shorter is better)", grouped(options.large_keys));
    chart::waits(&title, &bars)
}

pub(super) fn one_member(text: &mut String, options: &Options, pairs: &[Pair]) {
    table(
        text,
        "## One member\n\nThis section and the next two measure saturation: each client sends a request as soon as it \
         has the previous response. The exceptions are the rows with a fixed rate, and the watch rows, which have \
         50 puts per second.",
        pairs,
    );
    if options.wants_details() {
        pairs.iter().for_each(|pair| request_kinds(text, pair));
    }
}

/// A table of workloads below its introduction, unless there are none.
fn table(text: &mut String, introduction: &str, pairs: &[Pair]) {
    if pairs.is_empty() {
        return;
    }
    let mut columns = vec![
        "Workload",
        "Rounds",
        "CPU (µs)",
        "CPU ratio",
        "Operations/s",
        "Throughput ratio",
        "p50 (ms)",
        "p99 (ms)",
    ];
    columns.extend(pairs[0].overhead.is_some().then_some("CPU relative to plaintext"));
    head(text, introduction, &columns);
    pairs.iter().for_each(|pair| row(text, pair));
    for pair in pairs {
        for (server, rounds) in SERVERS.iter().zip(&pair.series.sides) {
            let errors: u64 = rounds.iter().map(|round| round.errors).sum();
            if errors > 0 {
                let _ =
                    writeln!(text, "\n{server} failed {} requests in \"{}\".", grouped(errors), pair.title);
            }
        }
    }
}

fn row(text: &mut String, pair @ Pair { title, series, overhead, .. }: &Pair) {
    let missed = pair.missed();
    let mut cells = vec![
        marked(title, series),
        length(pair.length),
        both(series.medians(|m| m.cpu), 1),
        ratio(&series.ratios(|m| m.cpu), missed),
        achieved(series.medians(|m| m.throughput), missed),
        ratio(&series.ratios(|m| 1.0 / m.throughput), missed),
        both(series.medians(|m| m.p50), 2),
        both(series.medians(|m| m.p99), 1),
    ];
    if let Some(sides) = overhead {
        let cell = |side: usize| with_spread(if missed[side] { &[] } else { &sides[side] }, 2);
        cells.push([UPSTREAM, MAINSTAY].map(cell).join(" / "));
    }
    line(text, &cells);
}

/// The latency of each kind of request, if the workload has more than a request and its watch event.
fn request_kinds(text: &mut String, Pair { title, series, .. }: &Pair) {
    let Some(first) = series.sides.iter().flatten().next().filter(|first| first.kinds.len() > 2) else {
        return;
    };
    head(
        text,
        &format!("The workload \"{title}\" consists of these operations:"),
        &["Operation", "p50 (ms)", "p99 (ms)"],
    );
    for (at, kind) in first.kinds.iter().enumerate() {
        let p50 = series.medians(|m: &Measured| m.kinds[at].p50);
        line(text, &[kind.name.clone(), both(p50, 2), both(series.medians(|m| m.kinds[at].p99), 1)]);
    }
}

pub(super) fn cluster(text: &mut String, cloud: &[Pair], local: &[Pair], failover: Option<&Series<Outage>>) {
    if local.is_empty() && cloud.is_empty() && failover.is_none() {
        return;
    }
    text.push_str(
        "\n## Three members\n\nAll members run on the same machine. Clients are spread over them, and a single \
         client connects to the leader.\n",
    );
    table(
        text,
        "### Typical disk and network latency\n\nEvery sync is delayed by 2 ms, and traffic between members by 1 ms \
         each way. This resembles network-attached disks in three availability zones.",
        cloud,
    );
    table(text, "### No added latency", local);
    if let Some(series) = failover {
        let introduction = format!(
            "### Failover\n\nThe leader is killed with `kill -9` and restarted, for {}. The time is measured from the \
             kill to the first write that the other members accept.",
            rounds(series.count())
        );
        head(text, &introduction, &["Server", "Time (ms)"]);
        for (side, server) in SERVERS.iter().enumerate() {
            let times = series.values(side, |outage: &Outage| outage.0.as_secs_f64() * 1000.0);
            line(text, &[marked(server, series), with_spread(&times, 0)]);
        }
    }
}

pub(super) fn bad_days(text: &mut String, options: &Options, rows: &[(Scenario, Series<Outcome>)]) {
    if rows.is_empty() {
        return;
    }
    let _ = writeln!(
        text,
        "\n## Faults and noisy clients\n\n\
         These tables show what a well-behaved client experiences. It sends {RATE} puts per second to one member \
         without waiting for responses, and keeps a lease with a TTL of {} s alive. Each scenario runs for {} of \
         {} s, and every round starts a new cluster.\n\n\
         - A put times out after {} s. The latency includes failed puts with \
         the time that they took.\n\
         - *Errors* is the number of failed puts in the worst round.\n\
         - *Write gap* is the longest time without a successful put.\n\
         - *Memory* is the peak anonymous memory of one member. A member that exceeds {} MiB is killed.",
        LEASE_TTL.as_secs(),
        rounds(options.fault_rounds),
        options.fault_seconds,
        DEADLINE.as_secs(),
        grouped(options.memory_limit)
    );
    let faults = "### A faulty member or link\n\nIn the disk scenarios, the client connects to the member with the \
         faulty disk. In the others, it connects to a follower. The cluster has three members unless the scenario says otherwise. \
         By default, an unresponsive leader is replaced after the election timeout. With \
         [`--fast-failover=true`](operate/latency.md#fast-failover), which upstream etcd does not have, \
         the fault begins about two seconds after the first election, when detection is active.";
    let noise = "### Noisy clients\n\nBoth clients connect to the leader. Noisy clients that only read, and stalled watchers, run against one \
         member, and the others against three. A scenario stops early when the noisy client has finished. *Noisy \
         client* shows its result in the round with the median p99.";
    for (introduction, is_noise) in [(faults, false), (noise, true)] {
        let mut selected = rows.iter().filter(|(scenario, _)| scenario.is_noise() == is_noise).peekable();
        let mut columns =
            vec!["Scenario", "p50 (ms)", "p99 (ms)", "Errors", "Write gap (ms)", "Memory (MiB)"];
        columns.extend(["Slowest keepalive (ms)", "Noisy client"].iter().filter(|_| is_noise));
        columns.push("Incidents");
        if selected.peek().is_some() {
            head(text, introduction, &columns);
        }
        selected.for_each(|(scenario, series)| scenario_row(text, options, scenario, series));
    }
}

fn scenario_row(text: &mut String, options: &Options, scenario: &Scenario, series: &Series<Outcome>) {
    let sides = |cell: &dyn Fn(usize) -> String| [UPSTREAM, MAINSTAY].map(cell).join(" / ");
    let worst = |of: fn(&Outcome) -> f64| both(series.maxima(of), 0);
    let length = if scenario.long { format!(" ({} s)", 2.0 * options.fault_seconds) } else { String::new() };
    let mut cells = vec![
        marked(&format!("`{}`: {}{length}", scenario.name, scenario.title), series),
        both(series.medians(|o| o.probe.p50), 1),
        sides(&|side| with_spread(&series.values(side, |o| o.probe.p99), 1)),
        worst(|o| o.probe.errors as f64),
        both(series.medians(|o| o.probe.write_gap), 0),
        worst(|o| o.peak_mib as f64),
    ];
    if scenario.is_noise() {
        cells.push(worst(|o| o.probe.slowest_keepalive));
        cells.push(sides(&|side| {
            let mut rounds = series.sides[side].clone();
            rounds.sort_by(|a, b| a.probe.p99.total_cmp(&b.probe.p99));
            rounds
                .get(rounds.len() / 2)
                .and_then(|o| o.noise)
                .map_or("-".to_owned(), |noise| noise.to_string())
        }));
    }
    cells.push(sides(&|side| incident(&series.sides[side]).to_owned()));
    line(text, &cells);
}

/// The most serious incident of any round.
fn incident(rounds: &[Outcome]) -> &'static str {
    if rounds.is_empty() {
        "-"
    } else if rounds.iter().any(|round| round.crashed) {
        "crash"
    } else if rounds.iter().any(|round| round.out_of_memory) {
        "out of memory"
    } else if rounds.iter().any(|round| round.probe.lease_lost) {
        "lease lost"
    } else {
        "none"
    }
}

/// The section about how clients reach a server. It names the machine if it was measured on its own.
pub(super) fn access(text: &mut String, options: &Options, measured: &Measurements) {
    if measured.is_empty() && !options.access {
        return;
    }
    let _ = write!(text, "\n{ACCESS}");
    if options.access {
        let _ = writeln!(
            text,
            "\nThis section was measured separately by `cargo xtask bench --access`.\n\nMachine: {}.",
            machine()
        );
    }
    table(
        text,
        "### TLS and authentication\n\n\
         With TLS, the server requires client certificates (`--client-cert-auth`). With authentication, every \
         request carries the token of a user whose role covers the keys. The last column divides each server's \
         CPU time by its own with [plaintext](#one-member) in the same round. If its spread includes 1, the \
         overhead is too small to be measured on this machine.",
        &measured.secured,
    );
    if let Some(series) = &measured.logins {
        head(
            text,
            &format!(
                "### Reads during logins\n\n\
             Clients send 2,000 gets per second, first alone and then while 1,000 other clients wait for \
             their passwords to be verified. Each login uses a different password. The rounds are {}.",
                length(options.length(Length::SHORT))
            ),
            &["Server", "p99 alone (ms)", "p99 during logins (ms)"],
        );
        for (side, server) in SERVERS.iter().enumerate() {
            let (alone, beside) = (series.values(side, |l| l.alone), series.values(side, |l| l.beside));
            line(text, &[marked(server, series), with_spread(&alone, 1), with_spread(&beside, 1)]);
        }
    }
    table(
        text,
        "### JSON API\n\nEach of 256 clients uses its own persistent HTTP/1.1 connection.",
        &measured.json,
    );
    table(
        text,
        "### Proxies\n\nUpstream's proxies and Mainstay's alternate in front of the same Mainstay server. CPU time \
         is that of the proxy only.",
        &measured.proxies,
    );
}

/// Puts that section in the place of the one that a report has, or at its end.
pub(super) fn replace_access(path: &Path, section: &str) -> Result<()> {
    let old = std::fs::read_to_string(path).map_err(Error::io(path.display()))?;
    replace(path, &with_section(&old, section))
}

/// Puts a new report in the place of the old one.
pub(super) fn replace(path: &Path, report: &str) -> Result<()> {
    std::fs::write(path, report).map_err(Error::io(path.display()))
}

/// Whether a report is that of a full run.
pub(super) fn is_complete(report: &str) -> bool {
    SECTIONS.iter().all(|heading| report.contains(heading))
}

fn with_section(report: &str, section: &str) -> String {
    let heading = format!("\n{ACCESS}");
    let Some((before, rest)) = report.split_once(&heading) else {
        return format!("{}\n{section}", report.trim_end());
    };
    let after = rest.find("\n## ").map_or("", |next| &rest[next..]);
    format!("{before}{section}{after}")
}

pub(super) fn store(text: &mut String, options: &Options, series: &Series<Store>) {
    let introduction = format!(
        "{STORE}\n\
         The store has {} keys of 32 bytes. Each figure is from a single round.\n\n\
         - Anonymous memory is `RssAnon`, {} s after the last write. The mapped database file is page \
         cache and is not included.\n\
         - The defragmentation runs during {RATE} puts per second.\n\
         - The compaction deletes the history of four more writes per key, while 64 clients send puts as fast as \
         they can.",
        grouped(options.keys),
        options.settle,
    );
    head(text, &introduction, &["Measurement", SERVERS[UPSTREAM], SERVERS[MAINSTAY]]);
    let mut row = |what: &str, of: fn(&Store) -> f64, unit: &str| {
        let [upstream, mainstay] = series.medians(of).map(|value| format!("{} {unit}", figure(value, 1)));
        line(text, &[marked(what, series), upstream, mainstay]);
    };
    row("resident memory, empty store", |s| s.fresh_rss, "MiB");
    row("anonymous memory, all keys", |s| s.full, "MiB");
    row("anonymous memory per additional key", |s| s.bytes_per_key, "B");
    row("longest write gap during the defragmentation", |s| s.pause, "ms");
    row("compaction, until all records are deleted", |s| s.compaction, "s");
    row("puts before and after the compaction", |s| s.puts_alone, "/s");
    row("puts during the compaction", |s| s.puts_during, "/s");
    if options.wants_details() {
        row("anonymous memory, empty store", |s| s.fresh, "MiB");
        row("anonymous memory, a tenth of the keys", |s| s.tenth, "MiB");
        row("p99 of 2,000 puts per second", |s| s.p99_alone, "ms");
        let lag = grouped(watcher_lag(options));
        row(
            &format!("p99 of those puts while a watcher catches up on {lag} revisions"),
            |s| s.p99_beside,
            "ms",
        );
    }
}

/// Cores, memory and kernel. Snapshots depend on the speed of SHA-256.
fn machine() -> String {
    let cores = std::thread::available_parallelism().map_or(0, std::num::NonZero::get);
    let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
    let memory: u64 =
        read("/proc/meminfo").split_whitespace().nth(1).and_then(|kb| kb.parse().ok()).unwrap_or(0);
    let kernel = read("/proc/sys/kernel/osrelease");
    let kernel: Vec<&str> = kernel.trim().splitn(3, '.').collect();
    let has_sha = read("/proc/cpuinfo").split_whitespace().any(|flag| matches!(flag, "sha_ni" | "sha2"));
    format!(
        "{cores} cores {} SHA instructions, {} GiB, Linux {}",
        if has_sha { "with" } else { "without" },
        memory >> 20,
        kernel[..kernel.len().min(2)].join(".")
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compare::bad_days::{Progress, scenarios};
    use crate::compare::probe::Observed;

    fn pair(series: Series<Measured>) -> Pair {
        Pair { title: "put".into(), length: Length::LONG, rate: None, series, overhead: None }
    }

    #[test]
    fn a_row_with_a_missed_rate_is_marked_and_has_no_ratio() {
        let rounds = |throughput| vec![Measured { cpu: 10.0, throughput, ..Measured::default() }];
        let series = Series { sides: [rounds(2859.0), rounds(2998.0)], disturbed: false };
        let mut text = String::new();
        row(&mut text, &Pair { rate: Some(3000.0), ..pair(series) });
        assert!(text.contains("| 10.0 / 10.0 | - | 2859 (missed) / 2998 | - |"), "{text}");
    }

    #[test]
    fn a_reboot_without_the_read_limit_has_no_row() {
        let rounds = |save| vec![Waits { save, ..Waits::default() }];
        let series = Series { sides: [rounds(20.0), rounds(8.0)], disturbed: false };
        let mut text = String::new();
        large_store(&mut text, &Options::from_flags(""), &series);
        assert!(text.contains("|---|\n| `snapshot save` | 20.00 | 8.00 | 2.5 |\n"), "{text}");
        assert!(text.contains("The reboot was not measured") && !text.contains("| Reboot"), "{text}");
    }

    fn workload_row(cpu: [&[f64]; 2], disturbed: bool) -> String {
        let round = |&cpu: &f64| Measured { cpu, throughput: 3600.0 / cpu, ..Measured::default() };
        let sides = cpu.map(|rounds| rounds.iter().map(round).collect());
        let mut text = String::new();
        row(&mut text, &pair(Series { sides, disturbed }));
        text
    }

    #[test]
    fn a_row_shows_the_median_and_the_spread_of_the_ratios() {
        let text = workload_row([&[100.0, 120.0, 90.0], &[10.0, 8.0, 12.0]], false);
        assert!(
            text.starts_with(
                "| put | 5×10 s | 100.0 / 10.0 | 10.0 (7.5-15.0) | 36 / 360 | 10.0 (7.5-15.0) |"
            ),
            "{text}"
        );
    }

    #[test]
    fn a_row_with_tls_shows_its_overhead() {
        let pair = pair(Series { sides: [Vec::new(), Vec::new()], disturbed: false });
        let mut text = String::new();
        table(&mut text, "", &[Pair { overhead: Some([vec![2.0, 3.0], vec![1.2, 1.0]]), ..pair }]);
        assert!(text.contains("| p99 (ms) | CPU relative to plaintext |\n"), "{text}");
        assert!(text.ends_with("| 2.50 (2.00-3.00) / 1.10 (1.00-1.20) |\n"), "{text}");
    }

    #[test]
    fn a_disturbed_row_is_marked_and_a_missing_server_is_a_dash() {
        let text = workload_row([&[], &[10.0]], true);
        assert!(text.starts_with("| put † | 5×10 s | - / 10.0 | - | - / 360 | - |"), "{text}");
    }

    #[test]
    fn a_scenario_row_shows_the_errors_and_incidents_of_the_worst_round() {
        let options = Options::from_flags("--only costly-delete");
        let round = |p99, errors| Outcome {
            probe: Observed { p99, errors, lease_lost: errors > 0, ..Observed::default() },
            noise: Some(Progress::Finished { seconds: p99 }),
            ..Outcome::default()
        };
        let sides = [Vec::new(), vec![round(9.0, 7), round(1.0, 0), round(2.0, 0)]];
        let mut text = String::new();
        scenario_row(
            &mut text,
            &options,
            &scenarios(&options).next().unwrap(),
            &Series { sides, disturbed: false },
        );
        assert_eq!(
            text,
            "| `costly-delete`: one request deletes 500,000 keys | - / 0.0 | - / 2.0 (1.0-9.0) | - / 7 | - / 0 | - / 0 \
             | - / 0 | - / finished in 2.00 s | - / lease lost |\n"
        );
    }

    #[test]
    fn an_equal_load_row_shows_the_errors_and_incidents_of_the_worst_round() {
        let round = |errors, incident| steady::Steady {
            load: Measured { errors, ..Measured::default() },
            amplification: 2.0,
            incident,
        };
        let overloaded =
            vec![round(0, None), round(7, Some(steady::Incident::WatcherCanceled)), round(0, None)];
        let series = Series { sides: [overloaded, vec![round(0, None)]], disturbed: false };
        let mut text = String::new();
        equal_load(
            &mut text,
            &[steady::Row { title: String::new(), length: Length::LONG, rate: 500.0, series }],
        );
        assert!(text.contains("| 0 (missed) / 0 (missed) | 0 / 0 | - |"), "{text}");
        assert!(text.ends_with("| 7 / 0 | watcher canceled / none |\n"), "{text}");
    }

    #[test]
    fn a_value_size_row_shows_the_bytes_written_only_at_equal_load() {
        let row = |achieved| {
            let sizes = |written| Sizes { written, defragmented: 20e6, amplification: 2.5, achieved };
            let series = Series { sides: [vec![sizes(30e6)], vec![sizes(24e6)]], disturbed: false };
            let mut text = String::new();
            value_sizes(&mut text, &[value_sizes::Row { value_bytes: 9000, rate: 100.0, series }]);
            text.lines().last().unwrap().to_owned()
        };
        assert_eq!(row(100.0), "| 9,000 | 30.0 / 24.0 | 1.25 | 20.0 / 20.0 | 1.00 | 2.50 / 2.50 |");
        assert_eq!(row(50.0), "| 9,000 | 30.0 / 24.0 | 1.25 | 20.0 / 20.0 | 1.00 | - / - |");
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
