//! The commands that read a member's files accept the paths that a user would try, and honour `-w json`.

use std::path::Path;

use harness::{Member, ours};
use serde_json::Value;

use super::fixture::{Fixture, MARKED_KEY, Origin};
use super::server::options;
use super::tool::{etcdutl, execute};

fn json(arguments: &[&str]) -> Vec<Value> {
    let output = etcdutl(&[arguments, &["-w", "json"]].concat()).ok();
    output.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

fn error(arguments: &[&str]) -> String {
    let output = etcdutl(arguments);
    assert!(output.code != 0 && output.stdout.is_empty(), "{output:?}");
    output.stderr
}

#[test]
fn directories_and_files_are_accepted_or_redirected() {
    let fixture = Fixture::build(&ours(), Origin::Stopped);
    let scratch = tempfile::tempdir().unwrap();
    fixture.image.write(&scratch.path().join("my data"));
    let path = |inside: &str| format!("{}/my data/{inside}", scratch.path().display());
    let (revision, snaps) = (fixture.history.last_revision(), fixture.image.names(".snap"));
    for dir in ["", "member", "member/snap", "member/wal"].map(path) {
        assert_eq!(json(&["inspect", "db", &dir])[0]["revision"], revision);
        assert_eq!(json(&["hashkv", &dir])[0]["hashRevision"], revision);
        assert_eq!(json(&["snapshot", "status", &dir])[0]["revision"], revision);
        assert_eq!(json(&["inspect", "snap", &dir]).len(), snaps.len());
        let records = json(&["inspect", "wal", &dir]);
        assert_eq!(
            records.iter().rfind(|line| line["type"] == "entry").unwrap()["index"],
            fixture.last_index()
        );
        assert!(json(&["defrag", "--data-dir", &dir])[0]["size"].as_u64() > Some(0));
        let migrated = json(&["migrate", "--data-dir", &dir, "--target-version", "3.7"]);
        assert_eq!(migrated[0]["storage_version"], "3.7");
    }

    let written = fixture.final_keys()[MARKED_KEY].mod_revision;
    assert_eq!(json(&["inspect", "db", &path(""), "--key", MARKED_KEY, "--value"])[0]["revision"], written);
    let history = json(&["inspect", "db", &path(""), "--key", "round/3/0"]);
    assert_eq!(history.iter().map(|line| line["deleted"] == true).collect::<Vec<_>>(), [false, true]);
    let before = history[0]["revision"].to_string();
    assert_eq!(json(&["inspect", "db", &path(""), "--key", "round/3/0", "--rev", &before]), history[..1]);

    std::fs::write(path("backup.snap"), &fixture.backup).unwrap();
    let member = |name: &str| path(&format!("member/{name}"));
    let files = [
        ("db", path("backup.snap")),
        ("wal", member(&fixture.image.names(".wal")[1])),
        ("snap", member(&snaps[0])),
    ];
    for (kind, file) in &files {
        assert!(error(&["inspect", kind, file, "-w", "table"]).contains("--write-out=json"));
        for (other, _) in files.iter().filter(|(other, _)| other != kind) {
            let message = error(&["inspect", other, file]);
            assert_eq!(
                execute(message.split_once("run: ").unwrap().1),
                etcdutl(&["inspect", kind, file]).ok()
            );
        }
    }
    let empty = scratch.path().to_str().unwrap();
    assert!(error(&["inspect", empty]).contains("expected a subcommand (db, snap, wal)"));
    assert!(error(&["inspect", "db", empty]).contains("contains no database"));
    assert!(error(&["inspect", "wal", empty]).contains("--wal-dir"));
    assert!(error(&["defrag", "--data-dir", &member("snap/db")]).contains("is a file"));
    std::fs::write(member("snap/db"), "").unwrap();
    assert!(error(&["defrag", "--data-dir", &path("")]).contains("etcdutl check"));
    assert_eq!(Path::new(&member("snap/db")).metadata().unwrap().len(), 0);
}

#[test]
fn waiting_for_a_running_member_is_announced() {
    let scratch = tempfile::tempdir().unwrap();
    let member = Member::start(&ours(), &scratch.path().join("data"), options(&[]));
    let dir = member.data_dir().to_str().unwrap();
    for command in [
        "inspect db",
        "hashkv",
        "snapshot status",
        "defrag --data-dir",
        "migrate --target-version 3.6 --data-dir",
    ] {
        let arguments: Vec<&str> = command.split(' ').chain([dir, "--timeout=1s"]).collect();
        let message = error(&arguments);
        assert!(message.lines().next().unwrap().contains("running member. Waiting up to 1s"), "{message}");
    }
}

/// A member runs with a corrupt old segment, but `migrate` reads all segments, and printed only the checksum error.
#[test]
fn a_migration_that_meets_a_corrupt_old_segment_leads_to_the_remedy() {
    let mut image = Fixture::build(&ours(), Origin::Stopped).image;
    let first = image.names(".wal").remove(0);
    let segment = image.file(&first);
    let middle = segment.bytes.len() / 2;
    segment.bytes[middle..][..7].copy_from_slice(b"corrupt");
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path().join("my data");
    image.write(&dir);

    let migrate = ["migrate", "--target-version=3.6", "--data-dir", dir.to_str().unwrap()];
    let message = error(&migrate);
    let report = execute(message.rsplit_once("run: ").unwrap().1);
    assert!(report.contains(&first) && report.contains("moved out of the directory"), "{report}");
    std::fs::remove_file(dir.join("member").join(first)).unwrap();
    assert_eq!(json(&migrate)[0]["storage_version"], "3.6");
}
