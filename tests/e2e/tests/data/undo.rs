//! `undo`, against a model and on the incident for which it exists.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::ops::RangeInclusive;
use std::process::Stdio;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use api::etcdserverpb::request_op::Request;
use api::etcdserverpb::{
    DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RangeRequest, RequestOp,
    TxnRequest,
};
use harness::{Killed, Output, PATIENCE, ours};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use super::{Site, servers};
use crate::backup::writer::eventually;

const LASTING_LEASE: i64 = 1;

#[derive(Clone, Debug, PartialEq)]
struct Version {
    value: Vec<u8>,
    lease: i64,
    revision: i64,
}

type State = BTreeMap<Vec<u8>, Version>;

fn state(site: &Site, revision: i64) -> State {
    let range = RangeRequest { key: "/m/".into(), range_end: "/m0".into(), revision, ..Default::default() };
    let version = |kv: api::mvccpb::KeyValue| {
        (kv.key.into(), Version { value: kv.value.into(), lease: kv.lease, revision: kv.mod_revision })
    };
    site.store.call(range).kvs.into_iter().map(version).collect()
}

fn content(version: Option<&Version>) -> Option<(&[u8], i64)> {
    version.map(|version| (&version.value[..], version.lease))
}

fn transact(site: &Site, requests: impl IntoIterator<Item = Request>) {
    let success = requests.into_iter().map(|request| RequestOp { request: Some(request) }).collect();
    site.store.call(TxnRequest { success, ..TxnRequest::default() });
}

fn key_name(key: u8) -> String {
    format!("/m/{}/{key}", key % 3)
}

fn create_and_delete(site: &Site, key: &str) {
    site.store.put([(key, "later")]);
    site.store.call(DeleteRangeRequest { key: key.to_owned().into(), ..Default::default() });
}

/// Forwards what a client sends. A guarded write under `/m/` waits for the test, which may also drop it.
fn forward(mut client: &TcpStream, mut server: &TcpStream, held: &mpsc::Sender<mpsc::Sender<bool>>) {
    let mut buffer = vec![0; 1 << 16];
    while let Ok(len @ 1..) = client.read(&mut buffer) {
        // The target `MOD` and the key of a comparison, as protobuf.
        let is_write = buffer[..len].windows(7).any(|it| matches!(it, [0x10, 2, 0x1a, _, b'/', b'm', b'/']));
        let (verdict, awaited) = mpsc::channel();
        let may_pass = !is_write || (held.send(verdict).is_ok() && awaited.recv() == Ok(true));
        if !may_pass || server.write_all(&buffer[..len]).is_err() {
            break;
        }
    }
    drop(server.shutdown(Shutdown::Both));
}

/// Runs an undo, whose process ID is in the file `pid`. `before_write` is called with the number of each of its writes,
/// from 0, and returns whether the member receives that.
fn run_with_races(site: &Site, undo: &str, mut before_write: impl FnMut(usize) -> bool) -> Output {
    let (listener, member) = (TcpListener::bind("127.0.0.1:0").unwrap(), site.member.endpoint());
    let mut command = site.command(&format!("echo $$ > pid; exec {undo}"));
    command.env("ETCDCTL_ENDPOINTS", listener.local_addr().unwrap().to_string());
    let (held, writes) = mpsc::channel();
    thread::spawn(move || {
        for client in listener.incoming() {
            let (client, server, held) = (client.unwrap(), harness::connect(&member), held.clone());
            let (mut from, mut to) = (server.try_clone().unwrap(), client.try_clone().unwrap());
            thread::spawn(move || io::copy(&mut from, &mut to).and_then(|_| to.shutdown(Shutdown::Both)));
            thread::spawn(move || forward(&client, &server, &held));
        }
    });
    let (running, mut count) = (thread::spawn(move || harness::output(&mut command, PATIENCE)), 0);
    while !running.is_finished() {
        if let Ok(verdict) = writes.recv_timeout(Duration::from_millis(10)) {
            verdict.send(before_write(count)).unwrap();
            count += 1;
        }
    }
    let (output, text) = (running.join().unwrap(), |bytes| String::from_utf8(bytes).unwrap());
    Output {
        code: output.status.code().unwrap_or(-1),
        stdout: text(output.stdout),
        stderr: text(output.stderr),
    }
}

