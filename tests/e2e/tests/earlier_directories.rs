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

fn assert_opens(commit: &str) {
    let stored = Path::new(env!("CARGO_MANIFEST_DIR")).join("../data/earlier");
    let scratch = tempfile::tempdir().unwrap();
    let data_dir = scratch.path().join("data");
    std::fs::create_dir(&data_dir).unwrap();
    let archive = stored.join(format!("{commit}.tar.zst"));
    run(Path::new("tar"), &["--zstd", "-xf", archive.to_str().unwrap(), "-C", data_dir.to_str().unwrap()])
        .ok();
    let expected = std::fs::read_to_string(stored.join(format!("{commit}.txt"))).unwrap();

    let mut member = Member::place(&ours(), &data_dir, Options::default());
    // The first start computes the checksums, and the second one verifies them.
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
    assert!(!data_dir.join("member/mainstay/corrupt").exists(), "{}", member.log());
}

#[test]
fn a_directory_of_794642a_opens() {
    assert_opens("794642a");
}

#[test]
fn a_directory_of_fe8ace5_opens() {
    assert_opens("fe8ace5");
}
