//! A cluster that is created with `MAINSTAY_INITIAL_ROOT_PASSWORD`, as the Helm chart does.

use std::time::{Duration, Instant};

use harness::{Member, Options, Output, PATIENCE, go_release, ours, run};

const AUTOPILOT: [&str; 4] =
    ["--autopilot", "--autopilot-allow-insecure", "--autopilot-promote-after=500ms", "--bcrypt-cost=4"];

fn options(password: &str, flags: &[&str]) -> Options {
    Options {
        flags: flags.iter().map(ToString::to_string).collect(),
        environment: vec![("MAINSTAY_INITIAL_ROOT_PASSWORD".to_owned(), password.to_owned())],
    }
}

/// Repeats a command until its output satisfies the condition.
fn repeat(member: &Member, arguments: &[&str], condition: impl Fn(&Output) -> bool) {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let output = run(&ours().etcdctl, &[&["--endpoints", &member.endpoint()], arguments].concat());
        if condition(&output) {
            return;
        }
        assert!(Instant::now() < deadline, "{output:?}\n{}", member.log());
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Requires that the member's first response rejects an anonymous client, and that root can write.
fn assert_requires_login(member: &Member) {
    repeat(member, &["get", "key", "--consistency=s"], |output| {
        assert_ne!(output.code, 0, "an anonymous request was served");
        output.stderr.contains("user name is empty")
    });
    repeat(member, &["put", "key", "value", "--user=root:secret"], |output| output.code == 0);
}

#[test]
fn the_first_password_holds_after_a_restart_and_on_a_member_that_joins() {
    let dir = tempfile::tempdir().expect("scratch is writable");
    let mut first = Member::spawn(&ours(), &dir.path().join("first"), options("secret", &AUTOPILOT));
    assert_requires_login(&first);
    assert!(!first.log().contains("secret"), "{}", first.log());

    first.kill();
    first.swap(&ours(), options("other", &AUTOPILOT));
    first.launch();
    assert_requires_login(&first);

    let join = format!("--join={}", first.peer_url());
    let flags = [&AUTOPILOT[..], &["--name=second", "--initial-cluster-state=existing", &join]].concat();
    assert_requires_login(&Member::spawn(&ours(), &dir.path().join("second"), options("other", &flags)));
}

#[test]
fn upstream_etcd_gets_the_root_user_from_the_wal() {
    let Some(upstream) = go_release("3.7") else { return };
    let dir = tempfile::tempdir().expect("scratch is writable");
    let mut member = Member::start(&ours(), &dir.path().join("first"), options("secret", &AUTOPILOT));
    member.stop();
    std::fs::remove_file(member.data_dir().join("member/snap/db")).expect("it exists");
    member.swap(&upstream, Options::default());
    member.launch();
    assert_requires_login(&member);
}

#[test]
fn a_password_that_cannot_be_applied_creates_no_cluster() {
    for (options, expected) in [
        (options("", &AUTOPILOT), "non-empty"),
        (options("secret\n", &AUTOPILOT), "line break"),
        (options(&"a".repeat(73), &AUTOPILOT), "72 bytes"),
        (options("secret", &[]), "requires --autopilot"),
    ] {
        let dir = tempfile::tempdir().expect("scratch is writable");
        let mut member = Member::spawn(&ours(), &dir.path().join("member"), options);
        assert_eq!(member.wait(PATIENCE), Some(1));
        assert!(member.log().contains(expected), "{}", member.log());
        assert!(!member.data_dir().join("member/wal").exists());
    }
}
