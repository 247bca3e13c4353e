//! Upstream's etcdctl, 3.7.5 and 3.5.37, against its server and against ours: what it prints is the same but for
//! numbers that differ from run to run. Then what our tools do where a command does not come to its end.

mod passwords;
mod snapshots;

use std::fs::{File, read_to_string};
use std::path::Path;
use std::time::{Duration, Instant};

use e2e::process::Running;
use harness::{
    Binaries, Cluster, Member, Options, PATIENCE, Process, as_process_1, free_port, go_release, is_duration,
    ours, run, run_with_input,
};

/// Everything that was typed and printed.
struct Session<'a> {
    etcdctl: &'a Path,
    endpoint: String,
    text: String,
}

impl Session<'_> {
    fn run(&mut self, command: &str) -> String {
        self.run_with(command, "")
    }

    fn run_with(&mut self, command: &str, input: &str) -> String {
        let words: Vec<&str> = std::iter::once(self.endpoint.as_str()).chain(command.split(' ')).collect();
        let output = run_with_input(self.etcdctl, &words, input);
        // Log lines of the client carry times and addresses; the last line is the error itself.
        let error = output.stderr.lines().last().unwrap_or_default();
        let error = if error.starts_with('{') { "(a log line)" } else { error };
        let printed = match command {
            "endpoint hashkv" => without_hash(&output.stdout),
            _ => output.stdout.clone(),
        };
        self.note(&format!("$ {command}\n{printed}{error}\n"));
        assert_eq!(output.code == 0, error.is_empty() || error.starts_with("Finished"), "{command}: {error}");
        output.stdout
    }

    fn note(&mut self, text: &str) {
        self.text.push_str(&masked(text));
    }
}

/// The hash covers the ids of leases, and so differs from run to run. Some hashes are too short for [`masked`] to tell
/// them from other numbers.
fn without_hash(line: &str) -> String {
    let mut fields: Vec<&str> = line.trim_end().split(", ").collect();
    assert!(fields.len() > 1 && fields[1].parse::<u32>().is_ok(), "{line:?}");
    fields[1] = "#";
    format!("{}\n", fields.join(", "))
}

/// Numbers that differ from run to run become `#`: ids, sizes, times.
fn masked(text: &str) -> String {
    let mut out = String::new();
    let mut word = String::new();
    for c in text.chars().chain(['\n']) {
        if c.is_ascii_alphanumeric() || c == '.' || c == 'µ' {
            word.push(c);
            continue;
        }
        let is_id = word.len() >= 8
            && word.bytes().all(|b| b.is_ascii_hexdigit())
            && word.bytes().any(|b| b.is_ascii_digit());
        // Whole seconds are what remains of a lease.
        let is_time = is_duration(&word) || word.strip_suffix('s').is_some_and(|n| n.parse::<u64>().is_ok());
        let is_share = c == '%';
        let is_size = matches!(word.as_str(), "kB" | "MB");
        if is_size {
            let cut = out.trim_end().rfind([' ', '(', '\n']).map_or(0, |at| at + 1);
            out.truncate(cut);
        }
        out.push_str(if is_id || is_time || is_size || is_share { "#" } else { &word });
        word.clear();
        out.push(c);
    }
    out.pop();
    out
}

fn script(etcdctl: &Path, member: &Member, scratch: &Path) -> String {
    let endpoint = format!("--endpoints={}", member.endpoint());
    let mut session = Session { etcdctl, endpoint: endpoint.clone(), text: String::new() };
    for command in [
        "put a 1",
        "put a 2 --prev-kv",
        "put b 3",
        "get a",
        "get a --rev=2",
        "get a --prefix -w fields",
        "get --from-key a --keys-only",
        "get a -w json",
        "get nothing",
        "del b --prev-kv",
        "del nothing",
        "put --ignore-value a",
    ] {
        session.run(command);
    }
    session
        .run_with("txn", "value(\"a\") = \"2\"\nversion(\"a\") > \"1\"\n\nput t yes\nget t\n\nput t no\n\n");
    session.run_with("txn", "mod(\"a\") = \"1\"\n\nput t yes\n\ndel t\nget t\n\n");

    let watch = Running::start(etcdctl, &[&endpoint, "watch", "w", "--prefix", "--prev-kv", "--rev=1"]);
    for command in ["put w/1 x", "put w/1 y", "del w/1"] {
        session.run(command);
    }
    // PUT, previous key and value (absent and empty at first), key, value.
    for _ in 0..14 {
        let line = watch.line();
        session.note(&format!("watch: {line}\n"));
        if line == "DELETE" {
            break;
        }
    }

    let granted = session.run("lease grant 100");
    let lease = granted.split(' ').nth(1).expect("the id is the second word").to_owned();
    session.run(&format!("put leased x --lease={lease}"));
    session.run(&format!("lease timetolive {lease} --keys"));
    session.run("lease list");
    session.run(&format!("lease keep-alive --once {lease}"));
    let alive = Running::start(etcdctl, &[&endpoint, "lease", "keep-alive", &lease]);
    session.note(&alive.line());
    drop(alive);
    session.run(&format!("lease revoke {lease}"));
    session.run("get leased");
    session.run(&format!("lease keep-alive --once {lease}"));

    session.run("compaction 5");
    session.run("compaction 5");
    session.run("get a --rev=2");
    session.run("defrag");
    session.run("alarm list");
    session.run("alarm disarm");
    session.run("endpoint health");
    session.run("endpoint hashkv");
    session.run("member list -w simple");
    let status = session.run("endpoint status");
    assert!(status.contains(", 3.7.5, "), "{status}");
    let file = scratch.join("saved.db");
    let saved = session.etcdctl;
    let words = [endpoint.as_str(), "snapshot", "save", &file.display().to_string()].map(str::to_owned);
    let output = run_with_input(saved, &words.each_ref().map(String::as_str), "");
    assert_eq!(output.code, 0, "{}", output.stderr);
    assert!(std::fs::metadata(&file).expect("the snapshot is there").len() > 8 << 10);
    std::fs::remove_file(&file).expect("it can be removed");
    session.text
}

