//! A database that came from another cluster with the same ids holds data that the member's WAL lacks. Once that file
//! is lost, a replay of the WAL must not be called lossless.

use std::path::Path;

use api::etcdserverpb::PutRequest;
use harness::{Member, ours};

use super::Case;
use super::image::DB;
use super::judge::must_serve;
use super::server::{Session, Start, options, start_with_repair};
use super::tool::{Tally, check, execute};

pub(crate) fn cases<'a>() -> [Case<'a>; 3] {
    [
        Case::new("copied:other keys", |tally| {
            lose_copy(("other", "value"), "a database that was copied into this directory", tally);
        }),
        Case::new("copied:other values", |tally| {
            lose_copy(("key", "other"), "in which the database differed from the WAL", tally);
        }),
        Case::new("copied:intact with other values", repair_intact_copy),
    ]
}

fn write(member: &mut Member, (key, value): (&'static str, &'static str)) {
    member.start_again();
    let request = PutRequest { key: key.into(), value: value.into(), ..<_>::default() };
    Session::new(member).call(request).unwrap();
    member.stop();
}

/// Leaves a stopped member in `data_dir` that has served a database with `copied`. Its WAL has `key` with `value`.
fn start_on_copy(data_dir: &Path, copied: (&'static str, &'static str)) {
    let other_dir = data_dir.with_file_name("other");
    let database = data_dir.join("member").join(DB);
    let mut member = Member::place(&ours(), data_dir, options(&[]));
    write(&mut member, copied);
    std::fs::rename(data_dir, &other_dir).unwrap();
    write(&mut member, ("key", "value"));
    std::fs::copy(other_dir.join("member").join(DB), &database).unwrap();
    member.start_again();
    assert_eq!(Session::new(&member).keys(0).unwrap()[copied.0].value, copied.1);
    member.stop();
}

/// The repair said that it loses nothing, and reverted the values that the member had served.
fn repair_intact_copy(tally: &Tally) {
    let scratch = tempfile::tempdir().unwrap();
    let data_dir = scratch.path().join("data");
    start_on_copy(&data_dir, ("key", "other"));
    let verdict = check(&data_dir);
    let names_loss = |text: &String| text.contains("in which the database differed from the WAL");
    assert!(verdict.remedy.as_ref().unwrap().loss.iter().any(names_loss), "{}", verdict.json);

    let mut advice = verdict.json["remedy"]["text"].as_str().unwrap().lines();
    execute(advice.find(|line| line.contains("etcdutl snapshot restore")).unwrap());
    assert_eq!(must_serve(&ours(), &data_dir.with_extension("restored")).keys["key"].value, "other");
    tally.count("loss of a copied database reported");
}

fn lose_copy(copied: (&'static str, &'static str), loss: &str, tally: &Tally) {
    let scratch = tempfile::tempdir().unwrap();
    let data_dir = scratch.path().join("data");
    start_on_copy(&data_dir, copied);
    std::fs::remove_file(data_dir.join("member").join(DB)).unwrap();
    assert!(matches!(start_with_repair(&data_dir), Start::Exits { code: Some(1), .. }));
    let verdict = check(&data_dir);
    let remedy = verdict.remedy.as_ref().unwrap();
    let names_loss = remedy.loss.iter().any(|text| text.contains(loss));
    assert!(!verdict.starts && !remedy.lossless && names_loss, "{}", verdict.json);

    execute(&format!("etcdutl repair {} --in-place", data_dir.display()));
    assert_eq!(must_serve(&ours(), &data_dir).keys["key"].value, "value");
    tally.count("loss of a copied database reported");
}
