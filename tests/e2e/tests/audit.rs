//! `--audit-log-path`: what is recorded, what never is, and what happens when its disk fails.

use std::fs;
use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use api::etcdserverpb as pb;
use api::v3electionpb::CampaignRequest;
use api::v3lockpb::LockRequest;
use e2e::rpc::{Link, runtime};
use e2e::small_disk::{FileSystem, Small};
use harness::{Cluster, Member, Options, ours, run};
use pb::request_op::Request;
use serde_json::{Value, json};
use usage::Key;

use crate::limits::{delete, enable_auth, get, metric, post, put, report, txn, until};

const PUT: &str = "/etcdserverpb.KV/Put";
const RANGE: &str = "/etcdserverpb.KV/Range";
const DROPPED: &str = "mainstay_audit_dropped_total";

fn start(dir: &Path, log: &Path, flags: &[&str]) -> Member {
    let mut flags: Vec<String> = flags.iter().map(ToString::to_string).collect();
    flags.extend([format!("--audit-log-path={}", log.display()), "--bcrypt-cost=4".into()]);
    Member::start(&ours(), &dir.join("data"), Options { flags, ..Options::default() })
}

fn parse(text: &str) -> Vec<Value> {
    assert!(text.is_empty() || text.ends_with('\n'));
    text.lines().map(|line| serde_json::from_str(line).expect(line)).collect()
}

fn records(log: &Path) -> Vec<Value> {
    parse(&fs::read_to_string(log).unwrap())
}

/// Requires exactly one record for each of the expected sets of fields.
#[track_caller]
fn assert_logged(records: &[Value], expected: &[Value]) {
    for fields in expected {
        let matches =
            |record: &&Value| fields.as_object().unwrap().iter().all(|(name, value)| record[name] == *value);
        assert_eq!(records.iter().filter(matches).count(), 1, "{fields} in {records:#?}");
    }
}

fn sum_of_gaps(records: &[Value]) -> u64 {
    records.iter().filter_map(|record| record["dropped"].as_u64()).sum()
}