fn on(server: &Binaries, tool: &Binaries) -> String {
    let scratch = tempfile::tempdir().expect("scratch is writable");
    let member = Member::start(server, &scratch.path().join("member"), Options::default());
    let text = script(&tool.etcdctl, &member, scratch.path());
    // The storage version follows the cluster's when Go's member looks at it next, within four seconds.
    let text = text.replace(", 3.5.0, ", ", 3.7.0, ");
    text.replace(&member.endpoint(), "ENDPOINT")
        .replace(&member.peer_url(), "PEER")
        .replace(&member.client_url(), "CLIENT")
}

fn same(tool: &str) {
    let (Some(tool), Some(server)) = (go_release(tool), go_release("3.7")) else { return };
    let (go, our) = (on(&server, &tool), on(&ours(), &tool));
    for (nth, (go, our)) in go.lines().zip(our.lines()).enumerate() {
        assert_eq!(our, go, "line {nth} of what {} printed", tool.label);
    }
    assert_eq!(our, go);
}

#[test]
fn etcdctl_3_7_prints_the_same() {
    same("3.7.5");
}

#[test]
fn etcdctl_3_5_prints_the_same() {
    same("3.5.37");
}

/// Its keys stayed, and the next check refused to start because of them.
#[test]
fn a_check_that_is_interrupted_deletes_its_keys() {
    let scratch = tempfile::tempdir().expect("scratch is writable");
    let member = Member::start(&ours(), &scratch.path().join("member"), Options::default());
    let (etcdctl, endpoint) = (ours().etcdctl, format!("--endpoints={}", member.endpoint()));
    let program = etcdctl.to_str().expect("a name without surprises");
    let words = ["--foreground", "--signal=INT", "--kill-after=20", "4", program, &endpoint, "check", "perf"];
    let output = run(Path::new("timeout"), &words);
    assert!(output.stdout.contains("Throughput"), "{output:?}");
    let left = run(&etcdctl, &[&endpoint, "get", "/etcdctl-check-perf/", "--prefix", "-w", "fields"]).ok();
    assert!(left.contains("\"Count\" : 0\n") && !left.contains("\"Revision\" : 1\n"), "{left}");
}

#[test]
fn a_physical_compaction_does_not_wait_for_a_cluster_that_nobody_reaches() {
    let (etcdctl, endpoint) = (ours().etcdctl, format!("--endpoints=127.0.0.1:{}", free_port()));
    let program = etcdctl.to_str().expect("a name without surprises");
    for given in ["--command-timeout=1s", "--dial-timeout=1s"] {
        let output =
            run(Path::new("timeout"), &["20", program, &endpoint, given, "compaction", "--physical", "1"]);
        assert_eq!(output.code, 1, "{given}: {output:?}");
        assert!(output.stderr.ends_with("Error: context deadline exceeded\n"), "{given}: {output:?}");
    }
}

#[test]
fn an_empty_key_in_a_permission_is_the_first_of_all() {
    let scratch = tempfile::tempdir().expect("scratch is writable");
    let member = Member::start(&ours(), &scratch.path().join("member"), Options::default());
    let (etcdctl, endpoint) = (ours().etcdctl, format!("--endpoints={}", member.endpoint()));
    let printed = |words: &[&str]| {
        let mut all = vec![endpoint.as_str(), "role"];
        all.extend(words);
        run(&etcdctl, &all).ok()
    };
    printed(&["add", "r"]);
    printed(&["grant-permission", "r", "read", ""]);
    let role = printed(&["get", "r", "-w", "json"]);
    assert!(role.contains("\"perm\":[{\"key\":\"AA==\"}]"), "{role}");
    assert_eq!(printed(&["revoke-permission", "r", ""]), "Permission of key  is revoked from role r\n");
}

