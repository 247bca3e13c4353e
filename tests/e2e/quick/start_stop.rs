//! How a server starts, waits and ends, as those who run it see it: service managers, containers, supervisors.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use harness::{Process, as_process_1, free_port, lone_member, ours, ran_in_a_namespace, run};

const READY: &str = "ready to serve client requests";
const IN_USE: &str = "db file is flocked by another process";
const LIMIT: Duration = Duration::from_secs(30);

fn scratch() -> tempfile::TempDir {
    tempfile::tempdir().expect("scratch is writable")
}

fn url() -> String {
    format!("http://127.0.0.1:{}", free_port())
}

/// A command line of a member that is wrapped into another program.
fn wrapped(wrapper: &[&str], flags: &[String]) -> Vec<String> {
    let program = ours().etcd.display().to_string();
    wrapper.iter().map(ToString::to_string).chain([program]).chain(flags.iter().cloned()).collect()
}

/// Starts a member from a shell that first runs `script`.
fn after(script: &str, flags: &[String], log: &Path) -> Process {
    let script = format!("{script}; exec \"$0\" \"$@\"");
    Process::start(Path::new("sh"), &wrapped(&["-c", &script], flags), log)
}

fn signal(name: &str, process: u32) {
    // The shell has `kill` built in; minimal systems lack the binary.
    run(Path::new("sh"), &["-c", &format!("kill -{name} {process}")]).ok();
}

fn put(endpoint: &str, key: &str) {
    run(&ours().etcdctl, &[&format!("--endpoints={endpoint}"), "put", key, "v"]).ok();
}

fn get(endpoint: &str, key: &str) -> String {
    run(&ours().etcdctl, &[&format!("--endpoints={endpoint}"), "get", key, "--print-value-only"]).ok()
}

/// A supervisor may start the next server before the last one has ended. The next one must
/// wait instead of giving up.
#[test]
fn a_start_that_overlaps_waits_and_takes_over() {
    let dir = scratch();
    let data = dir.path().join("data");
    let start = |client: &str, name: &str| {
        Process::start(&ours().etcd, &lone_member(&data, client, &url()), &dir.path().join(name))
    };
    let (first_url, second_url) = (url(), url());
    let mut first = start(&first_url, "first");
    first.wait_for(READY, LIMIT);
    let mut second = start(&second_url, "second");
    let mut third = start(&url(), "third");
    second.wait_for(IN_USE, LIMIT);
    third.wait_for(IN_USE, LIMIT);
    signal("TERM", third.pid());
    assert_eq!(third.wait(LIMIT), -1, "the signal itself ends it");
    put(&first_url, "k");
    signal("TERM", first.pid());
    assert_eq!(first.wait(LIMIT), 0);
    second.wait_for(READY, LIMIT);
    assert_eq!(get(&second_url, "k"), "v\n");
}

/// Regression: the first purge came after 30 s, so a member that kept restarting sooner never removed old files.
#[test]
fn old_files_are_purged_at_startup() {
    let (dir, client) = (scratch(), url());
    let flags = lone_member(&dir.path().join("data"), &client, &url());
    let start = |max: &str| {
        let retention = ["--snapshot-count=1".to_owned(), format!("--max-snapshots={max}")];
        let mut member =
            Process::start(&ours().etcd, &[&flags[..], &retention].concat(), &dir.path().join(max));
        member.wait_for(READY, LIMIT);
        member
    };
    let mut first = start("0");
    let deadline = Instant::now() + LIMIT;
    put(&client, "k");
    while first.log().matches("saved snapshot").count() < 2 {
        assert!(Instant::now() < deadline, "{}", first.log());
        put(&client, "k");
    }
    signal("TERM", first.pid());
    assert_eq!(first.wait(LIMIT), 0);

    let mut second = start("1");
    let before_periodic_purge = Duration::from_secs(20);
    second.wait_for("\"msg\":\"purged\"", before_periodic_purge);
    assert_eq!(get(&client, "k"), "v\n");
}

