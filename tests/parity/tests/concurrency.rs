//! The cases `CO-*` of the services `Lock` and `Election`, on Go etcd and on ours.

use std::time::Duration;

use api::error::Code;
use api::etcdserverpb::{
    AuthEnableRequest, AuthRoleAddRequest, AuthUserAddRequest, AuthUserGrantRoleRequest, AuthenticateRequest,
    LeaseRevokeRequest,
};
use api::mvccpb::KeyValue;
use api::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, ProclaimRequest, ResignRequest,
};
use api::v3lockpb::{LockRequest, LockResponse, UnlockRequest};
use client::Rpc;
use parity::http::{port_of, request};
use parity::semantics::answer::{holds, keys, rev, text, values};
use parity::semantics::request::{b, grant, prefix, range, time_to_live};
use parity::semantics::{Difference, Group, Outcome, Status, Suite, Target, covers, same};

/// Leases that the cases use.
const LEASES: [i64; 9] = [0x1234, 0xab, 0xcd, 0x51, 0x52, 0x77, 0x78, 1, 2];

fn suite() -> Suite {
    let locks = Group::fresh("locks")
        .setup(leases)
        .case("CO-001", a_lock_is_a_key_with_its_lease)
        .case("CO-002", the_owner_locks_again_without_a_write)
        .case("CO-003", a_waiter_that_gives_up_leaves_no_key)
        .cases(&["CO-004", "CO-005"], unlocking_passes_the_lock_to_the_waiter)
        .case("CO-006", an_unknown_key_can_be_unlocked)
        .case("CO-007", unlocking_needs_a_key)
        .case("CO-008", a_lock_needs_an_existing_lease)
        .case("CO-009", a_lock_may_have_no_name)
        .case("CO-010", a_lock_without_a_lease_gets_one)
        .case("CO-011", a_negative_lease_is_not_found)
        .case("CO-013", a_revoked_waiter_is_told_at_its_turn)
        .cases(&["CO-030", "CO-031"], a_nested_name_blocks_the_outer_lock_only)
        .case("CO-012", revoking_the_owner_passes_the_lock_on);
    let elections = Group::fresh("elections")
        .setup(leases)
        .case("CO-014", an_election_begins_without_a_leader)
        .case("CO-029", the_gateway_tells_of_a_missing_leader)
        .case("CO-015", the_first_candidate_leads)
        .case("CO-016", the_leader_is_told_with_its_value)
        .case("CO-017", campaigning_again_changes_the_value)
        .case("CO-018", the_leader_may_proclaim)
        .case("CO-019", a_false_leader_may_not_proclaim)
        .case("CO-020", proclaim_and_resign_need_a_leader)
        .case("CO-021", a_candidate_that_gives_up_leaves_no_key)
        .case("CO-022", a_false_leader_resigns_without_effect)
        .cases(&["CO-023", "CO-024", "CO-025"], resigning_elects_the_next_and_tells_observers)
        .case("CO-026", a_campaign_needs_an_existing_lease)
        .case("CO-027", an_election_may_be_named_like_a_candidate);
    let users =
        Group::fresh("with users").setup(root_only).case("CO-028", a_lock_needs_a_user_while_auth_is_on);
    Suite::new("concurrency", vec![locks, elections, users])
}

#[test]
fn the_table_is_covered() {
    covers(&suite(), include_str!("../cases/concurrency.txt"), &[]);
}

#[test]
fn concurrency() {
    suite().run();
}

async fn leases(t: &Target) -> Outcome {
    for id in LEASES {
        t.ok(grant(id, 100)).await?;
    }
    Ok(())
}

fn lock(name: &str, lease: i64) -> LockRequest {
    LockRequest { name: b(name), lease }
}

fn unlock(key: &str) -> UnlockRequest {
    UnlockRequest { key: b(key) }
}

fn unknown(text: &str) -> Status {
    Status::new(Code::Unknown, text)
}

fn no_lease() -> Status {
    unknown("etcdserver: requested lease not found")
}

async fn locked(t: &Target, name: &str, lease: i64, key: &str) -> Result<LockResponse, Difference> {
    let answer = t.ok(lock(name, lease)).await?;
    same("key", text(&answer.key), text(key.as_bytes()))?;
    Ok(answer)
}

