//! When `etcdctl` cannot connect, one line names the cause, and upstream's `Error:` line follows it.

use harness::{
    Authority, CLIENT, CONNECTION_CAUSE, Files, LOOPBACK, Member, Options, Owner, PATIENCE, Process,
    free_port, ours, run,
};

/// Runs `etcdctl` with flags that contain no spaces, and requires exactly one line with this cause.
fn assert_cause(flags: &str, cause: &str) {
    let line = format!("{flags} --command-timeout=200ms get k");
    let output = run(&ours().etcdctl, &line.split(' ').collect::<Vec<_>>());
    let plain: Vec<&str> = output.stderr.lines().filter(|line| !line.starts_with('{')).collect();
    let [first, "Error: context deadline exceeded"] = plain[..] else { panic!("{flags}: {output:?}") };
    assert!(first.starts_with(CONNECTION_CAUSE) && first.contains(cause), "{flags}: {first}");
    assert!(output.stderr.ends_with("Error: context deadline exceeded\n"), "{output:?}");
    assert_eq!((output.code, output.stdout.as_str()), (1, ""));
}

#[test]
fn each_cause_is_named() {
    let dir = tempfile::tempdir().unwrap();
    let (ca, other_ca) = (Authority::new(dir.path(), "ca"), Authority::new(dir.path(), "other"));
    let server = ca.sign("server", Owner { hosts: &["127.0.0.1"], ..LOOPBACK });
    let tls_port = free_port();
    let mut member = Member::place(&ours(), &dir.path().join("data"), Options::default());
    member.set_flags(vec![
        format!("--listen-client-urls={},https://127.0.0.1:{tls_port}", member.client_url()),
        format!("--cert-file={}", server.cert),
        format!("--key-file={}", server.key),
        format!("--trusted-ca-file={}", ca.cert()),
    ]);
    member.start_again();

    let tls = format!("--endpoints=https://127.0.0.1:{tls_port} --cacert={}", ca.cert());
    let with = |files: Files| format!("{tls} --cert={} --key={}", files.cert, files.key);
    assert_cause(&format!("--endpoints=127.0.0.1:{}", free_port()), "nothing listens");
    assert_cause(&format!("--endpoints=https://{}", member.endpoint()), "does not use TLS");
    assert_cause(&format!("--endpoints=http://127.0.0.1:{tls_port}"), "requires TLS");
    assert_cause(&tls.replace(&ca.cert(), &other_ca.cert()), "unknown authority");
    assert_cause(&tls.replace("127.0.0.1", "localhost"), "a name from the server's certificate");
    assert_cause(&tls, "requires a client certificate");
    assert_cause(&with(ca.sign("old", Owner { expired: true, ..CLIENT })), "client certificate has expired");
    assert_cause(&with(other_ca.sign("foreign", CLIENT)), "rejects the client certificate");
    ca.sign("server", Owner { expired: true, ..LOOPBACK });
    assert_cause(&with(ca.sign("client", CLIENT)), "Renew the server's certificate");
}

#[test]
fn an_endpoint_that_was_not_needed_is_not_blamed() {
    let dir = tempfile::tempdir().unwrap();
    let member = Member::start(&ours(), &dir.path().join("data"), Options::default());
    let endpoints = format!("--endpoints=127.0.0.1:{},{}", free_port(), member.endpoint());
    for (revision, code) in [("--rev=1", 0), ("--rev=99", 1)] {
        let output = run(&ours().etcdctl, &[&endpoints, "get", "k", revision]);
        assert!(output.code == code && !output.stderr.contains(CONNECTION_CAUSE), "{output:?}");
    }
}

#[test]
fn a_command_without_a_deadline_names_the_cause_and_keeps_retrying() {
    let dir = tempfile::tempdir().unwrap();
    let mut member = Member::place(&ours(), &dir.path().join("data"), Options::default());
    let endpoints = format!("--endpoints={}", member.endpoint());
    let arguments = [&endpoints, "watch", "k", "--rev=1"].map(str::to_owned);
    let mut watch = Process::start(&ours().etcdctl, &arguments, &dir.path().join("watch.log"));
    watch.wait_for("nothing listens", PATIENCE);
    member.start_again();
    run(&ours().etcdctl, &[&endpoints, "put", "k", "arrived"]).ok();
    watch.wait_for("arrived", PATIENCE);
    assert_eq!(watch.log().matches(CONNECTION_CAUSE).count(), 1);
}
