//! A cluster with users whose members change from Go's to ours and back under load, while passwords, users
//! and rights change too. At no time may a user be let in or kept out wrongly.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use api::ErrorCode as E;
use api::authpb::Permission;
use api::authpb::permission::Type;
use api::error::Code;
use api::etcdserverpb as pb;
use client::{Client, Config, Context, Credentials, Error, Rpc};
use e2e::steady::{Writers, missing};
use harness::{Beside, Cluster, Options, go_release, ours};

const MEMBERS: usize = 3;
const LOAD: &str = "/load/";
const DESK: &str = "/desk/";
/// Longest wait for an answer of one member, which may be away.
const ANSWER_LIMIT: Duration = Duration::from_secs(2);
const LIMIT: Duration = Duration::from_secs(30);
/// After so many rounds no more are added if there are too few verdicts.
const ROUNDS_MAX: usize = 60;

fn config(endpoints: &[String], name: &str, password: &str) -> Config {
    let credentials = Some(Credentials::Password { name: name.into(), password: password.into() });
    Config { endpoints: endpoints.to_vec(), credentials, ..Config::default() }
}

fn below(prefix: &str, kind: Type) -> Option<Permission> {
    let (key, range_end) = client::prefix_range(prefix.as_bytes());
    Some(Permission { perm_type: kind as i32, key: key.into(), range_end: range_end.into() })
}

