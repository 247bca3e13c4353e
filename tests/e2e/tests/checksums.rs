//! Checksums and the scrubber in a real member: corruption is never served, and nothing else is reported as such.

use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use harness::{Member, Options, Output, PATIENCE, go_release, ours, run};

const REBUILT: &str = "rebuilt database checksums";
const FOUND: &str = "\"found corruption\"";
const UNTRUSTED: &str = "\nmainstay_checksums_untrusted 1\n";

fn options(flags: &[&str]) -> Options {
    // These tests are about detection, so the member must not replace its database.
    let environment = vec![("ETCD_AUTO_REPAIR".to_owned(), "false".to_owned())];
    Options { flags: flags.iter().map(ToString::to_string).collect(), environment }
}

fn ctl(member: &Member, arguments: &[&str]) -> Output {
    run(&ours().etcdctl, &[&["--endpoints", &member.endpoint()], arguments].concat())
}

/// Long enough for a leaf of its own.
fn value(key: &str) -> String {
    format!("<value of {key}>{}", "x".repeat(20_000))
}

fn put(member: &Member, keys: &[&str]) {
    keys.iter().for_each(|key| drop(ctl(member, &["put", key, &value(key)]).ok()));
}

fn assert_serves(member: &Member, keys: &[&str]) {
    for key in keys {
        assert!(ctl(member, &["get", key, "--print-value-only"]).ok().trim() == value(key), "{key}");
    }
}

/// Changes one bit in each copy of the key's value.
fn flip(path: &Path, key: &str) {
    let (bytes, marker) = (std::fs::read(path).unwrap(), format!("<value of {key}>"));
    let file = std::fs::File::options().write(true).open(path).unwrap();
    let start = &bytes[..bytes.len().min(1 << 20)];
    let places: Vec<usize> =
        (0..start.len()).filter(|at| start[*at..].starts_with(marker.as_bytes())).collect();
    assert!(!places.is_empty(), "{key} is not in {}", path.display());
    places.iter().for_each(|at| file.write_all_at(b"y", *at as u64 + 100).unwrap());
}

fn database(member: &Member) -> PathBuf {
    member.data_dir().join("member/snap/db")
}

fn metrics(member: &Member) -> String {
    member.http("/metrics").expect("a page").1
}