/// Few keys and values, so that keys return, and so do their states.
fn write_randomly(site: &Site, random: &mut SmallRng, leases: &[i64]) {
    let keys: BTreeSet<u8> = (0..random.random_range(1..=3)).map(|_| random.random_range(0..12)).collect();
    let request = |key: u8| {
        let key = key_name(key).into();
        if random.random_bool(0.35) {
            return Request::RequestDeleteRange(DeleteRangeRequest { key, ..Default::default() });
        }
        let (value, lease) =
            (vec![random.random_range(0..3)].into(), leases[random.random_range(0..leases.len())]);
        Request::RequestPut(PutRequest { key, value, lease, ..Default::default() })
    };
    transact(site, keys.into_iter().map(request));
}

/// What an undo must leave, and whether that is everything. `states` has every revision from 1 on.
fn model(states: &[State], ranges: &[RangeInclusive<i64>]) -> (State, bool) {
    let (mut expected, mut is_complete) = (states.last().unwrap().clone(), true);
    let is_undone = |at: &usize| ranges.iter().any(|range| range.contains(&(*at as i64 + 1)));
    for key in states.iter().flat_map(BTreeMap::keys).collect::<BTreeSet<_>>() {
        let changes = (1..states.len()).filter(|at| states[*at].get(key) != states[at - 1].get(key));
        let changes: Vec<usize> = changes.skip_while(|at| !is_undone(at)).collect();
        let Some(before) = changes.first().map(|first| states[first - 1].get(key)) else { continue };
        if content(before) == content(expected.get(key)) {
            // A key that is back after a later deletion may have been restored by an interrupted undo.
            let is_later_deletion = |at: &usize| !is_undone(at) && !states[*at].contains_key(key);
            is_complete &= before.is_none() || !changes.iter().any(is_later_deletion);
            continue;
        }
        if !changes.iter().all(is_undone) || before.is_some_and(|version| version.lease > LASTING_LEASE) {
            is_complete = false;
        } else if let Some(version) = before {
            expected.insert(key.clone(), version.clone());
        } else {
            expected.remove(key);
        }
    }
    (expected, is_complete)
}

#[track_caller]
fn assert_same_content(found: &State, expected: &State, what: &str) {
    let is_same = |key| content(found.get(key)) == content(expected.get(key));
    assert!(found.keys().chain(expected.keys()).all(is_same), "{what}: {found:?}, not {expected:?}");
}

fn printed_command(output: &str) -> Option<&str> {
    output.lines().find(|line| line.starts_with("  etcdctl undo "))
}