#[test]
fn writes_and_administration_are_recorded_without_secrets() {
    let dir = tempfile::tempdir().unwrap();
    let log = dir.path().join("audit/audit.log");
    let mut member = start(dir.path(), &log, &[]);
    assert!(
        post(&member, "/v3/kv/put", r#"{"key": "Zw==", "value": "c2VjcmV0"}"#).starts_with("HTTP/1.1 200")
    );
    enable_auth(&member);
    let (token, lease) = runtime().block_on(async {
        let link = Link::new(&member.client_url());
        let (alice, root) =
            (link.as_user("alice", "alice-secret").await, link.as_user("root", "root-secret").await);
        let secret = |key| pb::PutRequest { value: "secret".into(), prev_kv: true, ..put(key, 0) };
        alice.call(secret("a/1")).await.unwrap();
        root.call(txn(vec![Request::RequestPut(secret("t"))], vec![])).await.unwrap();
        alice.call(get("a/1")).await.unwrap();
        alice.call(pb::DeleteRangeRequest { range_end: "a0".into(), ..delete("a/") }).await.unwrap();
        alice.call(pb::PutRequest { lease: 0xbad, ..secret("a/2") }).await.unwrap_err();
        let lease = alice.call(pb::LeaseGrantRequest { ttl: 60, id: 0 }).await.unwrap().id;
        alice.renew(lease).await.unwrap();
        alice.call(CampaignRequest { name: "a/e".into(), lease, value: "secret".into() }).await.unwrap();
        root.call(pb::CompactionRequest { revision: 3, physical: true }).await.unwrap();
        root.call(pb::DefragmentRequest {}).await.unwrap();
        let login = pb::AuthenticateRequest { name: "root".into(), password: "root-secret".into() };
        let token = link.call(login).await.unwrap().token;
        let password = "new-secret".into();
        let change =
            pb::AuthUserChangePasswordRequest { name: "root".into(), password, ..Default::default() };
        root.call(change).await.unwrap();
        (token, format!("{lease:016x}"))
    });
    member.stop();
    let text = fs::read_to_string(&log).unwrap();
    assert!(
        ["secret", "c2VjcmV0", &token, RANGE, "KeepAlive"].iter().all(|word| !text.contains(word)),
        "{text}"
    );
    assert_eq!(fs::metadata(&log).unwrap().permissions().mode() & 0o777, 0o600);
    let ops = json!([{"op": "put", "branch": "success", "key": "t"}]);
    let expected = [
        json!({"method": PUT, "user": "", "address": "127.0.0.1", "key": "g", "outcome": "ok", "revision": 2}),
        json!({"method": PUT, "user": "alice", "address": "127.0.0.1", "key": "a/1", "revision": 3}),
        json!({"method": "/etcdserverpb.KV/Txn"}),
        json!({"user": "root", "ops": ops, "succeeded": true, "revision": 4}),
        json!({"user": "alice", "key": "a/", "range_end": "a0", "deleted": 1, "revision": 5}),
        json!({"key": "a/2", "lease": "0000000000000bad", "outcome": "failed", "code": "NotFound", "revision": null}),
        json!({"method": "/etcdserverpb.Lease/LeaseGrant", "lease": lease, "ttl": 60}),
        json!({"method": "/v3electionpb.Election/Campaign", "user": "alice", "name": "a/e", "revision": 6}),
        json!({"method": "/etcdserverpb.KV/Compact", "at_revision": 3, "outcome": "ok"}),
        json!({"method": "/etcdserverpb.Maintenance/Defragment", "user": "root", "outcome": "ok"}),
        json!({"role": "writer", "permission": "readwrite", "key": "a/", "range_end": "a0"}),
        json!({"method": "/etcdserverpb.Auth/UserGrantRole", "target_user": "alice", "role": "writer"}),
        json!({"method": "/etcdserverpb.Auth/UserChangePassword", "user": "root", "target_user": "root"}),
    ];
    assert_logged(&parse(&text), &expected);
}

#[test]
fn denied_requests_are_recorded() {
    let dir = tempfile::tempdir().unwrap();
    let (log, limits) = (dir.path().join("audit.log"), dir.path().join("limits.yaml"));
    fs::write(&limits, "prefixes: [{name: closed, prefix: a/, max-keys: 0}]").unwrap();
    let mut member = start(dir.path(), &log, &[&format!("--limits-file={}", limits.display())]);
    enable_auth(&member);
    runtime().block_on(async {
        let link = Link::new(&member.client_url());
        link.call(pb::AuthenticateRequest { name: "alice".into(), password: "secret".into() })
            .await
            .unwrap_err();
        let (alice, root) =
            (link.as_user("alice", "alice-secret").await, link.as_user("root", "root-secret").await);
        alice.call(put("b", 1)).await.unwrap_err();
        alice.call(get("b")).await.unwrap_err();
        alice.call(put("a/1", 1)).await.unwrap_err();
        alice.call(LockRequest { name: "b".into(), lease: 0 }).await.unwrap_err();
        let (_requests, mut watch) = alice.watch_all(0).await.unwrap();
        assert!(watch.message().await.unwrap().unwrap().canceled);
        root.call(pb::LeaseGrantRequest { ttl: 60, id: 7 }).await.unwrap();
        root.call(pb::PutRequest { lease: 7, ..put("c", 1) }).await.unwrap();
        alice.renew(7).await.unwrap_err();
        root.call(pb::AuthUserDeleteRequest { name: "alice".into() }).await.unwrap();
        alice.call(get("a/late")).await.unwrap_err();
    });
    post(&member, "/v3/kv/range", r#"{"key": "Zw=="}"#);
    for path in [usage::report::PATH, usage::history::PATH] {
        assert_ne!(member.http(path).unwrap().0, 200);
    }
    member.stop();
    let denied = |method: &str, user: &str, key: Option<&str>| json!({"method": method, "user": user, "key": key, "outcome": "denied", "address": "127.0.0.1"});
    let expected = [
        json!({"method": "/etcdserverpb.Auth/Authenticate", "target_user": "alice", "outcome": "denied"}),
        json!({"method": PUT, "user": "alice", "key": "a/1", "outcome": "limited"}),
        denied(PUT, "alice", Some("b")),
        denied(RANGE, "alice", Some("b")),
        denied(RANGE, "", Some("g")),
        denied(RANGE, "", Some("a/late")),
        denied("/v3lockpb.Lock/Lock", "alice", None),
        denied("/etcdserverpb.Watch/Watch", "alice", Some("\\x00")),
        denied("/etcdserverpb.Lease/LeaseKeepAlive", "alice", None),
        denied(usage::report::PATH, "", None),
        denied(usage::history::PATH, "", None),
    ];
    assert_logged(&records(&log), &expected);
    assert!(!fs::read_to_string(&log).unwrap().contains("secret"));
}

#[test]
fn reads_and_unusual_keys_are_shown_as_what_they_are() {
    let dir = tempfile::tempdir().unwrap();
    let log = dir.path().join("audit.log");
    let mut member = start(dir.path(), &log, &["--audit-log-reads"]);
    let keys = [
        b"<script>alert(\"x\")</script>".to_vec(),
        b"\n{\"method\":\"forged\"}\r\x1b[2J\0\\n".to_vec(),
        [b"\xff\xc3(", "é\u{202e}\u{2028}".as_bytes()].concat(),
        vec![0x80; 1 << 20],
    ];
    runtime().block_on(async {
        let link = Link::new(&member.client_url());
        for key in &keys {
            link.call(pb::PutRequest { key: key.clone().into(), ..put("", 1) }).await.unwrap();
        }
        link.call(get("k")).await.unwrap();
        let (_requests, mut watch) = link.watch_all(2).await.unwrap();
        watch.message().await.unwrap();
    });
    assert_eq!(report(&member).audit_dropped, Some(0));
    member.stop();
    let text = fs::read_to_string(&log).unwrap();
    assert!(!text.contains(|c: char| (c.is_control() && c != '\n') || c == '\u{202e}'));
    let mut records = parse(&text);
    let logged = records.drain(..4).map(|record| Key::unescape(record["key"].as_str().unwrap()).unwrap().0);
    assert!(logged.eq(keys));
    let expected = [
        json!({"method": RANGE, "key": "k", "outcome": "ok", "revision": 5}),
        json!({"method": "/etcdserverpb.Watch/Watch", "at_revision": 2, "outcome": "ok"}),
        json!({"method": usage::report::PATH, "outcome": "ok"}),
    ];
    assert_logged(&records, &expected);
}

#[test]
fn the_outcome_is_unknown_if_the_client_leaves_first() {
    let dir = tempfile::tempdir().unwrap();
    let log = dir.path().join("audit.log");
    let flags = [&*format!("--audit-log-path={}", log.display())];
    let mut cluster = Cluster::start(&[&ours(); 2], dir.path(), &flags);
    cluster.member_mut(1).kill();
    runtime().block_on(async {
        let link = Link::new(&cluster.member(0).client_url());
        link.call(pb::StatusRequest {}).await.unwrap();
        tokio::time::timeout(Duration::from_millis(300), link.call(put("k", 1))).await.unwrap_err();
    });
    until("the record", || fs::read_to_string(&log).unwrap().ends_with("\"key\":\"k\"}\n"));
    assert_logged(&records(&log), &[json!({"method": PUT, "outcome": "unknown", "revision": null})]);
}

/// Sends invalid requests, which are recorded but not stored.
fn send_large_records(member: &Member, count: usize, key_bytes: usize) {
    runtime().block_on(async {
        let link = Link::new(&member.client_url());
        let request = pb::PutRequest { ignore_value: true, ..put(&"k".repeat(key_bytes), 1) };
        for _ in 0..count {
            assert_eq!(link.call(request.clone()).await.unwrap_err().code(), tonic::Code::InvalidArgument);
        }
    });
}

#[test]
fn old_files_are_rotated_and_removed() {
    let dir = tempfile::tempdir().unwrap();
    let logs = dir.path().join("audit");
    let member =
        start(dir.path(), &logs.join("a.log"), &["--audit-log-maxsize=1", "--audit-log-maxbackup=2"]);
    send_large_records(&member, 10, 400_000);
    until("the records", || metric(&member, "mainstay_audit_records_total") == 10);
    until("the removal", || fs::read_dir(&logs).unwrap().count() == 3);
    for file in fs::read_dir(&logs).unwrap().map(Result::unwrap) {
        assert_eq!(records(&file.path()).len(), 2);
        assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    }
}

#[test]
fn a_stalled_log_delays_no_request_and_accounts_for_every_record() {
    let dir = tempfile::tempdir().unwrap();
    let pipe = dir.path().join("audit.pipe");
    run(Path::new("mkfifo"), &[pipe.to_str().unwrap()]).ok();
    let opening = std::thread::spawn({
        let pipe = pipe.clone();
        move || fs::File::open(pipe).unwrap()
    });
    let mut member = start(dir.path(), &pipe, &[]);
    let mut reader = harness::joined(opening, "opening the pipe");
    send_large_records(&member, 40, 1 << 20);
    let dropped = metric(&member, DROPPED);
    assert_eq!((dropped, report(&member).audit_dropped), (9, Some(9)));
    until("the warning", || member.log().contains("the disk is too slow"));
    let reading = std::thread::spawn(move || {
        let mut text = String::new();
        reader.read_to_string(&mut text).map(|_| text).unwrap()
    });
    until("the records", || metric(&member, "mainstay_audit_records_total") == 31);
    member.stop();
    let records = parse(&harness::joined(reading, "reading the pipe"));
    assert_eq!(
        (records.iter().filter(|record| record["method"] == PUT).count(), sum_of_gaps(&records)),
        (31, 9)
    );
}

#[test]
fn a_full_disk_leaves_a_gap_but_no_torn_line() {
    let dir = tempfile::tempdir().unwrap();
    let Some(disk) = Small::mount(FileSystem::Tmpfs, dir.path().join("small"), 1) else { return };
    let log = disk.path().join("audit.log");
    let mut member = start(dir.path(), &log, &[]);
    send_large_records(&member, 5, 300_000);
    until("the drops", || metric(&member, DROPPED) == 2);
    let filler = disk.fill_up();
    send_large_records(&member, 4, 300_000);
    until("more drops", || metric(&member, DROPPED) == 6);
    until("the warning", || member.log().contains("no space left on device"));
    disk.remove(&filler);
    send_large_records(&member, 1, 1);
    member.stop();
    let records = records(&log);
    assert_eq!(
        (records.iter().filter(|record| record["method"] == PUT).count(), sum_of_gaps(&records)),
        (4, 6)
    );
}

#[test]
fn a_log_that_cannot_be_opened_prevents_the_start() {
    let dir = tempfile::tempdir().unwrap();
    let flags = vec![format!("--audit-log-path={}", dir.path().display())];
    let mut member =
        Member::spawn(&ours(), &dir.path().join("data"), Options { flags, ..Options::default() });
    assert_eq!(member.wait(harness::PATIENCE), Some(1));
    assert!(member.log().contains("cannot open --audit-log-path"), "{}", member.log());
}

#[test]
fn leases_in_transactions_denied_observers_and_oversized_puts_are_recorded() {
    let dir = tempfile::tempdir().unwrap();
    let log = dir.path().join("audit.log");
    let mut member = start(dir.path(), &log, &[]);
    enable_auth(&member);
    runtime().block_on(async {
        let alice = Link::new(&member.client_url()).as_user("alice", "alice-secret").await;
        alice.call(pb::LeaseGrantRequest { ttl: 600, id: 0xab }).await.unwrap();
        let leased = Request::RequestPut(pb::PutRequest { lease: 0xab, ..put("a/1", 1) });
        alice.call(txn(vec![leased], vec![])).await.unwrap();
        let mut leaders = alice.stream(api::v3electionpb::LeaderRequest { name: "b".into() }).await.unwrap();
        assert_eq!(leaders.message().await.unwrap(), None);
        alice.call(put("a/2", 3_000_000)).await.unwrap_err();
    });
    member.stop();
    let expected = [
        json!({"ops": [{"op": "put", "branch": "success", "key": "a/1", "lease": "00000000000000ab"}]}),
        json!({"user": "alice", "name": "b", "outcome": "denied"}),
        json!({"user": "alice", "method": PUT, "outcome": "failed", "code": "ResourceExhausted"}),
    ];
    assert_logged(&records(&log), &expected);
}
