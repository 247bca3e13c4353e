//! The flight recorder of real members.

use std::path::PathBuf;

use harness::{Cluster, Member, ours};
use usage::history::{EventKind, History, PATH};

use super::{ctl, eventually, put, single_member};

fn history(member: &Member, seconds: u64) -> History {
    let (status, body) = member.http(&format!("{PATH}?seconds={seconds}")).expect("the member responds");
    assert_eq!(status, 200, "{body}");
    // The body may be one chunk with its framing.
    serde_json::from_str(body.lines().find(|line| line.starts_with('{')).expect(&body)).unwrap()
}

/// Waits for an event that contains this text, and returns all of its text.
fn event(member: &Member, kind: EventKind, text: &str) -> String {
    eventually(|| {
        let events = history(member, 3600).events;
        let found = events.iter().rev().find(|event| event.kind == kind && event.text.contains(text));
        found.map(|event| event.text.clone()).ok_or(format!("{text}: {events:#?}"))
    })
}

fn writes_to(history: &History, prefix: &[u8]) -> u64 {
    let rows = history.samples.iter().flat_map(|sample| &sample.prefix_writes);
    rows.filter(|row| row.prefix.0 == prefix).map(|row| row.writes).sum()
}

fn file(member: &Member) -> PathBuf {
    member.data_dir().join("member/mainstay/flight-recorder")
}

fn wait_until_saved(member: &Member, text: &str) {
    eventually(|| {
        let bytes = std::fs::read(file(member)).unwrap_or_default();
        bytes.windows(text.len()).any(|part| part == text.as_bytes()).then_some(()).ok_or(text.to_owned())
    });
}

#[test]
fn the_history_survives_a_kill_and_the_file_may_be_deleted_or_corrupt() {
    let (_dir, mut member) = single_member(&[]);
    put(&member, b"/app/jobs/1", 7);
    eventually(|| {
        (writes_to(&history(&member, 3600), b"/app/jobs/") == 7).then_some(()).ok_or("writes".into())
    });
    std::fs::remove_file(file(&member)).unwrap();
    ctl(&member, &["compact", "5"]).ok();
    ctl(&member, &["defrag"]).ok();
    wait_until_saved(&member, "was defragmented");
    wait_until_saved(&member, "/app/jobs/");
    member.kill();
    member.start_again();
    event(&member, EventKind::Process, "the process crashed or was killed");
    event(&member, EventKind::Compaction, "compacted up to revision 5");
    for seconds in [3600, 7 * 24 * 3600] {
        let found = history(&member, seconds);
        assert_eq!(writes_to(&found, b"/app/jobs/"), 7, "{found:?}");
        assert!(
            found.samples.iter().all(|sample| sample.memory_bytes > 0 && sample.db_bytes > 0),
            "{found:?}"
        );
    }
    member.stop();
    member.start_again();
    event(&member, EventKind::Process, "The member stopped.");
    assert_eq!(
        history(&member, 3600).events.iter().filter(|event| event.text.contains("crashed")).count(),
        1
    );
    assert_eq!(member.http(&format!("{PATH}?seconds=-1")).unwrap().0, 400);

    member.stop();
    std::fs::write(file(&member), [0xa5; 100_000]).unwrap();
    std::fs::remove_file(member.data_dir().join("member/snap/db")).unwrap();
    member.start_again();
    wait_until_saved(&member, "rebuilt from the WAL");
    assert_eq!(writes_to(&history(&member, 3600), b"/app/jobs/") % 7, 0, "only the replay may count");
    assert!(!member.log().contains("flight recorder"), "{}", member.log());
}

#[test]
fn a_file_that_stalls_or_fails_affects_neither_requests_nor_the_history() {
    let (_dir, mut member) = single_member(&[]);
    member.stop();
    std::fs::remove_file(file(&member)).unwrap();
    // Opening a FIFO blocks until its other end is opened.
    harness::run("mkfifo".as_ref(), &[file(&member).to_str().unwrap()]).ok();
    member.start_again();
    put(&member, b"/app/jobs/1", 3);
    eventually(|| {
        (writes_to(&history(&member, 60), b"/app/jobs/") >= 3).then_some(()).ok_or("writes".into())
    });
    assert_eq!(member.stop(), Some(0));

    std::fs::remove_file(file(&member)).unwrap();
    std::fs::create_dir(file(&member)).unwrap();
    member.start_again();
    eventually(|| {
        member.log().contains("failed to save the flight recorder").then_some(()).ok_or(member.log())
    });
    std::fs::remove_dir(file(&member)).unwrap();
    put(&member, b"/app/later/1", 1);
    wait_until_saved(&member, "/app/later/");
}

#[test]
fn without_the_flag_the_history_is_kept_in_memory_only() {
    let (_dir, mut member) = single_member(&["--flight-recorder=false", "--quota-backend-bytes=1"]);
    assert_ne!(ctl(&member, &["put", "a", "b"]).code, 0);
    event(&member, EventKind::Alarm, "Alarm NOSPACE");
    member.stop();
    assert!(!file(&member).exists());
}

#[test]
fn an_election_after_a_crash_is_explained() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(&[&ours(); 3], dir.path(), &[]);
    let old = cluster.leader();
    let (old_id, survivors) = (cluster.id(old), [(old + 1) % 3, (old + 2) % 3]);
    for i in survivors {
        event(cluster.member(i), EventKind::Election, &format!("({old_id:x})"));
    }
    cluster.member_mut(old).kill();
    for i in survivors {
        let member = cluster.member(i);
        event(member, EventKind::Peer, &format!("({old_id:x}) became unreachable."));
        let text = event(member, EventKind::Election, &format!("({old_id:x}), became unreachable."));
        let (new_id, term) = (cluster.id(cluster.leader()), cluster.field(i, "RaftTerm").unwrap());
        assert!(text.contains(&format!("({new_id:x}) was elected leader in term {term}")), "{text}");
    }
    cluster.member_mut(old).start_again();
    event(cluster.member(survivors[0]), EventKind::Peer, "is reachable again");
}
