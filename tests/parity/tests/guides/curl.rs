//! The guide to the JSON gateway, with `curl` as it is printed there, and then with users.

use std::path::Path;

use harness::{Binaries, go_release, ours, run};
use parity::http::plain;

use super::{Server, Trust};

/// Path, body, and more words for `curl`; `TOKEN` stands for the token of the last login.
type Call = (&'static str, &'static str, &'static [&'static str]);

const GUIDE: &[Call] = &[
    ("/v3/kv/put", r#"{"key": "Zm9v", "value": "YmFy"}"#, &[]),
    ("/v3/kv/range", r#"{"key": "Zm9v"}"#, &[]),
    ("/v3/kv/range", r#"{"key": "Zm9v", "range_end": "Zm9w"}"#, &[]),
    ("/v3/watch", r#"{"create_request": {"key":"Zm9v", "start_revision":"1"} }"#, WATCH),
    (
        "/v3/kv/txn",
        r#"{"compare":[{"target":"CREATE","key":"Zm9v","createRevision":"2"}],"success":[{"requestPut":{"key":"Zm9v","value":"YmFy"}}]}"#,
        &[],
    ),
    (
        "/v3/kv/txn",
        r#"{"compare":[{"version":"4","result":"EQUAL","target":"VERSION","key":"Zm9v"}],"success":[{"requestRange":{"key":"Zm9v"}}]}"#,
        &[],
    ),
    ("/v3/auth/user/add", r#"{"name": "root", "password": "pass"}"#, &[]),
    ("/v3/auth/role/add", r#"{"name": "root"}"#, &[]),
    ("/v3/auth/user/grant", r#"{"user": "root", "role": "root"}"#, &[]),
    ("/v3/auth/enable", "{}", &[]),
    ("/v3/auth/authenticate", r#"{"name": "root", "password": "pass"}"#, &[]),
    ("/v3/kv/put", r#"{"key": "Zm9v", "value": "YmFy"}"#, &["-H", "Authorization: TOKEN"]),
    ("/v3/kv/put", r#"{"key": "Zm9v", "value": "YmFy"}"#, &[]),
    ("/v3/kv/put", r#"{"key": "Zm9v", "value": "YmFy"}"#, &["-H", "Authorization: nobody"]),
    ("/v3/kv/put", r#"{"key": "Zm9v", "value": "YmFy"}"#, &["-H", "Authorization: Bearer TOKEN"]),
    ("/v3/kv/put", r#"{"key": "Zm9v", "value": "YmFy"}"#, &["-H", "Grpc-Metadata-Token: TOKEN"]),
    ("/v3/auth/authenticate", r#"{"name": "root", "password": "wrong"}"#, &[]),
    ("/v3/auth/role/add", r#"{"name": "reader"}"#, AS_ROOT),
    (
        "/v3/auth/role/grant",
        r#"{"name": "reader", "perm": {"permType": "READ", "key": "Zm9v", "range_end": "Zm9w"}}"#,
        AS_ROOT,
    ),
    ("/v3/auth/role/get", r#"{"role": "reader"}"#, AS_ROOT),
    ("/v3/auth/user/add", r#"{"name": "alice", "password": "a"}"#, AS_ROOT),
    ("/v3/auth/user/add", r#"{"name": "carol", "options": {"no_password": true}}"#, AS_ROOT),
    ("/v3/auth/user/grant", r#"{"user": "alice", "role": "reader"}"#, AS_ROOT),
    ("/v3/auth/user/get", r#"{"name": "alice"}"#, AS_ROOT),
    ("/v3/auth/user/list", "{}", AS_ROOT),
    ("/v3/auth/role/list", "{}", AS_ROOT),
    ("/v3/auth/status", "{}", AS_ROOT),
    ("/v3/auth/user/changepw", r#"{"name": "alice", "password": "b"}"#, AS_ROOT),
    ("/v3/auth/authenticate", r#"{"name": "alice", "password": "a"}"#, &[]),
    ("/v3/auth/authenticate", r#"{"name": "carol", "password": ""}"#, &[]),
    ("/v3/auth/authenticate", r#"{"name": "alice", "password": "b"}"#, &[]),
    ("/v3/kv/range", r#"{"key": "Zm9v"}"#, AS_ROOT),
    ("/v3/kv/range", r#"{"key": "Zm8="}"#, AS_ROOT),
    ("/v3/kv/put", r#"{"key": "Zm9v"}"#, AS_ROOT),
    ("/v3/kv/txn", r#"{"success":[{"requestPut":{"key":"Zm9v","value":"YmFy"}}]}"#, AS_ROOT),
    ("/v3/auth/user/list", "{}", AS_ROOT),
    ("/v3/watch", r#"{"create_request": {"key":"Zm9v", "start_revision":"6"} }"#, WATCH_WITH_TOKEN),
    ("/v3/watch", r#"{"create_request": {"key":"Zm8="} }"#, WATCH_WITH_TOKEN),
    ("/v3/watch", r#"{"create_request": {"key":"Zm9v"} }"#, WATCH),
    ("/v3/auth/authenticate", r#"{"name": "root", "password": "pass"}"#, &[]),
    ("/v3/auth/user/revoke", r#"{"name": "alice", "role": "reader"}"#, AS_ROOT),
    ("/v3/auth/role/revoke", r#"{"role": "reader", "key": "Zm9v", "range_end": "Zm9w"}"#, AS_ROOT),
    ("/v3/auth/role/delete", r#"{"role": "reader"}"#, AS_ROOT),
    ("/v3/auth/user/delete", r#"{"name": "alice"}"#, AS_ROOT),
    ("/v3/auth/disable", "{}", AS_ROOT),
    ("/v3/kv/range", r#"{"key": "Zm9v"}"#, &[]),
];

/// Sends the token of the last login, which is root's at first.
const AS_ROOT: &[&str] = &["-H", "Authorization: TOKEN"];
/// A watch has no end of its own.
const WATCH: &[&str] = &["-N", "--max-time", "SECONDS"];
const WATCH_WITH_TOKEN: &[&str] = &["-N", "--max-time", "SECONDS", "-H", "Authorization: TOKEN"];

/// Makes all calls. Watches are cut off after so many seconds.
fn tour(server: &Server, trust: Option<&Trust>, seconds: &str) -> Vec<String> {
    let (mut seen, mut token) = (Vec::new(), "TOKEN".to_owned());
    for (path, body, more) in GUIDE {
        let url = format!("{}{path}", server.url);
        let mut words = vec!["-s", "-L", &url, "-X", "POST", "-d", body, "-w", "\n%{http_code}"];
        let ca = trust.map(|trust| trust.ca.cert());
        if let (Some(ca), Some(trust)) = (&ca, trust) {
            words.extend(["--cacert", ca, "--cert", &trust.nameless.cert, "--key", &trust.nameless.key]);
        }
        let more: Vec<String> =
            more.iter().map(|word| word.replace("TOKEN", &token).replace("SECONDS", seconds)).collect();
        words.extend(more.iter().map(String::as_str));
        let output = run(Path::new("curl"), &words);
        let mut answer = plain(&output.stdout);
        if let Some((_, rest)) = answer.split_once("\"token\":\"") {
            token = rest.split('"').next().unwrap_or_default().to_owned();
            answer = answer.replace(&token, "TOKEN");
        }
        seen.push(format!("{path} {body} {more:?}\n{} {answer}", output.code).replace(&token, "TOKEN"));
    }
    seen
}

/// What differs between Go's answers and ours.
fn differences(
    go: &Binaries,
    scratch: &Path,
    name: &str,
    trust: Option<&Trust>,
    seconds: &str,
) -> Vec<String> {
    let [expected, seen] = [go, &ours()].map(|server| {
        let dir = scratch.join(format!("{name}-{}-{seconds}", server.label));
        std::fs::create_dir(&dir).expect("scratch is writable");
        tour(&Server::start(server, &dir, trust), trust, seconds)
    });
    assert!(expected.iter().filter(|seen| seen.ends_with("\n200")).count() > 20, "{expected:#?}");
    let pairs = expected.iter().zip(&seen).filter(|(expected, seen)| expected != seen);
    pairs.map(|(expected, seen)| format!("{name}\n--- Go\n{expected}\n--- ours\n{seen}")).collect()
}

#[test]
fn the_json_gateway() {
    let Some(go) = go_release("3.7") else { return };
    let scratch = tempfile::tempdir().expect("scratch is writable");
    let trust = Trust::new(scratch.path());
    let mut differ = Vec::new();
    for (name, trust) in [("clear", None), ("tls", Some(&trust))] {
        let mut found = differences(&go, scratch.path(), name, trust, "1");
        if !found.is_empty() {
            // On a busy machine events may come after a watch was cut off.
            println!("once more, after:\n{}", found.join("\n\n"));
            found = differences(&go, scratch.path(), name, trust, "5");
        }
        differ.extend(found);
    }
    assert!(differ.is_empty(), "{} differ\n{}", differ.len(), differ.join("\n\n"));
}
