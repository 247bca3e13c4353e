//! Findings about directories that only one of Mainstay and upstream etcd starts on, and what resembles them.

use std::os::unix::fs::FileExt;
use std::path::Path;

use api::etcdserverpb::DeleteRangeRequest;
use harness::{Member, go_release, ours, run};

use super::Case;
use super::image::DB;
use super::judge::must_serve;
use super::server::{Session, Start, options, start};
use super::tool::{Tally, assert_no_findings, check};

pub(crate) fn cases<'a>() -> [Case<'a>; 3] {
    [
        Case::new("rollback:gap between old segments", gap),
        Case::new("rollback:interrupted write", interrupted_write),
        Case::new("rollback:v2 data", v2_data),
    ]
}

/// The gap was called an interrupted write, and nothing said that upstream etcd cannot start.
fn gap(tally: &Tally) {
    let scratch = tempfile::tempdir().unwrap();
    let data_dir = scratch.path().join("data");
    let mut member = Member::start(&ours(), &data_dir, options(&["--snapshot-count=5"]));
    let session = Session::new(&member);
    // These fill three segments, and leave the database empty.
    for _ in 0..140 {
        session.call(DeleteRangeRequest { key: vec![1; 1 << 20].into(), ..<_>::default() }).unwrap();
    }
    member.stop();
    let files = std::fs::read_dir(data_dir.join("member/wal")).unwrap().map(|entry| entry.unwrap().path());
    let mut segments: Vec<_> = files.filter(|path| path.extension().is_some_and(|it| it == "wal")).collect();
    segments.sort();
    std::fs::remove_file(&segments[1]).unwrap();

    let verdict = check(&data_dir);
    assert_eq!(verdict.findings, ["wal-corrupt"]);
    let message = verdict.json["findings"][0]["message"].as_str().unwrap();
    let first = segments[0].to_str().unwrap();
    assert!(
        verdict.starts && message.contains(first) && message.contains("Upstream etcd does not start"),
        "{message}"
    );
    let Some(upstream) = go_release("3.7") else { return };
    assert!(matches!(start(&upstream, &data_dir), Start::Exits { .. }));
    std::fs::rename(first, scratch.path().join("segment")).unwrap();
    assert_no_findings(&data_dir);
    must_serve(&upstream, &data_dir);
    tally.count("gap that stops upstream etcd reported");
}

/// Unlike a gap, this stops neither server.
fn interrupted_write(tally: &Tally) {
    let scratch = tempfile::tempdir().unwrap();
    let data_dir = scratch.path().join("data");
    Member::start(&ours(), &data_dir, options(&[])).stop();
    let survey = wal::survey(&disk::os::OsDisk, &data_dir.join("member/wal")).unwrap();
    let segment = std::fs::File::options().write(true).open(survey.last_segment).unwrap();
    // The length of a record of several sectors, and its first bytes.
    segment.write_all_at(&[&2048_u64.to_le_bytes()[..], &[8, 2]].concat(), survey.end).unwrap();
    let verdict = check(&data_dir);
    assert!(verdict.ok && verdict.findings == ["wal-torn"], "{}", verdict.json);
    must_serve(&ours(), &data_dir);
    assert_no_findings(&data_dir);
    tally.resolve(&verdict);
}

fn v2_data(tally: &Tally) {
    let Some(old) = go_release("3.5") else { return };
    let scratch = tempfile::tempdir().unwrap();
    let data_dir = scratch.path().join("data");
    let mut member = Member::start(&old, &data_dir, options(&["--enable-v2"]));
    let url = format!("{}/v2/keys/key", member.client_url());
    run(Path::new("curl"), &["-fsS", "--noproxy", "*", "-XPUT", &url]).ok();
    member.stop();
    let verdict = check(&data_dir);
    assert!(
        !verdict.starts && verdict.remedy.is_none() && verdict.findings == ["v2-data"],
        "{}",
        verdict.json
    );

    let database = data_dir.join("member").join(DB);
    let intact = std::fs::read(&database).unwrap();
    std::fs::write(&database, vec![1; intact.len()]).unwrap();
    assert_eq!(check(&data_dir).remedy.unwrap().loss, ["all keys and users of the v2 API"]);
    std::fs::write(&database, intact).unwrap();

    member.swap(&ours(), options(&["--v2-deprecation=write-only-skip-check"]));
    member.start_again();
    member.stop();
    assert_no_findings(&data_dir);
    tally.resolve(&verdict);
}