/// With too few descriptors a server must end before it reports that it is ready.
#[test]
fn descriptors_are_counted_before_anything_is_touched() {
    let dir = scratch();
    let flags = lone_member(&dir.path().join("data"), &url(), &url());
    let mut refused = after("ulimit -n 150", &flags, &dir.path().join("refused"));
    assert_eq!(refused.wait(LIMIT), 1);
    let log = refused.log();
    let text = "\"msg\":\"file descriptor limit of etcd process is too low; please set higher\",\"limit\":150,\
                \"recommended-limit\":150";
    assert!(log.lines().last().is_some_and(|line| line.contains(text)), "{log}");
    assert!(!dir.path().join("data").exists() && !log.contains(READY), "{log}");

    let mut raised = after("ulimit -Sn 100", &flags, &dir.path().join("raised"));
    raised.wait_for(READY, LIMIT);
    let limits = std::fs::read_to_string(format!("/proc/{}/limits", raised.pid())).expect("it runs");
    let row: Vec<&str> = limits
        .lines()
        .find(|line| line.starts_with("Max open files"))
        .expect("a row")
        .split_whitespace()
        .collect();
    assert_eq!(row[3], row[4], "the soft limit is the hard one");
}

/// The process number of a program's only child.
fn child_of(process: u32) -> u32 {
    let deadline = Instant::now() + LIMIT;
    loop {
        let children =
            std::fs::read_to_string(format!("/proc/{process}/task/{process}/children")).unwrap_or_default();
        if let Some(child) = children.split_whitespace().next() {
            return child.parse().expect("a number");
        }
        assert!(Instant::now() < deadline, "it starts nothing");
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// In a container the server is process 1, for which the kernel drops signals without a handler.
/// Without handlers from the start, only a kill would end it before it serves, after the ten seconds
/// that `docker stop` waits.
#[test]
fn process_1_ends_at_a_signal_wherever_its_start_waits() {
    let Some(as_process_1) = as_process_1() else { return };
    let dir = scratch();
    let data = dir.path().join("data");
    let client = url();
    let mut first =
        Process::start(&ours().etcd, &lone_member(&data, &client, &url()), &dir.path().join("first"));
    first.wait_for(READY, LIMIT);

    let other = |name: &str| dir.path().join(name);
    let in_use = lone_member(&data, &url(), &url());
    let mut discovery = lone_member(&other("d"), &url(), &url());
    discovery.pop();
    let nobody = url().replace("http://", "--discovery-endpoints=");
    discovery.extend([nobody, "--discovery-token=t".into(), "--discovery-request-timeout=60s".into()]);
    let mut alone = lone_member(&other("a"), &url(), &url());
    let both = format!("{},m1={}", alone.pop().expect("a list"), url());
    alone.push(both);
    let cases = [
        (in_use, IN_USE, 2),
        (discovery, "Bootstrapping cluster using v3 discovery", 2),
        // Its own handlers are in place: it stops in order.
        (alone, "is starting a new election", 0),
    ];
    for (flags, waits, code) in cases {
        for name in ["TERM", "INT"] {
            let log = other(&format!("{name}-{code}-{}", free_port()));
            let mut process = Process::start(Path::new("unshare"), &wrapped(&as_process_1, &flags), &log);
            process.wait_for(waits, LIMIT);
            std::thread::sleep(Duration::from_millis(200));
            signal(name, child_of(process.pid()));
            assert_eq!(
                process.wait(Duration::from_secs(8)),
                code,
                "{name} while it logs {waits:?}:\n{}",
                process.log()
            );
        }
    }
}

/// A log on a file system of its own: `member/wal` cannot be replaced, and holds `lost+found`.
#[test]
fn the_log_may_have_a_file_system_of_its_own() {
    if ran_in_a_namespace() {
        return;
    }
    if run(Path::new("unshare"), &["--mount", "mount", "-t", "tmpfs", "x", "/mnt"]).code != 0 {
        harness::skip("mount namespaces are not permitted");
        return;
    }
    let dir = scratch();
    let data = dir.path().join("data");
    let wal = data.join("member/wal");
    std::fs::create_dir_all(&wal).expect("scratch is writable");
    let shown = wal.display();
    let script = format!("mount -t tmpfs x {shown} && mkdir {shown}/lost+found; exec \"$0\" \"$@\"");
    let client = url();
    let line = wrapped(&["--mount", "sh", "-c", &script], &lone_member(&data, &client, &url()));
    let mut member = Process::start(Path::new("unshare"), &line, &dir.path().join("log"));
    member.wait_for(READY, LIMIT);
    put(&client, "k");
    assert_eq!(get(&client, "k"), "v\n");
    let seen = PathBuf::from(format!("/proc/{}/root{shown}", member.pid()));
    let mut names: Vec<String> = std::fs::read_dir(seen)
        .expect("it runs")
        .map(|entry| entry.expect("a name").file_name().to_string_lossy().into_owned())
        .filter(|name| !name.ends_with(".tmp"))
        .collect();
    names.sort();
    assert_eq!(names, ["0000000000000000-0000000000000000.wal", "lost+found"]);
}

/// A start that fails because the WAL ends before the database must not change the WAL, also with
/// `--force-new-cluster`. A torn write after the last record is repaired and logged.
#[test]
fn a_wal_that_ends_too_early_is_reported_and_left_alone() {
    let dir = scratch();
    let (data, client, peer) = (dir.path().join("data"), url(), url());
    let flags = lone_member(&data, &client, &peer);
    let mut member = Process::start(&ours().etcd, &flags, &dir.path().join("first"));
    member.wait_for(READY, LIMIT);
    (0..20).for_each(|i| put(&client, &format!("k{i}")));
    signal("TERM", member.pid());
    assert_eq!(member.wait(LIMIT), 0);

    let segment = data.join("member/wal/0000000000000000-0000000000000000.wal");
    let intact = std::fs::read(&segment).expect("the WAL exists");
    let mut bytes = intact.clone();
    bytes[60..76].fill(b'X');
    std::fs::write(&segment, &bytes).expect("the WAL is writable");
    for (flag, text) in [
        ("--force-new-cluster=false", "Was the raft log corrupted, truncated, or lost?"),
        ("--force-new-cluster", "adjusted commit index 24 exceeds the last WAL entry index 0"),
    ] {
        let flags = [&flags[..], &[flag.to_owned()]].concat();
        let mut member = Process::start(&ours().etcd, &flags, &dir.path().join(flag));
        assert_eq!(member.wait(LIMIT), 1, "{}", member.log());
        let log = member.log();
        let last = log.lines().last().unwrap_or_default();
        assert!(
            last.contains(text) && last.contains(&format!("`etcdutl repair {} --in-place`", data.display())),
            "{log}"
        );
        assert!(std::fs::read(&segment).expect("the WAL exists") == bytes, "{flag} changes the WAL");
    }

    let mut bytes = intact;
    let end = (bytes.iter().rposition(|byte| *byte != 0).expect("it has records") + 1).next_multiple_of(8);
    bytes[end..end + 16].fill(b'X');
    std::fs::write(&segment, bytes).expect("the WAL is writable");
    let mut member = Process::start(&ours().etcd, &flags, &dir.path().join("torn"));
    member.wait_for(READY, LIMIT);
    let log = member.log();
    let place = |text: &str| log.find(text).unwrap_or_else(|| panic!("no {text}:\n{log}"));
    assert!(place("\"msg\":\"repairing\"") < place("\"msg\":\"repaired\""), "{log}");
    assert!(
        place("\"msg\":\"repaired\"") < place("\"msg\":\"repaired WAL\",\"error\":\"unexpected EOF: "),
        "{log}"
    );
    assert!(log.contains(&segment.with_extension("wal.broken").display().to_string()), "{log}");
    assert_eq!(get(&client, "k19"), "v\n");
}

/// `etcd --version | true` must not end with a panic.
#[test]
fn commands_end_quietly_when_nobody_reads_them() {
    let (etcd, etcdutl) = (ours().etcd, ours().etcdutl.expect("it is built"));
    for (program, words) in [
        (&etcd, "--version"),
        (&etcd, "--help"),
        (&etcd, "gateway --help"),
        (&etcd, "grpc-proxy start --help"),
        (&etcdutl, "version"),
        (&etcdutl, "--help"),
    ] {
        let end = |stdout: Stdio| {
            let output =
                Command::new(program).args(words.split(' ')).stdout(stdout).output().expect("it starts");
            (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
        };
        let usage = end(Stdio::null()).1;
        let (reader, writer) = std::io::pipe().expect("there are pipes");
        drop(reader);
        assert_eq!(
            end(writer.into()),
            (Some(141), usage.clone()),
            "{words}: as the shell reports a broken pipe"
        );
        let full = std::fs::File::options().write(true).open("/dev/full").expect("it is there");
        let said = "Error: write standard output: No space left on device (os error 28)\n";
        assert_eq!(end(full.into()), (Some(1), usage + said), "{words}: what is lost is told");
    }
    for words in ["--nosuch", "gateway --nosuch"] {
        let (reader, writer) = std::io::pipe().expect("there are pipes");
        drop(reader);
        let status = Command::new(&etcd).args(words.split(' ')).stderr(writer).status().expect("it starts");
        assert!(matches!(status.code(), Some(1 | 2)), "{words}: {status}");
    }
}

/// The log must name the same commit as `--version`, and not `unknown`.
#[test]
fn the_log_names_the_commit_that_the_program_is_built_from() {
    let (dir, etcd) = (scratch(), ours().etcd);
    let version = run(&etcd, &["--version"]).ok();
    let commit = version.lines().find_map(|line| line.strip_prefix("Git SHA: ")).expect("it is named");
    let mut member = Process::start(
        &etcd,
        &lone_member(&dir.path().join("data"), &url(), &url()),
        &dir.path().join("log"),
    );
    member.wait_for("\"msg\":\"starting an etcd server\"", LIMIT);
    let log = member.log();
    assert!(log.contains(&format!("\"git-sha\":\"{commit}\"")), "{commit}:\n{log}");
}

/// The package sets this variable. It was ignored beside a configuration file, so the data directory was upgraded.
#[test]
fn the_emulated_version_applies_beside_a_configuration_file() {
    let (scratch, client) = (scratch(), url());
    let settings = lone_member(&scratch.path().join("data"), &client, &url());
    let lines = settings.iter().map(|flag| flag.trim_start_matches('-').replacen('=', ": ", 1) + "\n");
    let file = scratch.path().join("etcd.yml");
    std::fs::write(&file, lines.collect::<String>()).expect("scratch is writable");
    let flags = [format!("--config-file={}", file.display())];
    let mut server = after("export ETCD_EMULATED_VERSION=3.5", &flags, &scratch.path().join("log"));
    server.wait_for(READY, LIMIT);
    let status = run(&ours().etcdctl, &["--endpoints", &client, "endpoint", "status", "-w", "json"]).ok();
    assert!(status.contains("\"version\":\"3.5."), "{status}");
    assert!(server.log().contains("ETCD_EMULATED_VERSION"), "{}", server.log());
}

/// Upstream's `RecoverSnapshotBackend` reports a recovery only if it replaces the database.
#[test]
fn a_restart_after_a_local_snapshot_logs_no_recovery() {
    let (dir, client) = (scratch(), url());
    let mut flags = lone_member(&dir.path().join("data"), &client, &url());
    flags.push("--snapshot-count=1".to_owned());
    let mut first = Process::start(&ours().etcd, &flags, &dir.path().join("first"));
    first.wait_for(READY, LIMIT);
    put(&client, "key");
    first.wait_for("saved snapshot to disk", LIMIT);
    first.end(libc::SIGTERM);

    let mut second = Process::start(&ours().etcd, &flags, &dir.path().join("second"));
    second.wait_for(READY, LIMIT);
    let log = second.log();
    assert!(log.contains("Skipping snapshot backend"), "{log}");
    assert!(!log.contains("Recovering from snapshot backend"), "{log}");
}

/// Replaying the WAL judged old requests to add a learner by the current `--max-learners`.
#[test]
fn the_members_survive_a_restart_and_an_offline_repair_with_another_limit_of_learners() {
    let (dir, client, peer) = (scratch(), url(), url());
    let data = dir.path().join("data");
    let start = |limit: u32| {
        let mut flags = lone_member(&data, &client, &peer);
        flags.extend([format!("--max-learners={limit}"), "--strict-reconfig-check=false".to_owned()]);
        let mut member = Process::start(&ours().etcd, &flags, &dir.path().join(limit.to_string()));
        member.wait_for(READY, LIMIT);
        member
    };
    let ctl = |words: &[&str]| run(&ours().etcdctl, &[&["--endpoints", &client], words].concat());
    let mut member = start(1);
    ctl(&["member", "add", "first", "--learner", "--peer-urls", &url()]).ok();
    let rejected = ctl(&["member", "add", "second", "--learner", "--peer-urls", &url()]);
    assert!(rejected.stderr.contains("too many learner members"), "{rejected:?}");
    member.wait_for("saved snapshot to disk", LIMIT);
    member.end(libc::SIGKILL);

    let mut member = start(2);
    ctl(&["member", "add", "third", "--learner", "--peer-urls", &url()]).ok();
    let members = ctl(&["member", "list"]).ok();
    assert_eq!(members.lines().count(), 3, "{members}");
    member.wait_for("saved snapshot to disk", LIMIT);
    member.end(libc::SIGTERM);

    std::fs::write(data.join("member/snap/db"), [1; 8192]).expect("the database is writable");
    run(
        &ours().etcdutl.expect("it is built"),
        &["repair", &data.display().to_string(), "--in-place", "--yes"],
    )
    .ok();
    let _member = start(9);
    assert_eq!(ctl(&["member", "list"]).ok(), members);
}