/// A call that must run into its time-out, and whose key must be deleted soon after.
async fn times_out<R: Rpc>(t: &Target, request: R, key: &str) -> Outcome {
    match t.ask_with(request, &[("grpc-timeout", b"1500m")]).await {
        // The test's client has a timer of its own, which may fire before the server's answer arrives.
        Err(status) if status.code == Code::Canceled => {}
        Err(status) => same("code", status.code, Code::DeadlineExceeded)?,
        Ok(answer) => return Err(Difference::new(format!("expected to wait in vain, got {answer:?}"))),
    }
    for _ in 0..200 {
        if t.ok(range(key)).await?.count == 0 {
            return Ok(());
        }
        t.sleep(Duration::from_millis(50)).await;
    }
    Err(Difference::new(format!("{key} is still there")))
}

/// Waits until `count` keys have this prefix: a call that waits has written its own key by then.
async fn until_keys(t: &Target, of: &str, count: usize) -> Result<Vec<KeyValue>, Difference> {
    for _ in 0..100 {
        let mut kvs = t.ok(prefix(of)).await?.kvs;
        if kvs.len() == count {
            kvs.sort_by_key(|kv| kv.create_revision);
            return Ok(kvs);
        }
        t.sleep(Duration::from_millis(50)).await;
    }
    Err(Difference::new(format!("never {count} keys under {of}")))
}

async fn a_lock_is_a_key_with_its_lease(t: &Target) -> Outcome {
    let answer = locked(t, "mylock", 0x1234, "mylock/1234").await?;
    same("revision", rev(&answer.header), 2)?;
    let kvs = t.ok(range("mylock/1234")).await?.kvs;
    same(
        "the key",
        kvs.iter().map(|kv| (text(&kv.value), kv.lease)).collect::<Vec<_>>(),
        vec![(String::new(), 0x1234)],
    )
}

async fn the_owner_locks_again_without_a_write(t: &Target) -> Outcome {
    let answer = locked(t, "mylock", 0x1234, "mylock/1234").await?;
    same("revisions", (rev(&answer.header), t.revision().await?), (2, 2))
}

async fn a_waiter_that_gives_up_leaves_no_key(t: &Target) -> Outcome {
    times_out(t, lock("mylock", 0xab), "mylock/ab").await
}

async fn unlocking_passes_the_lock_to_the_waiter(t: &Target) -> Outcome {
    let waits = t.ask(lock("mylock", 0xab));
    let others = async {
        same("keys", keys(&until_keys(t, "mylock/", 2).await?), ["mylock/1234", "mylock/ab"])?;
        t.ok(unlock("mylock/1234")).await
    };
    let (locked, unlocked) = tokio::join!(waits, others);
    let locked = locked.map_err(|status| Difference::new(status.to_string()))?;
    same("key", text(&locked.key), "mylock/ab")?;
    holds("a revision not before the unlock", rev(&locked.header) >= rev(&unlocked?.header), locked)
}

async fn an_unknown_key_can_be_unlocked(t: &Target) -> Outcome {
    let before = t.revision().await?;
    same("revision", rev(&t.ok(unlock("nokey")).await?.header), before)
}

async fn unlocking_needs_a_key(t: &Target) -> Outcome {
    t.fails(unlock(""), &unknown("etcdserver: key is not provided")).await
}

async fn a_lock_needs_an_existing_lease(t: &Target) -> Outcome {
    t.fails(lock("l2", 0x999), &no_lease()).await
}

async fn a_lock_may_have_no_name(t: &Target) -> Outcome {
    locked(t, "", 0xcd, "/cd").await.map(drop)
}

async fn a_lock_without_a_lease_gets_one(t: &Target) -> Outcome {
    let answer = t.ok(lock("l3", 0)).await?;
    let key = text(&answer.key);
    let lease = key.strip_prefix("l3/").and_then(|hex| i64::from_str_radix(hex, 16).ok());
    let lease = lease.ok_or_else(|| Difference::new(format!("{key} has no lease")))?;
    same("time to live", t.ok(time_to_live(lease)).await?.granted_ttl, 60)
}

async fn a_negative_lease_is_not_found(t: &Target) -> Outcome {
    t.fails(lock("l4", -5), &no_lease()).await
}