#[test]
fn an_undo_agrees_with_a_model_and_can_be_repeated_and_undone() {
    for (server, seed) in servers().zip(property::seeds(0..3)) {
        let (site, mut random) =
            (Site::start(&server, &["--unsafe-no-fsync"]), SmallRng::seed_from_u64(seed));
        site.store.call(LeaseGrantRequest { id: LASTING_LEASE, ttl: 3600 });
        let (mut states, mut written) = (Vec::new(), 0);
        for (round, source) in (0..12).zip(["", "--snapshot s.db", "", "--backup bk"].into_iter().cycle()) {
            let (first, brief_lease) = (site.store.revision() + 1, LASTING_LEASE + 1 + round);
            site.store.call(LeaseGrantRequest { id: brief_lease, ttl: 3600 });
            while site.store.revision() < first + 14 {
                write_randomly(&site, &mut random, &[0, 0, 0, LASTING_LEASE, brief_lease]);
            }
            site.store.call(LeaseRevokeRequest { id: brief_lease });
            match source {
                "" => {}
                "--backup bk" => drop(site.run("etcdctl backup bk --once").ok()),
                _ => drop(site.run("etcdctl snapshot save s.db").ok()),
            }
            write_randomly(&site, &mut random, &[0]);
            let [start, second] = [2..6, 8..12].map(|offsets| first + random.random_range(offsets));
            let ranges = [start..=start + random.random_range(0..5), second..=first + 14];
            let list =
                ranges.iter().map(|it| format!("--rev {}-{} ", it.start(), it.end())).collect::<Vec<_>>();
            let command = format!("etcdctl undo /m/ --prefix {} {source} --yes", list.concat());

            // The model sees every write of another client, including those after the undo has planned.
            let mut last = site.store.revision();
            let output = run_with_races(&site, &command, |write| {
                if write == 0 {
                    let present = state(&site, 0);
                    let absent = (0..12).map(key_name).filter(|key| !present.contains_key(key.as_bytes()));
                    absent.filter(|_| random.random_bool(0.5)).for_each(|key| create_and_delete(&site, &key));
                    last = site.store.revision();
                }
                true
            });
            states.extend((states.len() as i64 + 1..=last).map(|at| state(&site, at)));
            let (expected, is_complete) = model(&states, &ranges);
            assert_eq!(output.code, i32::from(!is_complete), "seed {seed}: {command}: {output:?}");
            assert_same_content(&state(&site, 0), &expected, &command);

            let revision = site.store.revision();
            assert_eq!(
                (site.run(&command).code, site.store.revision()),
                (output.code, revision),
                "{command}"
            );
            if let Some(redo) = printed_command(&output.stdout) {
                site.run(&format!("{redo} --yes")).ok();
                written += 1;
            }
            assert_same_content(&state(&site, 0), states.last().unwrap(), "the undo of the undo");
        }
        assert!(written >= 6, "seed {seed}: only {written} undos had anything to write");
    }
}

/// A job deletes, overwrites and adds keys in the revisions 3 to 5. Two legitimate edits follow.
fn cause_incident(site: &Site, after_setup: &str) {
    let names = |directory: &'static str, keys| (0..keys).map(move |n| format!("/app/{directory}/{n:03}"));
    site.store.put(names("users", 500).chain(names("config", 30)).map(|key| (key, "good")));
    site.run(&format!("{after_setup} && etcdctl del --prefix /app/users/")).ok();
    site.store.put(names("config", 30).map(|key| (key, "bad")));
    site.store.put(names("junk", 10).map(|key| (key, "bad")));
}

fn edit_legitimately(site: &Site) {
    site.store.put([("/app/config/007", "edited")]);
    site.store.put([("/app/users/042", "edited")]);
}

#[track_caller]
fn assert_incident_is_undone(site: &Site, flags: &str) {
    let output = site.fails(
        &format!("etcdctl undo --prefix /app/ --rev 3-5 --yes {flags}"),
        1,
        "2 keys changed again",
    );
    assert!(output.contains("499 to restore, 29 to revert, 10 to delete, 2 to keep"), "{output}");
    assert!(output.contains("= keep       \"/app/users/042\"") && output.lines().count() < 24, "{output}");
    let keys = site.store.keys_at(0);
    let count = |value: &str| keys.values().filter(|found| *found == value.as_bytes()).count();
    assert_eq!([count("good"), count("edited"), count("bad")], [528, 2, 0]);
}

#[test]
fn an_incident_is_found_and_undone_and_later_edits_stay() {
    for server in servers() {
        let site = Site::start(&server, &["--max-txn-ops=600"]);
        cause_incident(&site, "true");
        edit_legitimately(&site);
        let history = site.run("etcdctl history /app/ --prefix --deletions").ok();
        let row = history.lines().nth(1).unwrap();
        assert!(row.starts_with("3 ") && row.ends_with("deleted  500 keys under /app/users/"), "{history}");
        let listed = site.run("etcdctl undo --prefix /app/ --revision 3-5 --dry-run").ok();
        assert_eq!(listed.lines().filter(|line| line.contains("\" (")).count(), 540);
        site.fails("etcdctl undo --prefix /app/ --rev 3-5 < /dev/null", 1, "not confirmed");
        site.fails("etcdctl undo --prefix /app/ --rev 3-8", 1, "only reached revision 7");
        site.fails("etcdctl undo --prefix /typo/ --rev 3-5", 1, "changed no key");
        assert_incident_is_undone(&site, "");
    }
}

