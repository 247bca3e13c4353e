//! When `etcdctl` cannot connect, one line names the cause, and upstream's `Error:` line follows it.

use harness::{
    Authority, CLIENT, CONNECTION_CAUSE, Files, LOOPBACK, Member, Options, Output, Owner, PATIENCE, Process,
    free_port, ours, run,
};

const ADVICE: &str = "For advice, run `etcdctl doctor` with that endpoint and the same TLS settings.";

/// Runs `etcdctl` with arguments that contain no spaces.
fn etcdctl(line: &str) -> Output {
    run(&ours().etcdctl, &line.split(' ').collect::<Vec<_>>())
}

/// Requires exactly one line with this cause, and no other advice than `doctor`.
fn assert_cause(flags: &str, cause: &str) {
    let output = etcdctl(&format!("{flags} --command-timeout=200ms get k"));
    let plain: Vec<&str> = output.stderr.lines().filter(|line| !line.starts_with('{')).collect();
    let [first, "Error: context deadline exceeded"] = plain[..] else { panic!("{flags}: {output:?}") };
    assert!(first.starts_with(CONNECTION_CAUSE) && first.contains(cause), "{flags}: {first}");
    assert!(first.ends_with(ADVICE) && !first.contains("--"), "{flags}: {first}");
    assert!(output.stderr.ends_with("Error: context deadline exceeded\n"), "{output:?}");
    assert_eq!((output.code, output.stdout.as_str()), (1, ""));
}

/// Also follows the advice: `doctor` must fail, and print these words.
fn assert_cause_and_advice(flags: &str, cause: &str, advice: &str) {
    assert_cause(flags, cause);
    let output = etcdctl(&format!("{flags} doctor"));
    let text = output.stdout.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(output.code != 0 && text.contains(advice), "{flags}: {output:?}");
}

#[test]
fn each_cause_is_named_and_doctor_has_advice_for_it() {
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

    let (unused, plaintext) = (format!("127.0.0.1:{}", free_port()), member.endpoint());
    let tls = format!("--endpoints=https://127.0.0.1:{tls_port} --cacert={}", ca.cert());
    let with = |files: Files| format!("{tls} --cert={} --key={}", files.cert, files.key);
    for (flags, cause, advice) in [
        (format!("--endpoints={unused}"), "nothing listens", "--endpoints"),
        (format!("--endpoints=https://{plaintext}"), "does not use TLS", "http://"),
        (format!("--endpoints=http://127.0.0.1:{tls_port}"), "requires TLS", "https://"),
        (tls.replace(&ca.cert(), &other_ca.cert()), "unknown authority", "--cacert"),
        (tls.replace("127.0.0.1", "localhost"), "localhost)", "host name"),
        (tls.clone(), "requires a client certificate", "--cert and --key"),
        (
            with(ca.sign("old", Owner { expired: true, ..CLIENT })),
            "client certificate has expired",
            "renewed",
        ),
        (with(other_ca.sign("foreign", CLIENT)), "rejects the client certificate", "--trusted-ca-file"),
    ] {
        assert_cause_and_advice(&flags, cause, advice);
    }
    let valid = with(ca.sign("client", CLIENT));
    etcdctl(&format!("{valid} get k")).ok();

    assert_cause(
        &valid.replace("=https://", &format!("=http://{unused},https://")),
        "requires TLS. The first",
    );
    assert_cause(&format!("--endpoints=https://{unused},http://{plaintext}"), "does not use TLS. The first");

    let expired_ca = Authority::expired(dir.path(), "expired");
    expired_ca.sign("server", LOOPBACK);
    assert_cause(&valid.replace(&ca.cert(), &expired_ca.cert()), "cannot be verified");
    ca.sign("server", Owner { server: false, ..LOOPBACK });
    assert_cause(&valid, "incompatible key usage");
    ca.sign("server", Owner { expired: true, ..LOOPBACK });
    assert_cause_and_advice(&valid, "has expired", "renewed certificate");
}

/// The cause was missing unless the last endpoint failed, and always for addresses from the member list.
#[test]
fn commands_that_visit_each_endpoint_name_the_cause() {
    let dir = tempfile::tempdir().unwrap();
    let unused = format!("http://127.0.0.1:{}", free_port());
    let mut member = Member::place(&ours(), &dir.path().join("data"), Options::default());
    member.set_flags(vec![format!("--advertise-client-urls={unused}")]);
    member.start_again();
    let running = member.client_url();
    for line in [
        format!("endpoint status --endpoints={unused},{running}"),
        format!("endpoint hashkv --endpoints={running},{unused}"),
        format!("endpoint status --endpoints={running} --cluster"),
        format!("defrag --endpoints={running} --cluster"),
        format!("move-leader 1 --endpoints={unused},{running}"),
    ] {
        let output = etcdctl(&format!("{line} --command-timeout=1s"));
        let expected = format!("{CONNECTION_CAUSE}{unused}: nothing listens there. {ADVICE}");
        assert!(output.stderr.lines().any(|line| line == expected), "{line}: {output:?}");
    }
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