async fn revoking_the_owner_passes_the_lock_on(t: &Target) -> Outcome {
    locked(t, "lr", 0x1234, "lr/1234").await?;
    let waits = locked(t, "lr", 0xcd, "lr/cd");
    let others = async {
        until_keys(t, "lr/", 2).await?;
        t.ok(LeaseRevokeRequest { id: 0x1234 }).await
    };
    let (locked, revoked) = tokio::join!(waits, others);
    locked.and(revoked.map(drop))
}

async fn a_revoked_waiter_is_told_at_its_turn(t: &Target) -> Outcome {
    locked(t, "ow", 0x77, "ow/77").await?;
    let expired = unknown("mutex: session is expired");
    let waits = t.fails(lock("ow", 0x78), &expired);
    let others = async {
        until_keys(t, "ow/", 2).await?;
        t.ok(LeaseRevokeRequest { id: 0x78 }).await?;
        t.ok(unlock("ow/77")).await
    };
    let (waited, unlocked) = tokio::join!(waits, others);
    waited.and(unlocked.map(drop))
}

async fn a_nested_name_blocks_the_outer_lock_only(t: &Target) -> Outcome {
    locked(t, "a/b", 1, "a/b/1").await?;
    times_out(t, lock("a", 2), "a/2").await?;
    t.ok(unlock("a/b/1")).await?;
    locked(t, "a", 2, "a/2").await?;
    locked(t, "a/b", 1, "a/b/1").await.map(drop)
}

fn campaign(name: &str, lease: i64, value: &str) -> CampaignRequest {
    CampaignRequest { name: b(name), lease, value: b(value) }
}

/// The leader key of `e1`, which lease 0x51 has won.
async fn first_leader(t: &Target) -> Result<LeaderKey, Difference> {
    let kvs = t.ok(range("e1/51")).await?.kvs;
    let rev = kvs.first().map(|kv| kv.create_revision).ok_or_else(|| Difference::new("nobody leads"))?;
    Ok(LeaderKey { name: b("e1"), key: b("e1/51"), rev, lease: 0x51 })
}

/// Value and version of the leader's key.
async fn proclaimed(t: &Target) -> Result<(String, i64), Difference> {
    let kvs = t.ok(range("e1/51")).await?.kvs;
    Ok(kvs.first().map_or((String::new(), 0), |kv| (text(&kv.value), kv.version)))
}

fn leader(name: &str) -> LeaderRequest {
    LeaderRequest { name: b(name) }
}

async fn an_election_begins_without_a_leader(t: &Target) -> Outcome {
    t.fails(leader("e1"), &unknown("election: no leader")).await
}

async fn the_first_candidate_leads(t: &Target) -> Outcome {
    let answer: CampaignResponse = t.ok(campaign("e1", 0x51, "v1")).await?;
    let expected = LeaderKey { name: b("e1"), key: b("e1/51"), rev: rev(&answer.header), lease: 0x51 };
    same("leader", answer.leader, Some(expected))
}

async fn the_leader_is_told_with_its_value(t: &Target) -> Outcome {
    let kv = t.ok(leader("e1")).await?.kv.unwrap_or_default();
    same("leader", (text(&kv.key), text(&kv.value), kv.lease), ("e1/51".into(), "v1".into(), 81))
}

async fn campaigning_again_changes_the_value(t: &Target) -> Outcome {
    let (leader, before) = (first_leader(t).await?, t.revision().await?);
    let answer = t.ok(campaign("e1", 0x51, "v2")).await?;
    same("leader", answer.leader, Some(leader))?;
    same("header of the first step", rev(&answer.header), before)?;
    same("value", proclaimed(t).await?, ("v2".into(), 2))
}

async fn the_leader_may_proclaim(t: &Target) -> Outcome {
    let (leader, before) = (first_leader(t).await?, t.revision().await?);
    let answer = t.ok(ProclaimRequest { leader: Some(leader), value: b("v3") }).await?;
    same("revision", rev(&answer.header), before + 1)?;
    same("value", proclaimed(t).await?, ("v3".into(), 3))
}

async fn a_false_leader_may_not_proclaim(t: &Target) -> Outcome {
    let leader = LeaderKey { rev: 1, ..first_leader(t).await? };
    t.fails(ProclaimRequest { leader: Some(leader), value: b("v4") }, &unknown("election: not leader")).await
}

async fn proclaim_and_resign_need_a_leader(t: &Target) -> Outcome {
    let missing = unknown("\"leader\" field must be provided");
    t.fails(ProclaimRequest { leader: None, value: b("v4") }, &missing).await?;
    t.fails(ResignRequest { leader: None }, &missing).await
}