#[test]
fn a_backup_undoes_a_compacted_gap_only_as_a_whole() {
    let site = Site::start(&ours(), &["--max-txn-ops=600"]);
    cause_incident(&site, "etcdctl backup bk --once");
    site.run("etcdctl compaction 5 && etcdctl backup bk --once").ok();
    edit_legitimately(&site);
    site.run("etcdctl compaction 7").ok();
    site.fails("etcdctl undo --prefix /app/ --rev 3-5 --yes", 1, "Add --backup, or --snapshot");
    for revisions in ["3-4", "4-5", "3,5"] {
        site.fails(
            &format!("etcdctl undo --prefix /app/ --rev {revisions} --backup bk --yes"),
            1,
            "as a whole",
        );
    }
    site.fails("etcdctl undo --prefix /app/ --rev 3-6 --backup bk --yes", 1, "ends with revision 5");
    let warned = site.run("etcdctl undo --prefix /app/ --rev 3-5 --backup bk --dry-run");
    assert!(warned.stderr.contains("the history lacks revisions 6-7"), "{warned:?}");
    assert!(warned.stderr.contains("Every write in them is taken back"), "{warned:?}");
    let deleted = site.run("etcdctl history /app/users/001 --backup bk --dial-timeout 1m").ok();
    assert!(deleted.contains("The key was deleted in revisions 3 to "), "{deleted}");
    assert_incident_is_undone(&site, "--backup bk");
}

/// Neither the revisions of the gap nor any others were accepted.
#[test]
fn a_gap_that_ends_at_the_compaction_names_the_revisions_to_undo() {
    let site = Site::start(&ours(), &[]);
    site.run("etcdctl put /m/a good && etcdctl backup bk --once").ok();
    site.run("etcdctl put /m/a bad && etcdctl del /m/a && etcdctl put /other 1").ok();
    site.run("etcdctl compaction 5 && etcdctl backup bk --once").ok();
    let history = site.run("etcdctl history --prefix /m/ --backup bk").ok();
    assert!(history.lines().any(|row| row.starts_with("3-5 ") && row.contains(" gap ")), "{history}");
    site.fails("etcdctl undo --prefix /m/ --backup bk --rev 3-4 --yes", 1, "with --rev 3-5");
    site.run("etcdctl undo --prefix /m/ --backup bk --rev 3-5 --yes").ok();
    assert_eq!(site.run("etcdctl get /m/a --print-value-only").ok(), "good\n");
}

