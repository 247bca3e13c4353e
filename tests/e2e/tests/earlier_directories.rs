//! Data directories that earlier versions of Mainstay have written open unchanged.
//!
//! Each archive in `tests/data/earlier` is named after the commit that wrote it. The member was killed after writes, a
//! compaction, a defragmentation and enabling authentication. The text file holds its last responses to `etcdctl`.

use std::path::Path;

use harness::{Member, Options, ours, run};

/// Removes what changes with a restart or with the ports.
fn stable(output: &str, endpoint: &str) -> String {
    let lines = output.lines().filter(|line| !line.starts_with("\"RaftTerm"));
    let lines = lines.map(|line| line.split(", http").next().unwrap().replace(&format!("{endpoint}, "), ""));
    lines.map(|line| line + "\n").collect()
}

fn archived_repairs(data_dir: &Path) -> usize {
    let archive = data_dir.join("member/mainstay/corrupt");
    if archive.exists() { std::fs::read_dir(archive).unwrap().count() } else { 0 }
}

/// Returns the member's log.
fn assert_opens(commit: &str) -> String {
    let stored = Path::new(env!("CARGO_MANIFEST_DIR")).join("../data/earlier");
    let scratch = tempfile::tempdir().unwrap();
    let data_dir = scratch.path().join("data");
    std::fs::create_dir(&data_dir).unwrap();
    let archive = stored.join(format!("{commit}.tar.zst"));
    run(Path::new("tar"), &["--zstd", "-xf", archive.to_str().unwrap(), "-C", data_dir.to_str().unwrap()])
        .ok();
    let expected = std::fs::read_to_string(stored.join(format!("{commit}.txt"))).unwrap();

    let repairs = archived_repairs(&data_dir);
    let mut member = Member::place(&ours(), &data_dir, Options::default());
    // The first start computes missing checksums, and the second one verifies them.
    for _ in 0..2 {
        member.start_again();
        let endpoint = member.endpoint();
        let transcript = expected.lines().filter_map(|line| line.strip_prefix("$ ")).map(|command| {
            let words: Vec<&str> = command.split(' ').chain(["--endpoints", &endpoint]).collect();
            format!("$ {command}\n{}", stable(&run(&ours().etcdctl, &words).ok(), &endpoint))
        });
        assert_eq!(transcript.collect::<String>(), expected);
        assert_eq!(member.stop(), Some(0));
    }
    assert_eq!(archived_repairs(&data_dir), repairs, "{}", member.log());
    member.log()
}

#[test]
fn a_directory_of_794642a_opens() {
    assert_opens("794642a");
}

#[test]
fn a_directory_of_fe8ace5_opens() {
    assert_opens("fe8ace5");
}

/// Its `member/mainstay` holds checksums, the flight recorder, the files of a repair, the record of an active quota alarm
/// and a key index checkpoint. That needs 256 MiB of values, which are zeros in a sparse file.
#[test]
fn a_directory_of_3067819e_opens_with_its_derived_files() {
    let log = assert_opens("3067819e");
    let (first_start, _) = log.split_once("closed etcd server").unwrap();
    for message in ["restored the key index from its checkpoint", "cleared this member's NOSPACE alarm"] {
        assert!(first_start.contains(message), "{message}: {log}");
    }
    for message in ["rebuilt database checksums", "found corruption", "flight recorder"] {
        assert!(!log.contains(message), "{message}: {log}");
    }
}