async fn a_candidate_that_gives_up_leaves_no_key(t: &Target) -> Outcome {
    times_out(t, campaign("e1", 0x52, "w1"), "e1/52").await
}

async fn a_false_leader_resigns_without_effect(t: &Target) -> Outcome {
    let leader = LeaderKey { rev: 1, ..first_leader(t).await? };
    t.ok(ResignRequest { leader: Some(leader) }).await?;
    same("keys", keys(&t.ok(prefix("e1/")).await?.kvs), ["e1/51"])
}

async fn resigning_elects_the_next_and_tells_observers(t: &Target) -> Outcome {
    let first = first_leader(t).await?;
    let mut observer = t.open::<LeaderRequest>();
    observer.send(leader("e1"));
    observer.half_close();
    let seen = |message: api::v3electionpb::LeaderResponse| {
        let kv = message.kv.unwrap_or_default();
        format!("{}={}", text(&kv.key), text(&kv.value))
    };
    same("the leader of now", seen(observer.message().await?), "e1/51=v3")?;
    t.ok(ProclaimRequest { leader: Some(first.clone()), value: b("v4") }).await?;
    same("what it proclaims", seen(observer.message().await?), "e1/51=v4")?;
    let waits = t.ask(campaign("e1", 0x52, "w1"));
    let others = async {
        until_keys(t, "e1/", 2).await?;
        t.ok(ResignRequest { leader: Some(first.clone()) }).await
    };
    let (won, resigned) = tokio::join!(waits, others);
    let won = won.map_err(|status| Difference::new(status.to_string()))?;
    let own = won.leader.unwrap_or_default();
    same("the revision of its own key", rev(&won.header), own.rev)?;
    holds("less than that of the change", own.rev < rev(&resigned?.header), own)?;
    same("the next leader", seen(observer.message().await?), "e1/52=w1")?;
    t.ok(ResignRequest { leader: Some(first) }).await?;
    same("values", values(&t.ok(prefix("e1/")).await?.kvs), ["w1"])?;
    observer.silent(Duration::from_millis(300)).await
}

async fn a_campaign_needs_an_existing_lease(t: &Target) -> Outcome {
    t.fails(campaign("e2", 0x999, "x"), &no_lease()).await
}

async fn an_election_may_be_named_like_a_candidate(t: &Target) -> Outcome {
    same("key", t.ok(campaign("e1/51", 0x51, "x")).await?.leader.unwrap_or_default().key, "e1/51/51")
}

/// Turns auth on with root as the only user, so that callers need root's token.
async fn root_only(t: &Target) -> Outcome {
    let (name, password) = (String::from("root"), String::from("pw"));
    t.ok(AuthUserAddRequest { name: name.clone(), password, ..Default::default() }).await?;
    t.ok(AuthRoleAddRequest { name: name.clone() }).await?;
    t.ok(AuthUserGrantRoleRequest { user: name.clone(), role: name }).await?;
    t.ok(AuthEnableRequest {}).await.map(drop)
}

async fn a_lock_needs_a_user_while_auth_is_on(t: &Target) -> Outcome {
    t.fails(lock("l", 0), &unknown("etcdserver: user name is empty")).await?;
    t.fails(campaign("e", 5, "v"), &unknown("etcdserver: user name is empty")).await?;
    let root = AuthenticateRequest { name: "root".into(), password: "pw".into() };
    let token = t.ok(root).await?.token;
    let locked = t.ask_with(lock("l", 0), &[("token", token.as_bytes())]).await;
    holds("root has the lock", locked.as_ref().is_ok_and(|answer| answer.key.starts_with(b"l/")), locked)
}

async fn the_gateway_tells_of_a_missing_leader(t: &Target) -> Outcome {
    let port = port_of(&t.member(|member| member.client_url()));
    let answer = tokio::task::spawn_blocking(move || {
        request(port, "POST", "/v3/election/leader", &[], b"{\"name\":\"ZTE=\"}")
    });
    let answer = answer.await.map_err(|error| Difference::new(error.to_string()))?;
    same(
        "answer",
        (answer.status, answer.body.replace(", ", ",")),
        (500, "{\"code\":2,\"message\":\"election: no leader\"}".into()),
    )
}