#[test]
fn a_key_that_is_written_and_deleted_during_the_prompt_stays_deleted() {
    let site = Site::start(&ours(), &[]);
    site.store.put([("/m/a", "old"), ("/m/b", "old")]);
    site.run("etcdctl del --prefix /m/").ok();
    let mut command = site.command("exec etcdctl undo --prefix /m/ --rev 3");
    let mut running = Killed(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap());
    let mut lines = BufReader::new(running.0.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert!(lines.any(|line| line.starts_with("2 to restore, ")));
    site.run("etcdctl put /m/a later && etcdctl del /m/a").ok();
    running.0.stdin.take().unwrap().write_all(b"yes\n").unwrap();
    assert_eq!(running.0.wait().unwrap().code(), Some(1));
    assert!(lines.any(|line| line.contains("keep       \"/m/a\"")));
    assert!(site.store.keys_at(0).into_keys().eq([b"/m/b"]));
}

const RESTORE_BOTH: &str = "etcdctl undo --prefix /m/ --rev 3 --yes";

/// Revision 3 deletes `/m/a` and `/m/b`.
fn with_two_deleted_keys(server: &harness::Binaries) -> Site {
    let site = Site::start(server, &[]);
    site.store.put([("/m/a", "old"), ("/m/b", "old")]);
    site.run("etcdctl del --prefix /m/").ok();
    site
}

/// The guard "the key does not exist" held again, so the key was restored, with exit code 0.
#[test]
fn a_key_that_is_written_and_deleted_during_the_undo_stays_deleted() {
    for server in servers() {
        let site = with_two_deleted_keys(&server);
        let output = run_with_races(&site, RESTORE_BOTH, |write| {
            if write == 0 {
                create_and_delete(&site, "/m/a");
            }
            true
        });
        assert!(output.code == 1 && output.stdout.contains("skipped    \"/m/a\" (another"), "{output:?}");
        assert!(output.stdout.contains("1 restored") && output.stdout.contains("--rev=6-7"), "{output:?}");
        site.fails(RESTORE_BOTH, 1, "1 key changed again");
        assert!(site.store.keys_at(0).into_keys().eq([b"/m/b"]));
    }
}

#[test]
fn a_put_wins_against_the_repeated_deletion_of_an_undo() {
    let site = with_two_deleted_keys(&ours());
    let output = run_with_races(&site, RESTORE_BOTH, |write| {
        match write {
            0 => create_and_delete(&site, "/m/a"),
            _ => _ = site.store.put([("/m/a", "latest")]),
        }
        true
    });
    assert_eq!(output.code, 1, "{output:?}");
    assert_eq!(site.store.keys_at(0)[&b"/m/a"[..]], b"latest");
}

#[test]
fn a_deletion_that_a_killed_undo_has_overwritten_is_listed_by_the_next() {
    let site = with_two_deleted_keys(&ours());
    run_with_races(&site, RESTORE_BOTH, |write| {
        match write {
            0 => create_and_delete(&site, "/m/a"),
            _ => drop(site.run("kill -9 $(cat pid)").ok()),
        }
        write == 0
    });
    let listed = site.fails(RESTORE_BOTH, 1, "1 key changed again");
    assert!(listed.contains("\"/m/a\" (deleted later, and written again at revision 6 "), "{listed}");
}

#[test]
fn a_compaction_during_an_undo_is_no_success() {
    let site = with_two_deleted_keys(&ours());
    let output = run_with_races(&site, RESTORE_BOTH, |_| {
        create_and_delete(&site, "/m/a");
        site.run("etcdctl compaction 5").ok();
        true
    });
    assert!(output.code == 1 && output.stderr.contains("compacted revisions 4-5 before"), "{output:?}");
}

#[test]
fn another_cluster_is_neither_saved_nor_undone_from() {
    let [staging, real] = ["/m/a", "/other"].map(|key| {
        let site = Site::start(&ours(), &[]);
        site.run(&format!(
            "etcdctl put {key} 1 && etcdctl del /m/a && etcdctl put /m/k 1 && etcdctl put /m/k 2"
        ))
        .ok();
        site
    });
    real.run("etcdctl put /m/k 2").ok();
    let (both, one) =
        (format!("{},{}", staging.member.endpoint(), real.member.endpoint()), staging.member.endpoint());
    real.fails(&format!("ETCDCTL_ENDPOINTS={both} etcdctl snapshot save s.db"), 5, "different clusters");
    real.run(&format!("ETCDCTL_ENDPOINTS={one} etcdctl snapshot save s.db")).ok();
    real.fails(
        "etcdctl undo --prefix /m/ --rev 3-5 --snapshot s.db --yes",
        1,
        "not of this cluster's history",
    );
}

#[test]
fn the_files_of_another_history_with_the_same_ids_are_rejected() {
    let mut site = Site::start(&ours(), &[]);
    let history =
        |value| format!("etcdctl put /other {value} && etcdctl put /m/a {value} && etcdctl del /m/a");
    site.run(&format!("{} && etcdctl snapshot save s.db && etcdctl backup bk --once", history("old"))).ok();
    site.member.stop();
    std::fs::remove_dir_all(site.member.data_dir()).unwrap();
    site.member.start_again();
    site.run(&format!("{} && etcdctl put /x 1 && etcdctl compaction 5", history("new"))).ok();
    for source in ["--snapshot s.db", "--backup bk"] {
        site.fails(
            &format!("etcdctl undo --prefix /m/ --rev 4 --yes {source}"),
            1,
            "not of this cluster's history",
        );
    }
}

#[test]
fn a_concurrent_write_wins_and_a_killed_undo_is_completed() {
    let site = Site::start(&ours(), &["--unsafe-no-fsync", "--max-txn-ops=4"]);
    let names = |directory: &str| (0..100).map(|n| format!("/m/{directory}/{n:02}")).collect::<Vec<_>>();
    let put = |directory, value| {
        names(directory).chunks(4).for_each(|keys| _ = site.store.put(keys.iter().map(|key| (key, value))));
    };
    ["deleted", "updated"].into_iter().for_each(|directory| put(directory, "good"));
    let (mut expected, first) = (site.store.keys_at(0), site.store.revision() + 1);
    site.run("etcdctl del --prefix /m/deleted/").ok();
    ["created", "updated"].into_iter().for_each(|directory| put(directory, "bad"));
    let undo = format!("etcdctl undo --prefix /m/ --rev {first}-{}", site.store.revision());

    for (round, directory) in ["updated", "deleted", "created"].into_iter().enumerate() {
        let mut command = site.command(&format!("exec {undo}"));
        let mut running = Killed(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap());
        let mut lines = BufReader::new(running.0.stdout.take().unwrap()).lines().map(Result::unwrap);
        assert!(lines.any(|line| line.contains(" to restore, ")));
        let key = format!("/m/{directory}/9{round}");
        let revision = site.store.put([(&key, "later")]);
        expected.insert(key.into(), "later".into());
        // The undo may have finished before it was killed.
        if site.store.keys_at(0) != expected {
            running.0.stdin.take().unwrap().write_all(b"yes\n").unwrap();
            eventually("a write of the undo", || site.store.revision() > revision);
        }
    }
    site.fails(&format!("{undo} --yes"), 1, "3 keys changed again");
    assert_eq!(site.store.keys_at(0), expected);
}

#[test]
fn kubernetes_objects_need_force() {
    let site = Site::start(&ours(), &[]);
    site.store.put([("/registry/a", r#"{"apiVersion":"v1","kind":"Pod"}"#)]);
    site.store.put([("/registry/b", "k8s\0")]);
    site.run("etcdctl del /registry/b").ok();
    for revision in [2, 4] {
        let undo = format!("etcdctl undo --prefix /registry/ --rev {revision} --yes");
        site.fails(&undo, 1, "kubectl create");
        site.run(&format!("{undo} --force")).ok();
    }
    assert!(site.store.keys_at(0).into_keys().eq([b"/registry/b"]));
}

#[test]
fn a_member_dates_its_changes() {
    let site = Site::start(&ours(), &[]);
    let now = || site.run("date -u +%FT%T.%3NZ").ok().trim().to_owned();
    let before_of =
        |row: usize| site.json("etcdctl history --prefix / -w json")["changes"][row]["before"].clone();
    site.store.put([("/old", "")]);
    // Its time is final once a sample has its revision, and that sample's second has passed.
    eventually("a sample", || before_of(0).as_str().unwrap() < &now()[..]);
    let since = now();
    site.store.put([("/new", "")]);
    let changes = &site.json(&format!("etcdctl history --prefix / --since {since} -w json"))["changes"];
    let [row] = &changes.as_array().unwrap()[..] else { panic!("{changes}") };
    assert!(row["name"] == "/new" && row["after"].as_str().unwrap() < &now()[..], "{row}");
    assert!(row["before"].as_str().unwrap() > &since[..], "{row}");
    site.fails(
        "etcdctl snapshot save s.db && etcdctl history /old --snapshot s.db --since '1h ago'",
        128,
        "--backup",
    );
}