/// Asks until a member says that it is done, or that it was done before.
async fn done<R: Rpc>(root: &Client, request: R, before: Option<E>) {
    let began = Instant::now();
    loop {
        match root.call(request.clone(), Context::timeout(ANSWER_LIMIT)).await {
            Ok(_) => return,
            Err(error) if before.is_some_and(|before| error.is(before)) => return,
            Err(error) => assert!(began.elapsed() < LIMIT, "{request:?}: {error}"),
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// How often each case was judged: a case that never comes up proves nothing.
type Verdicts = BTreeMap<&'static str, usize>;

/// Whether each of the nine cases was judged often.
fn are_enough(verdicts: &Verdicts) -> bool {
    verdicts.len() == 9 && verdicts.values().all(|count| *count >= 10)
}

/// Compares a member's answer about a user with the expected one. A member that is down, or has no
/// leader, gives no verdict.
fn judge<T>(verdicts: &mut Verdicts, case: &'static str, answer: Result<T, Error>, refusal: Option<E>) {
    match (answer, refusal) {
        (Err(error), Some(refusal)) if error.is(refusal) => {}
        (Err(error), _) if matches!(error.code(), Code::Unavailable | Code::DeadlineExceeded) => return,
        // Go's message for the same while it elects a leader.
        (Err(error), _) if error.to_string().contains("raft proposal dropped") => return,
        (Err(error), Some(refusal)) => panic!("{case}: {refusal:?} expected, not {error:?}"),
        (Ok(_), Some(refusal)) => panic!("{case}: let in, where {refusal:?} was expected"),
        (Err(error), None) => panic!("{case}: kept out by {error:?}"),
        (Ok(_), None) => {}
    }
    *verdicts.entry(case).or_default() += 1;
}

/// Changes a password, a right and a user, and asks every member that is there about them.
async fn round(root: &Client, number: usize, endpoints: &[String], verdicts: &mut Verdicts) {
    let (old, new) = (format!("p{}", number - 1), format!("p{number}"));
    let change = pb::AuthUserChangePasswordRequest {
        name: "alice".into(),
        password: new.clone(),
        ..Default::default()
    };
    done(root, change, None).await;
    let may_write = number.is_multiple_of(2);
    if may_write {
        let grant =
            pb::AuthRoleGrantPermissionRequest { name: "desk".into(), perm: below(DESK, Type::Readwrite) };
        done(root, grant, None).await;
    } else {
        let (key, range_end) = client::prefix_range(DESK.as_bytes());
        let revoke = pb::AuthRoleRevokePermissionRequest {
            role: "desk".into(),
            key: key.into(),
            range_end: range_end.into(),
        };
        done(root, revoke, Some(E::PermissionNotGranted)).await;
    }
    let guest = format!("guest{number}");
    let add = pb::AuthUserAddRequest { name: guest.clone(), password: "g".into(), ..Default::default() };
    done(root, add, Some(E::UserAlreadyExist)).await;
    let gone = format!("guest{}", number - 1);
    done(root, pb::AuthUserDeleteRequest { name: gone.clone() }, Some(E::UserNotFound)).await;

    for endpoint in endpoints {
        // Such a read shows that the member knows of all that was changed before it.
        let read = pb::RangeRequest { key: "any".into(), ..Default::default() };
        let member = root.only(endpoint).expect("the settings make sense");
        if member.call(read, Context::timeout(ANSWER_LIMIT)).await.is_err() {
            continue;
        }
        let here = std::slice::from_ref(endpoint);
        let login = async |name: &str, password: &str| Client::connect(config(here, name, password)).await;
        judge(verdicts, "an old password", login("alice", &old).await, Some(E::AuthFailed));
        judge(verdicts, "a deleted user", login(&gone, "g").await, Some(E::AuthFailed));
        judge(verdicts, "a new user", login(&guest, "g").await, None);
        let alice = login("alice", &new).await;
        if let Ok(alice) = &alice {
            let key = format!("{DESK}{number}");
            let put = pb::PutRequest { key: key.clone().into(), value: "x".into(), ..Default::default() };
            let get = pb::RangeRequest { key: key.into(), ..Default::default() };
            let (put, get) = (
                alice.call(put, Context::timeout(ANSWER_LIMIT)).await,
                alice.call(get, Context::timeout(ANSWER_LIMIT)).await,
            );
            let refusal = (!may_write).then_some(E::PermissionDenied);
            let cases = if may_write {
                ["a granted write", "a granted read"]
            } else {
                ["a revoked write", "a revoked read"]
            };
            judge(verdicts, cases[0], put, refusal);
            judge(verdicts, cases[1], get, refusal);
            let foreign = pb::RangeRequest { key: format!("{LOAD}0/1").into(), ..Default::default() };
            let foreign = alice.call(foreign, Context::timeout(ANSWER_LIMIT)).await;
            judge(verdicts, "others' keys", foreign, Some(E::PermissionDenied));
        }
        judge(verdicts, "a new password", alice, None);
    }
}

async fn set_up(endpoints: &[String]) {
    let nobody = Client::connect(Config { endpoints: endpoints.to_vec(), ..Config::default() }).await;
    let nobody = nobody.expect("the settings make sense");
    for (name, password) in [("root", "secret"), ("writer", "w"), ("alice", "p0"), ("guest0", "g")] {
        done(
            &nobody,
            pb::AuthUserAddRequest { name: name.into(), password: password.into(), ..Default::default() },
            Some(E::UserAlreadyExist),
        )
        .await;
    }
    for (user, role) in [("root", "root"), ("writer", "load"), ("alice", "desk")] {
        if role != "root" {
            done(&nobody, pb::AuthRoleAddRequest { name: role.into() }, Some(E::RoleAlreadyExist)).await;
        }
        done(&nobody, pb::AuthUserGrantRoleRequest { user: user.into(), role: role.into() }, None).await;
    }
    let perm = below(LOAD, Type::Write);
    done(&nobody, pb::AuthRoleGrantPermissionRequest { name: "load".into(), perm }, None).await;
    done(&nobody, pb::AuthEnableRequest {}, None).await;
}

/// What a member knows of its users, and the hash of its keys.
async fn state(root: &Client, endpoint: &str) -> (u64, u32, i64, String) {
    let member = root.only(endpoint).expect("the settings make sense");
    let context = || Context::timeout(LIMIT);
    let status = member.call(pb::AuthStatusRequest {}, context()).await.expect("auth status");
    assert!(status.enabled);
    let users = member.call(pb::AuthUserListRequest {}, context()).await.expect("user list").users;
    let mut known = format!("{users:?}");
    for name in users {
        known += &format!(
            " {:?}",
            member.call(pb::AuthUserGetRequest { name }, context()).await.expect("user get").roles
        );
    }
    for role in ["load", "desk"] {
        known += &format!(
            " {:?}",
            member
                .call(pb::AuthRoleGetRequest { role: role.into() }, context())
                .await
                .expect("role get")
                .perm
        );
    }
    let hash = member.call(pb::HashKvRequest::default(), context()).await.expect("hash");
    (status.auth_revision, hash.hash, hash.hash_revision, known)
}

#[test]
fn nobody_is_let_in_or_kept_out_wrongly_while_members_change_sides() {
    let Some(go) = go_release("3.7") else { return };
    let (ours, scratch) = (ours(), tempfile::tempdir().expect("scratch is writable"));
    // A small log, so that a member that was away may need a snapshot, which has users too.
    let flags = ["--bcrypt-cost=4", "--snapshot-count=200", "--snapshot-catchup-entries=50"];
    let mut cluster = Cluster::start(&[&go, &go, &go], scratch.path(), &flags);
    let endpoints: Vec<String> = (0..MEMBERS).map(|i| cluster.member(i).client_url()).collect();
    let runtime = e2e::rpc::runtime();
    runtime.block_on(set_up(&endpoints));
    let writers = Writers::start(&config(&endpoints, "writer", "w"), LOAD, 3);
    let office = {
        let endpoints = endpoints.clone();
        Beside::start("the office", move |ends| {
            e2e::rpc::runtime().block_on(async {
                let root =
                    Client::connect(config(&endpoints, "root", "secret")).await.expect("root may come in");
                let (mut verdicts, mut number) = (Verdicts::new(), 0);
                // Every second round grants rights. On a slow machine there may be few until the members are done,
                // and in many of them a member was away or had no leader.
                while !ends.load(Ordering::Acquire)
                    || number < 14
                    || (!are_enough(&verdicts) && number < ROUNDS_MAX)
                {
                    number += 1;
                    round(&root, number, &endpoints, &mut verdicts).await;
                }
                (verdicts, number)
            })
        })
    };
    let root =
        runtime.block_on(Client::connect(config(&endpoints, "root", "secret"))).expect("root may come in");
    for binaries in [&ours, &go] {
        for (i, endpoint) in endpoints.iter().enumerate() {
            if i == 1 {
                cluster.member_mut(i).kill();
            } else {
                cluster.member_mut(i).stop();
            }
            writers.go_on();
            let flags = cluster.flags(i);
            cluster.member_mut(i).swap(binaries, Options { flags, ..Options::default() });
            cluster.member_mut(i).start_again();
            writers.go_on();
            // A member of each kind leads for a while.
            let member = root.only(endpoint).expect("the settings make sense");
            let status =
                runtime.block_on(member.call(pb::StatusRequest {}, Context::timeout(LIMIT))).expect("status");
            let id = status.header.expect("a header").member_id;
            if status.leader != id {
                cluster.retry(&["--user=root:secret", "move-leader", &format!("{id:x}")]);
            }
            writers.go_on();
            assert!(!office.has_ended(), "somebody was let in or kept out wrongly");
        }
    }
    let (verdicts, rounds) = office.end();
    let (acknowledged, failures) = writers.end();
    println!("{rounds} rounds, {verdicts:?}; {} writes, others failed: {failures:?}", acknowledged.len());
    assert!(are_enough(&verdicts), "hardly anybody was judged: {verdicts:?}");
    for refusal in [E::PermissionDenied, E::AuthFailed, E::UserNotFound, E::UserEmpty] {
        assert!(
            !failures.keys().any(|why| why.ends_with(refusal.message())),
            "a writer was kept out: {failures:?}"
        );
    }
    runtime.block_on(async {
        let first = state(&root, &endpoints[0]).await;
        for endpoint in &endpoints {
            assert_eq!(state(&root, endpoint).await, first, "members differ");
            let member = root.only(endpoint).expect("the settings make sense");
            let lost = missing(&member, LOAD, &acknowledged).await.expect("root may read");
            assert!(lost.is_empty(), "{endpoint} has lost {lost:?}");
        }
        println!("auth revision {}, hash {} at {}", first.0, first.1, first.2);
    });
}