fn until(member: &Member, what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !condition() {
        assert!(Instant::now() < deadline, "timed out waiting for {what}:\n{}", member.log());
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Waits for a pass of the scrubber that has begun after this call.
fn wait_for_pass(member: &Member) {
    let last_pass = || {
        let page = metrics(member);
        page.lines().find(|line| line.starts_with("mainstay_scrub_last_pass")).map(str::to_owned)
    };
    for _ in 0..2 {
        let before = last_pass();
        until(member, "a pass of the scrubber", || last_pass() != before);
    }
}

#[test]
fn a_flipped_bit_stops_the_start_and_the_offline_tools_agree() {
    let scratch = tempfile::tempdir().unwrap();
    let mut member = Member::start(&ours(), &scratch.path().join("m"), options(&[]));
    put(&member, &["a", "b", "c"]);
    member.stop();
    let (etcdutl, dir) = (ours().etcdutl.unwrap(), member.data_dir().display().to_string());
    run(&etcdutl, &["defrag", "--data-dir", &dir]).ok();
    flip(&database(&member), "b");

    member.launch();
    assert_eq!(member.wait(PATIENCE), Some(1));
    let log = member.log();
    let last_line = log.lines().last().unwrap();
    assert!(
        last_line.contains("does not match its checksum") && last_line.contains("`etcdutl check"),
        "{log}"
    );
    assert!(!log.contains(REBUILT), "{log}");
    let copy = scratch.path().join("copy").display().to_string();
    for output in [
        run(&etcdutl, &["check", &dir]),
        run(&etcdutl, &["defrag", "--data-dir", &dir]),
        run(&etcdutl, &["migrate", "--data-dir", &dir, "--target-version", "3.6", "--force"]),
        run(&ours().etcdctl, &["backup", "--data-dir", &dir, "--backup-dir", &copy]),
    ] {
        let text = format!("{}{}", output.stdout, output.stderr);
        assert!(output.code != 0 && text.contains("does not match its checksum"), "{output:?}");
    }

    run(&etcdutl, &["repair", &dir, "--in-place", "--yes"]).ok();
    member.start_again();
    assert_serves(&member, &["a", "b", "c"]);
}

#[test]
fn corruption_in_a_running_member_is_neither_served_nor_saved() {
    let scratch = tempfile::tempdir().unwrap();
    let mut member = Member::start(&ours(), &scratch.path().join("m"), options(&[]));
    put(&member, &["a", "b", "c", "d"]);
    member.stop();
    member.start_again();
    flip(&database(&member), "b");
    let backup = scratch.path().join("backup.db");
    for output in [
        ctl(&member, &["snapshot", "save", backup.to_str().unwrap()]),
        ctl(&member, &["get", "b"]),
        ctl(&member, &["get", "a", "z"]),
    ] {
        assert!(output.code != 0 && output.stderr.contains("does not match its checksum"), "{output:?}");
        assert!(!output.stdout.contains("<value of"), "{output:?}");
    }
    assert!(!backup.exists());
    assert_serves(&member, &["a", "d"]);
    until(&member, "the log message", || member.log().contains(FOUND));
}

#[test]
fn the_scrubber_reports_each_corrupt_file_once() {
    let scratch = tempfile::tempdir().unwrap();
    let mut member = Member::start(&ours(), &scratch.path().join("m"), options(&["--scrub-interval=100ms"]));
    put(&member, &["a", "b", "c", "d"]);
    member.stop();
    member.start_again();
    flip(&database(&member), "b");
    flip(&member.data_dir().join("member/wal/0000000000000000-0000000000000000.wal"), "c");
    wait_for_pass(&member);
    wait_for_pass(&member);
    let page = metrics(&member);
    for file in ["database", "wal"] {
        assert!(
            page.contains(&format!("\nmainstay_corrupt_files_total{{file=\"{file}\"}} 1\n")),
            "{}",
            member.log()
        );
    }
    assert_eq!(member.log().matches(FOUND).count(), 2, "{}", member.log());
    assert!(ctl(&member, &["get", "b"]).stderr.contains("does not match its checksum"));
}

#[test]
fn a_swap_to_upstream_and_back_rebuilds_the_checksums() {
    let Some(upstream) = go_release("3.7") else { return };
    let scratch = tempfile::tempdir().unwrap();
    let own = || options(&["--scrub-interval=100ms"]);
    let mut member = Member::start(&ours(), &scratch.path().join("m"), own());
    put(&member, &["a", "b"]);
    assert!(!metrics(&member).contains(UNTRUSTED) && !member.log().contains(REBUILT));
    member.stop();
    // Upstream's defragmentation writes a new file, and begins its transaction ids anew.
    for (key, defragments) in [("c", false), ("d", true)] {
        member.swap(&upstream, Options::default());
        member.start_again();
        put(&member, &[key]);
        if defragments {
            ctl(&member, &["defrag"]).ok();
        }
        member.stop();
        let before = member.log().matches(REBUILT).count();
        member.swap(&ours(), own());
        member.start_again();
        assert_serves(&member, &["a", "b", key]);
        assert_eq!(member.log().matches(REBUILT).count(), before + 1, "{}", member.log());
        wait_for_pass(&member);
        member.stop();
    }
    assert!(!member.log().contains("found corruption"), "{}", member.log());
    flip(&database(&member), "c");
    member.launch();
    assert_eq!(member.wait(PATIENCE), Some(1), "the rebuilt checksums cover what upstream wrote");
}

#[test]
fn checksums_can_be_turned_off_and_on_again() {
    let scratch = tempfile::tempdir().unwrap();
    let off = || options(&["--database-checksums=false"]);
    let mut member = Member::start(&ours(), &scratch.path().join("m"), off());
    for (key, next) in [("a", options(&[])), ("b", off()), ("c", options(&[]))] {
        put(&member, &[key]);
        assert_eq!(member.data_dir().join("member/mainstay/checksums.0").exists(), key != "a");
        member.stop();
        member.swap(&ours(), next);
        member.start_again();
    }
    assert_serves(&member, &["a", "b", "c"]);
    assert_eq!(member.log().matches(REBUILT).count(), 2, "{}", member.log());
}