/// The number of the only child of a process, once that is this program and has a handler for SIGTERM.
fn ready_child(process: u32, program: &str) -> Option<u32> {
    let children = read_to_string(format!("/proc/{process}/task/{process}/children")).ok()?;
    let child = children.split_whitespace().next()?.parse::<u32>().ok()?;
    let status = read_to_string(format!("/proc/{child}/status")).ok()?;
    let caught = status.lines().find_map(|line| line.strip_prefix("SigCgt:"))?.trim();
    let catches_sigterm = u64::from_str_radix(caught, 16).ok()? & (1 << 14) != 0;
    (status.starts_with(&format!("Name:\t{program}\n")) && catches_sigterm).then_some(child)
}

/// In a container a tool is process 1, for which the kernel drops signals without a handler. A backup or a restore there
/// went on until it was killed, after the ten seconds that `docker stop` waits.
#[test]
fn process_1_ends_at_a_signal() {
    let Some(as_process_1) = as_process_1() else { return };
    let scratch = tempfile::tempdir().expect("scratch is writable");
    let in_use = File::create(scratch.path().join("db")).expect("scratch is writable");
    in_use.lock().expect("nobody else has it");
    let nobody = format!("--endpoints=127.0.0.1:{}", free_port());
    let etcdutl = ours().etcdutl.expect("ours has it");
    for (name, program, arguments) in [
        ("etcdctl", ours().etcdctl, [&*nobody, "watch", "k"]),
        ("etcdutl", etcdutl, ["hashkv", "db", "--timeout=0"]),
    ] {
        let program = program.display().to_string();
        let line = as_process_1.into_iter().chain([&*program]).chain(arguments).map(str::to_owned);
        let line: Vec<String> = line.collect();
        for signal in ["-TERM", "-INT"] {
            let log = scratch.path().join(format!("{name}{signal}"));
            let mut outside = Process::start(Path::new("unshare"), &line, &log);
            let started = Instant::now();
            let inside = loop {
                if let Some(inside) = ready_child(outside.pid(), name) {
                    break inside;
                }
                assert!(started.elapsed() < PATIENCE, "{name} does not start:\n{}", outside.log());
                std::thread::sleep(Duration::from_millis(10));
            };
            run(Path::new("kill"), &[signal, &inside.to_string()]).ok();
            assert_eq!(outside.wait(PATIENCE), 2, "{name} {signal}:\n{}", outside.log());
        }
    }
}

/// `get --stream` ended with partial output: it counted the time that its reader took against the timeout, and a compaction
/// during that time ended the stream.
#[test]
fn a_streamed_range_waits_for_a_slow_reader() {
    let (scratch, binaries) = (tempfile::tempdir().unwrap(), ours());
    let member = Member::start(&binaries, scratch.path(), Options::default());
    let (endpoint, value) = (format!("--endpoints={}", member.endpoint()), "v".repeat(1_000_000));
    for nth in 0..30 {
        run_with_input(&binaries.etcdctl, &[&endpoint, "put", &format!("k{nth}")], &value).ok();
    }
    let get =
        format!("{} {endpoint} get k --prefix --stream --command-timeout=5s", binaries.etcdctl.display());
    let etcdctl = format!("{} {endpoint}", binaries.etcdctl.display());
    let compact = format!("{etcdctl} put a b && {etcdctl} compact --physical 32");
    let lines =
        run(Path::new("sh"), &["-c", &format!("{get} | (read key; sleep 6; ({compact}) >&2 && wc -l)")]);
    assert_eq!(lines.ok().trim(), "59");
}

#[test]
fn a_streamed_range_is_sorted_like_any_other() {
    let scratch = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(&[&ours()], scratch.path(), &[]);
    let keys: Vec<String> = (10..22).rev().map(|nth| format!("k{nth}")).collect();
    let puts: String = keys.iter().zip('a'..).map(|(key, value)| format!("put {key} {value}\n")).collect();
    run_with_input(&ours().etcdctl, &["--endpoints", &cluster.endpoints(), "txn"], &format!("\n{puts}\n\n"))
        .ok();
    let sorted = cluster.ctl(&["get", "k", "--prefix", "--keys-only", "--stream", "--sort-by=VALUE"]).ok();
    assert_eq!(sorted.split_whitespace().collect::<Vec<_>>(), keys);
}

/// They kept running as if they held it, while another process had taken it.
#[test]
fn lock_and_elect_exit_when_their_key_is_deleted() {
    let scratch = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(&[&ours()], scratch.path(), &[]);
    for words in [&["lock", "held"][..], &["elect", "held", "value"]] {
        let mut arguments = vec![format!("--endpoints={}", cluster.endpoints())];
        arguments.extend(words.iter().map(ToString::to_string));
        let mut holder = Process::start(&ours().etcdctl, &arguments, &scratch.path().join(words[0]));
        holder.wait_for("held/", PATIENCE);
        cluster.ctl(&["del", "--prefix", "held/"]).ok();
        assert_eq!(holder.wait(PATIENCE), 1, "{}", holder.log());
    }
}
