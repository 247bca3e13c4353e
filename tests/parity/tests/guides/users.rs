//! The guide to users, roles and logins, with Go's `etcdctl` and with ours.

use std::path::Path;

use harness::{Output, Owner, go_release, ours, run_with_input};

use super::{Server, Trust};

/// Who runs a command, the command, and what is typed. `-` is no user, `cn:NAME` is a certificate with this
/// common name, which counts with TLS only, and everything else is passed as `--user=`.
type Step = (&'static str, &'static str, &'static str);

/// Before auth is on.
const SET_UP: &[Step] = &[
    ("-", "auth status", ""),
    ("-", "auth enable", ""),
    ("-", "user add root", "rpw\nrpw\n"),
    ("-", "user add root:rpw", ""),
    ("-", "user add bob --interactive=false", "bpw\n"),
    ("-", "user add carol --no-password", ""),
    ("-", "user add dave --new-user-password=dpw", ""),
    ("-", "user add alice:apw", ""),
    ("-", "user add :pw", ""),
    ("-", "user list", ""),
    ("-", "role add engineers", ""),
    ("-", "role add engineers", ""),
    ("-", "role add auditors", ""),
    ("-", "role list", ""),
    ("-", "role grant-permission engineers read /docs/ --prefix=true", ""),
    ("-", "role grant-permission engineers readwrite key1 key5", ""),
    ("-", "role grant-permission engineers write /foo", ""),
    ("-", "role grant-permission auditors read / --from-key", ""),
    ("-", "role grant-permission engineers peek /foo", ""),
    ("-", "role grant-permission nobody read /foo", ""),
    ("-", "role get engineers", ""),
    ("-", "role get auditors", ""),
    ("-", "role get nobody", ""),
    ("-", "user grant-role alice engineers", ""),
    ("-", "user grant-role alice nobody", ""),
    ("-", "user grant-role nobody engineers", ""),
    ("-", "user get alice", ""),
    ("-", "user get alice --detail", ""),
    ("-", "auth enable", ""),
    ("-", "user grant-role root root", ""),
    ("-", "user get root", ""),
    ("-", "auth enable", ""),
];

/// With auth on.
const IN_USE: &[Step] = &[
    ("-", "auth enable", ""),
    ("root:rpw", "auth status", ""),
    ("-", "get /docs/a", ""),
    ("-", "put /docs/a 1", ""),
    ("root:rpw", "put /docs/a 1", ""),
    ("root --password=rpw", "put key3 3", ""),
    ("root", "put /docs/b 2", "rpw\n"),
    ("alice:apw", "get /docs/a", ""),
    ("alice:apw", "get /docs/ --prefix", ""),
    ("alice:apw", "get / --prefix", ""),
    ("alice:apw", "put /docs/a x", ""),
    ("alice:apw", "put key3 x --prev-kv", ""),
    ("alice:apw", "put key5 x", ""),
    ("alice:apw", "put /foo x", ""),
    ("alice:apw", "put /foo x --prev-kv", ""),
    ("alice:apw", "get /foo", ""),
    ("alice:apw", "del key1 key5", ""),
    ("alice:apw", "txn", "value(\"/docs/a\") = \"1\"\n\nput key2 yes\nget key2\n\nput key2 no\n\n"),
    ("alice:apw", "txn", "value(\"/docs/a\") = \"1\"\n\nput other yes\n\n\n"),
    ("alice:wrong", "get /docs/a", ""),
    ("nobody:pw", "get /docs/a", ""),
    ("carol:", "get /docs/a", ""),
    ("alice:", "get /docs/a", ""),
    ("bob:bpw", "get /docs/a", ""),
    ("dave:dpw", "get /docs/a", ""),
    ("alice:apw", "user list", ""),
    ("alice:apw", "user get alice", ""),
    ("alice:apw", "user get root", ""),
    ("alice:apw", "role get engineers", ""),
    ("alice:apw", "role get auditors", ""),
    ("alice:apw", "auth disable", ""),
    ("cn:root", "user list", ""),
    ("cn:alice", "get /docs/a", ""),
    ("cn:alice", "put /docs/a x", ""),
    ("cn:carol", "get /docs/a", ""),
    ("cn:nobody", "get /docs/a", ""),
    ("cn:nobody --user=alice:apw", "get /docs/a", ""),
    ("root:rpw", "user passwd alice", "npw\nnpw\n"),
    ("root:rpw", "user passwd bob", "one\nother\n"),
    ("alice:apw", "get /docs/a", ""),
    ("alice:npw", "get /docs/a", ""),
    ("root:rpw", "user passwd alice --interactive=false", "last\n"),
    ("alice:last", "get /docs/a", ""),
    ("root:rpw", "role revoke-permission engineers /foo", ""),
    ("root:rpw", "role revoke-permission engineers /foo", ""),
    ("root:rpw", "role revoke-permission engineers key1 key5", ""),
    ("alice:last", "put key3 x", ""),
    ("root:rpw", "role revoke-permission engineers /docs/ --prefix", ""),
    ("root:rpw", "role revoke-permission auditors / --from-key", ""),
    ("root:rpw", "role get engineers", ""),
    ("root:rpw", "user revoke-role alice engineers", ""),
    ("root:rpw", "user revoke-role alice engineers", ""),
    ("root:rpw", "role delete engineers", ""),
    ("root:rpw", "role delete engineers", ""),
    ("root:rpw", "role delete root", ""),
    ("root:rpw", "user delete dave", ""),
    ("dave:dpw", "get /docs/a", ""),
    ("root:rpw", "user delete root", ""),
    ("root:rpw", "user revoke-role root root", ""),
    ("root:rpw", "auth disable", ""),
    ("-", "auth status", ""),
    ("-", "get /docs/a", ""),
    ("root:rpw", "get /docs/a", ""),
];

/// What a step printed, apart from the log of the client library.
fn shown(step: &Step, output: &Output) -> String {
    let errors: Vec<&str> =
        output.stderr.lines().filter(|line| !line.starts_with('{') && !line.starts_with("stty")).collect();
    format!("{step:?}\n{}\n{}{}", output.code, output.stdout, errors.join("\n"))
}

fn tour(etcdctl: &Path, server: &Server, trust: Option<&Trust>) -> Vec<String> {
    let mut seen = Vec::new();
    for step in SET_UP.iter().chain(IN_USE) {
        let (who, command, input) = step;
        let mut words = vec![format!("--endpoints={}", server.url)];
        let mut who = *who;
        if let Some(trust) = trust {
            let named = who.strip_prefix("cn:").map(|named| named.split_once(' ').unwrap_or((named, "-")));
            let own = named.map(|(name, _)| trust.ca.sign(name, Owner { name, ..harness::CLIENT }));
            let own = own.as_ref().unwrap_or(&trust.nameless);
            words.extend([format!("--cacert={}", trust.ca.cert()), format!("--cert={}", own.cert)]);
            words.push(format!("--key={}", own.key));
            who = named.map_or(who, |(_, rest)| rest.trim_start_matches("--user="));
        } else if who.starts_with("cn:") {
            continue;
        }
        if who != "-" {
            words.extend(format!("--user={who}").split(' ').map(ToString::to_string));
        }
        let words: Vec<&str> = words.iter().map(String::as_str).chain(command.split(' ')).collect();
        seen.push(shown(step, &run_with_input(etcdctl, &words, input)));
    }
    seen
}

#[test]
fn users_roles_and_logins() {
    let Some(go) = go_release("3.7") else { return };
    let ours = ours();
    let scratch = tempfile::tempdir().expect("scratch is writable");
    let trust = Trust::new(scratch.path());
    let mut differ = Vec::new();
    for (name, trust) in [("clear", None), ("tls", Some(&trust))] {
        let mut expected: Option<Vec<String>> = None;
        for (server, tool) in [(&go, &go), (&ours, &go), (&go, &ours), (&ours, &ours)] {
            let place = format!("{name}: etcdctl {} on etcd {}", tool.label, server.label);
            let dir = scratch.path().join(format!("{name}-{}-{}", tool.label, server.label));
            std::fs::create_dir(&dir).expect("scratch is writable");
            let seen = tour(&tool.etcdctl, &Server::start(server, &dir, trust), trust);
            match &expected {
                None => {
                    println!("{}", seen.join("\n\n"));
                    // The guide itself works.
                    assert!(
                        seen.iter().filter(|seen| seen.contains("\n0\n")).count() > seen.len() / 2,
                        "{seen:#?}"
                    );
                    expected = Some(seen);
                }
                Some(expected) => {
                    for (expected, seen) in
                        expected.iter().zip(&seen).filter(|(expected, seen)| expected != seen)
                    {
                        differ.push(format!("{place}\n--- expected\n{expected}\n--- seen\n{seen}"));
                    }
                }
            }
        }
    }
    assert!(differ.is_empty(), "{} differ\n{}", differ.len(), differ.join("\n\n"));
}
