//! The report, in Markdown.

use std::fmt::Write;
use std::path::Path;

use super::access::Measurements;
use super::bad_days::{Outcome, Scenario};
use super::cluster::Outage;
use super::disturbance::Disturbance;
use super::error::{Error, Result};
use super::probe::{DEADLINE, LEASE_TTL, RATE};
use super::rounds::{MAINSTAY, Series, UPSTREAM, median, spread};
use super::rows::MANY_CLIENTS_SECONDS;
use super::server::Measured;
use super::store::{Store, watcher_lag};
use super::{Options, Pair, Results, steady};

/// The two sides of every measurement, in their order.
const SERVERS: [&str; 2] = ["Upstream etcd", "Mainstay"];
const EQUAL_LOAD: &str = "## Equal load\n";
const STORE: &str = "## Memory and maintenance\n";
const ACCESS: &str = "## TLS, authentication, the JSON API and proxies\n";
/// The first, a middle and the last section of a full run.
pub(super) const SECTIONS: [&str; 3] = [EQUAL_LOAD, ACCESS, STORE];

/// The whole page. `upstream` is the version that was measured.
pub(super) fn page(options: &Options, upstream: &str, machine: &str, results: &Results) -> String {
    let mut text = format!(
        "# Benchmarks\n\n\
         `cargo xtask bench` writes this page. It compares the release build of Mainstay with upstream etcd \
         {upstream}. Both use the same disk and cores, which they share with the load generator, and have fsync \
         enabled. Each workload starts with empty data directories and runs for {} of {} s. In each round, the \
         two servers run it one after the other.\n\n\
         Machine: {machine}.\n\n\
         - Each figure is the median of the rounds. Parentheses show the *spread*, which is the lowest and the \
         highest value of a round.\n\
         - A cell with two figures shows upstream etcd first and Mainstay second.\n\
         - *CPU* is the server's user and system time per operation.\n\
         - Ratios are calculated for each round. A ratio above 1 means that Mainstay uses less CPU time or has \
         the higher throughput.\n\
         - The speed of a virtual machine drifts within seconds, so ratios are more reliable than absolute \
         figures.\n\
         - A round is disturbed if steal time exceeds {}% of CPU time or unrelated processes use more than {}%. \
         A dagger (†) marks a row that includes such a round, and is therefore less reliable.\n\
         - Puts and gets at saturation use values of 256 bytes. Rounds with 16,000 clients last at least \
         {MANY_CLIENTS_SECONDS} s.\n",
        rounds(options.rounds),
        options.seconds,
        options.max_steal,
        options.max_foreign
    );
    equal_load(&mut text, options, &results.steady);
    wear(&mut text, options, &results.wear);
    table(
        &mut text,
        "## One member\n\nThis section and the next two measure saturation: each client sends a request as soon as it \
         has the previous response. The exceptions are the rows with a fixed rate, and the watch rows, which have \
         100 puts per second.",
        &results.single,
    );
    results.single.iter().for_each(|pair| request_kinds(&mut text, pair));
    cluster(&mut text, results);
    if !results.access.is_empty() {
        text.push_str(&access(options, None, &results.access));
    }
    if !results.bad_days.is_empty() {
        bad_days(&mut text, options, &results.bad_days);
    }
    if let Some(series) = &results.store {
        store(&mut text, options, series);
    }
    text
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
fn figure(value: f64, decimals: usize) -> String {
    if value.is_finite() { format!("{value:.decimals$}") } else { "-".to_owned() }
}

fn both(values: [f64; 2], decimals: usize) -> String {
    values.map(|value| figure(value, decimals)).join(" / ")
}

/// The median of the rounds, with their spread if there are several.
fn with_spread(values: &[f64], decimals: usize) -> String {
    let middle = figure(median(values), decimals);
    let [lowest, highest] = spread(values).map(|value| figure(value, decimals));
    if values.len() > 1 { format!("{middle} ({lowest}-{highest})") } else { middle }
}

fn marked<T>(title: &str, series: &Series<T>) -> String {
    if series.disturbed { format!("{title} †") } else { title.to_owned() }
}

fn line(text: &mut String, cells: &[String]) {
    let _ = writeln!(text, "| {} |", cells.join(" | "));
}

fn head(text: &mut String, introduction: &str, columns: &[&str]) {
    let _ =
        writeln!(text, "\n{introduction}\n\n| {} |\n|{}", columns.join(" | "), "---|".repeat(columns.len()));
}

fn equal_load(text: &mut String, options: &Options, rows: &[steady::Row]) {
    let introduction = format!(
        "{EQUAL_LOAD}\nBoth servers receive the same rate of guarded updates in longer rounds of {} s, with one watcher and one \
         compaction. A Kubernetes node renews a Lease of 500 bytes every 10 s, and a Pod has about 15 kB. \
         *Amplification* is the bytes written to the whole device per byte that the members store; the WAL and the \
         database make 2 the minimum. It is a dash on a file system without a block device. \
         CPU time is the sum of all members, and errors are those of the worst round.\n\n\
         Latency is measured from the time at which an update was due. If a server achieves less than the rate, its \
         latency grows with the length of the round, and the row no longer compares equal loads.",
        steady::ROUND_FACTOR * options.seconds
    );
    steady_table(text, &introduction, rows);
}

fn wear(text: &mut String, options: &Options, rows: &[steady::Row]) {
    let introduction = format!(
        "### Disk writes at a low rate\n\nAt ten updates per second, each sync of the WAL and each commit of the database \
         writes whole pages for very little data. A [longer interval](tuning.md#disks-and-file-systems) between commits \
         reduces the wear of flash storage; it is measured only for Mainstay. Each row is one round of {} s on a nearly \
         empty store.",
        steady::wear_seconds(options)
    );
    steady_table(text, &introduction, rows);
}

fn steady_table(text: &mut String, introduction: &str, rows: &[steady::Row]) {
    if rows.is_empty() {
        return;
    }
    let columns = [
        "Members, updates/s, value",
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
    for steady::Row { title, series } in rows {
        let incidents = series.sides.each_ref().map(|rounds| {
            let none = if rounds.is_empty() { "-" } else { "none" };
            rounds.iter().find_map(|it| it.incident).map_or(none.to_owned(), |incident| incident.to_string())
        });
        let cells = [
            marked(title, series),
            both(series.medians(|it| it.load.throughput), 0),
            both(series.medians(|it| it.load.cpu), 0),
            with_spread(&series.ratios(|it| it.load.cpu), 1),
            both(series.medians(|it| it.amplification), 2),
            both(series.medians(|it| it.load.p50), 1),
            both(series.medians(|it| it.load.p99), 0),
            both(series.maxima(|it| it.load.errors as f64), 0),
            incidents.join(" / "),
        ];
        line(text, &cells);
    }
}

/// A table of workloads below its introduction, unless there are none.
fn table(text: &mut String, introduction: &str, pairs: &[Pair]) {
    if pairs.is_empty() {
        return;
    }
    let mut columns =
        vec!["Workload", "CPU (µs)", "CPU ratio", "Operations/s", "Throughput ratio", "p50 (ms)", "p99 (ms)"];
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

fn row(text: &mut String, Pair { title, series, overhead }: &Pair) {
    let mut cells = vec![
        marked(title, series),
        both(series.medians(|m| m.cpu), 1),
        with_spread(&series.ratios(|m| m.cpu), 1),
        both(series.medians(|m| m.throughput), 0),
        with_spread(&series.ratios(|m| 1.0 / m.throughput), 1),
        both(series.medians(|m| m.p50), 2),
        both(series.medians(|m| m.p99), 1),
    ];
    if let Some(sides) = overhead {
        cells.push(sides.each_ref().map(|rounds| with_spread(rounds, 2)).join(" / "));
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

fn cluster(text: &mut String, results: &Results) {
    if results.cluster.is_empty() && results.cloud.is_empty() && results.failover.is_none() {
        return;
    }
    text.push_str(
        "\n## Three members\n\nAll members run on the same machine. Clients are spread over them, and a single \
         client connects to the leader. CPU time is the sum of the three.\n",
    );
    table(
        text,
        "### Typical disk and network latency\n\nEvery sync is delayed by 2 ms, and traffic between members by 1 ms \
         each way. This resembles network-attached disks in three availability zones.",
        &results.cloud,
    );
    table(text, "### No added latency", &results.cluster);
    if let Some(series) = &results.failover {
        let kills = series.sides.iter().map(Vec::len).max().unwrap_or(0);
        let introduction = format!(
            "### Failover\n\nThe leader is killed with `kill -9` and restarted, for {}. The time is measured from the \
             kill to the first write that the other members accept.",
            rounds(kills)
        );
        head(text, &introduction, &["Server", "Time (ms)"]);
        for (side, server) in SERVERS.iter().enumerate() {
            let times = series.values(side, |outage: &Outage| outage.0.as_secs_f64() * 1000.0);
            line(text, &[marked(server, series), with_spread(&times, 0)]);
        }
    }
}

fn bad_days(text: &mut String, options: &Options, rows: &[(Scenario, Series<Outcome>)]) {
    let _ = writeln!(
        text,
        "\n## Faults and noisy clients\n\n\
         These tables show what a well-behaved client experiences. It sends {RATE} puts per second to one member \
         without waiting for responses, and keeps a lease with a TTL of {} s alive. Each scenario runs for {} of \
         {} s, and every round starts a new cluster.\n\n\
         - Latency is measured from the time at which a put was due. A put times out after {} s, and failed puts \
         are included with the time that they took.\n\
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
         By default, a frozen, mute or deaf leader is replaced after the election timeout. Those scenarios are repeated with \
         [`--fast-failover=true`](latency.md#fast-failover), which upstream etcd does not have. \
         There, the fault begins about two seconds after the first election, when detection is active.";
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
pub(super) fn access(options: &Options, machine: Option<&str>, measured: &Measurements) -> String {
    let mut text = format!("\n{ACCESS}");
    if let Some(machine) = machine {
        let _ = writeln!(
            text,
            "\nThis section was measured separately by `cargo xtask bench --access`, with {} of {} s.\n\n\
             Machine: {machine}.",
            rounds(options.rounds),
            options.seconds
        );
    }
    table(
        &mut text,
        "### TLS and authentication\n\n\
         With TLS, the server requires client certificates (`--client-cert-auth`). With authentication, every \
         request carries the token of a user whose role covers the keys. The last column divides each server's \
         CPU time by its own with [plaintext](#one-member) in the same round. If its spread includes 1, the \
         overhead is too small to be measured on this machine.",
        &measured.secured,
    );
    if let Some(series) = &measured.logins {
        head(
            &mut text,
            "### Reads during logins\n\n\
             Clients send 2,000 gets per second, first alone and then while 1,000 other clients wait for \
             their passwords to be verified. Each login uses a different password.",
            &["Server", "p99 alone (ms)", "p99 during logins (ms)"],
        );
        for (side, server) in SERVERS.iter().enumerate() {
            let (alone, beside) = (series.values(side, |l| l.alone), series.values(side, |l| l.beside));
            line(&mut text, &[marked(server, series), with_spread(&alone, 1), with_spread(&beside, 1)]);
        }
    }
    table(
        &mut text,
        "### JSON API\n\nEach of 256 clients uses its own persistent HTTP/1.1 connection.",
        &measured.json,
    );
    table(
        &mut text,
        "### Proxies\n\nUpstream's proxies and Mainstay's alternate in front of the same Mainstay server. CPU time \
         is that of the proxy only.",
        &measured.proxies,
    );
    text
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

fn store(text: &mut String, options: &Options, series: &Series<Store>) {
    let introduction = format!(
        "{STORE}\n\
         The store has {} keys of 32 bytes. Each figure is from a single round.\n\n\
         - Anonymous memory is `RssAnon`, {} s after the last write. The mapped database file is page \
         cache and is not included.\n\
         - The compaction follows five writes of every key. It removes the oldest 90% of the revisions while 64 \
         clients send puts.\n\
         - The defragmentation follows a second compaction, and runs during 200 puts and 200 gets per second.",
        grouped(options.keys),
        options.settle,
    );
    head(text, &introduction, &["Measurement", SERVERS[UPSTREAM], SERVERS[MAINSTAY]]);
    let mut row = |what: &str, of: fn(&Store) -> f64, unit: &str| {
        let [upstream, mainstay] = series.medians(of).map(|value| format!("{} {unit}", figure(value, 1)));
        line(text, &[marked(what, series), upstream, mainstay]);
    };
    row("resident memory, empty store", |s| s.fresh_rss, "MiB");
    row("anonymous memory, empty store", |s| s.fresh, "MiB");
    row("anonymous memory, a tenth of the keys", |s| s.tenth, "MiB");
    row("anonymous memory, all keys", |s| s.full, "MiB");
    row("anonymous memory per additional key", |s| s.bytes_per_key, "B");
    row("startup, until the first linearizable read", |s| s.start, "s");
    row("snapshot save", |s| s.snapshot, "MB/s");
    row("compaction, until all records are deleted", |s| s.compaction, "s");
    row("puts before and after the compaction", |s| s.puts_alone, "/s");
    row("puts during the compaction", |s| s.puts_during, "/s");
    row("p99 of 2,000 puts per second", |s| s.p99_alone, "ms");
    let lag = grouped(watcher_lag(options));
    row(&format!("p99 of those puts while a watcher catches up on {lag} revisions"), |s| s.p99_beside, "ms");
    row("defragmentation", |s| s.defragment, "s");
    row("space freed by the defragmentation", |s| s.freed, "MiB");
    row("slowest request during the defragmentation", |s| s.pause, "ms");
}

/// Cores, memory and kernel, and how disturbed the run was.
pub(super) fn machine(disturbance: Disturbance) -> String {
    let cores = std::thread::available_parallelism().map_or(0, std::num::NonZero::get);
    let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
    let memory: u64 =
        read("/proc/meminfo").split_whitespace().nth(1).and_then(|kb| kb.parse().ok()).unwrap_or(0);
    let kernel = read("/proc/sys/kernel/osrelease");
    let kernel: Vec<&str> = kernel.trim().splitn(3, '.').collect();
    format!(
        "{cores} cores, {} GiB, Linux {}. Over the whole run, steal time was {:.1}% of CPU time, and unrelated \
         processes used {:.1}%",
        memory >> 20,
        kernel[..kernel.len().min(2)].join("."),
        disturbance.steal,
        disturbance.foreign
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compare::bad_days::{Progress, scenarios};
    use crate::compare::probe::Observed;

    fn workload_row(cpu: [&[f64]; 2], disturbed: bool) -> String {
        let round = |&cpu: &f64| Measured { cpu, throughput: 3600.0 / cpu, ..Measured::default() };
        let sides = cpu.map(|rounds| rounds.iter().map(round).collect());
        let mut text = String::new();
        row(&mut text, &Pair::new("put", Series { sides, disturbed }));
        text
    }

    #[test]
    fn a_row_shows_the_median_and_the_spread_of_the_ratios() {
        let text = workload_row([&[100.0, 120.0, 90.0], &[10.0, 8.0, 12.0]], false);
        assert!(
            text.starts_with("| put | 100.0 / 10.0 | 10.0 (7.5-15.0) | 36 / 360 | 10.0 (7.5-15.0) |"),
            "{text}"
        );
    }

    #[test]
    fn a_row_with_tls_shows_its_overhead() {
        let pair = Pair::new("put", Series { sides: [Vec::new(), Vec::new()], disturbed: false });
        let mut text = String::new();
        table(&mut text, "", &[Pair { overhead: Some([vec![2.0, 3.0], vec![1.2, 1.0]]), ..pair }]);
        assert!(text.contains("| p99 (ms) | CPU relative to plaintext |\n"), "{text}");
        assert!(text.ends_with("| 2.50 (2.00-3.00) / 1.10 (1.00-1.20) |\n"), "{text}");
    }

    #[test]
    fn a_disturbed_row_is_marked_and_a_missing_server_is_a_dash() {
        let text = workload_row([&[], &[10.0]], true);
        assert!(text.starts_with("| put † | - / 10.0 | - | - / 360 | - |"), "{text}");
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
        equal_load(&mut text, &Options::from_flags(""), &[steady::Row { title: String::new(), series }]);
        assert!(text.ends_with("| 7 / 0 | watcher canceled / none |\n"), "{text}");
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
