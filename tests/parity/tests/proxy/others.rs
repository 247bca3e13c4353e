//! Leases, members, maintenance and HTTP behind `etcd grpc-proxy`.

use std::time::Duration;

use api::ErrorCode;
use api::error::Code;
use api::etcdserverpb::{
    AuthStatusRequest, HashKvRequest, LeaseKeepAliveRequest, LeaseRevokeRequest, MemberAddRequest,
    MemberListRequest, MemberPromoteRequest, MoveLeaderRequest, SnapshotRequest, StatusRequest,
};
use api::v3lockpb::LockRequest;
use harness::Member;
use parity::http::{port_of, request};
use parity::semantics::answer::{holds, text};
use parity::semantics::request::{b, grant, range, time_to_live};
use parity::semantics::{Difference, Group, Outcome, Status, Target, same};
use serde_json::{Value, json};

use super::cases::{Front, behind, directly, try_directly};
use super::keys::unknown;

const REGISTERED: &[&str] = &["--resolver-prefix=proxies", "--resolver-ttl=60"];

pub(crate) fn groups() -> Vec<Group> {
    let others = Group::fresh("other calls behind a proxy")
        .case("PX-046", behind(&[], leases_pass_through))
        .case("PX-047", behind(&[], the_proxy_lists_itself_as_the_member))
        .case("PX-048", behind(REGISTERED, a_proxy_registers_under_its_prefix))
        .case("PX-049", behind(&[], promotion_is_not_implemented))
        .case("PX-050", behind(&[], errors_of_members_keep_their_code))
        .case("PX-051", behind(&[], other_services_pass_through))
        .case("PX-052", behind(&[], health_and_metrics_are_served))
        .case("PX-057", behind(&[], errors_of_grants_keep_their_code));
    let alone = Group::fresh("a proxy without its member")
        .case("PX-053", behind(&[], a_stopped_server_shows_in_calls_and_health));
    vec![others, alone]
}

async fn leases_pass_through(t: &Target, _: &Front) -> Outcome {
    // Upstream's proxy may respond only at its next renewal, after a third of the TTL. That must be within the time limit.
    t.ok(grant(600, 30)).await?;
    same("renewed", t.renew(600).await?, 30)?;
    same("renewed none", t.renew(12_345).await?, -1)?;
    let mut stream = t.open::<LeaseKeepAliveRequest>();
    stream.renew(600).await?;
    stream.half_close();
    same("end", stream.end().await?, Status::new(Code::Canceled, "context canceled"))?;
    same("time to live of none", t.ok(time_to_live(12_345)).await?.ttl, -1)?;
    t.ok(LeaseRevokeRequest { id: 600 }).await?;
    t.fails(LeaseRevokeRequest { id: 600 }, &unknown(ErrorCode::LeaseNotFound)).await
}

async fn the_proxy_lists_itself_as_the_member(t: &Target, front: &Front) -> Outcome {
    let list = t.ok(MemberListRequest { linearizable: true }).await?;
    same("header", list.header, None)?;
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").expect("Linux tells it");
    let members: Vec<_> =
        list.members.iter().map(|member| (member.name.as_str(), member.client_ur_ls.clone())).collect();
    same("members", members, vec![(host.trim_end(), vec![front.address.clone()])])
}

async fn a_proxy_registers_under_its_prefix(t: &Target, front: &Front) -> Outcome {
    let key = format!("proxies/{}", front.address);
    for _ in 0..200 {
        let registered = directly(t, range(&key)).await?;
        let list = t.ok(MemberListRequest { linearizable: true }).await?;
        let (Some(kv), Some(member)) = (registered.kvs.first(), list.members.first()) else {
            t.sleep(Duration::from_millis(50)).await;
            continue;
        };
        same("listed", member.client_ur_ls.clone(), vec![front.address.clone()])?;
        holds("on a lease", kv.lease != 0, kv)?;
        let value: Value = serde_json::from_slice(&kv.value).unwrap_or_default();
        let about = json!({ "name": member.name }).to_string();
        return same("value", value, json!({ "Op": 0, "Addr": front.address, "Metadata": about }));
    }
    Err(Difference::new(format!("{key} does not appear")))
}

async fn promotion_is_not_implemented(t: &Target, _: &Front) -> Outcome {
    t.fails(MemberPromoteRequest { id: 1 }, &Status::new(Code::Unknown, "not implemented")).await
}

async fn errors_of_members_keep_their_code(t: &Target, _: &Front) -> Outcome {
    let junk = MemberAddRequest { peer_ur_ls: vec!["junk".into()], ..Default::default() };
    t.refused(junk, ErrorCode::MemberBadUrls).await
}

async fn other_services_pass_through(t: &Target, _: &Front) -> Outcome {
    let (status, behind) = (directly(t, StatusRequest {}).await?, t.ok(StatusRequest {}).await?);
    same("status", (behind.version, behind.leader), (status.version, status.leader))?;
    let (parts, end) = t.all(SnapshotRequest {}).await?;
    same("end of the snapshot", end, Status::ok())?;
    same("bytes that remain", parts.last().map(|part| part.remaining_bytes), Some(0))?;
    let hash = HashKvRequest { revision: 0 };
    let hashes = [directly(t, hash).await?, t.ok(hash).await?].map(|answer| answer.hash);
    same("hash", hashes[1], hashes[0])?;
    let refusal = try_directly(t, MoveLeaderRequest { target_id: 5 }).await.err();
    let refusal = refusal.ok_or(Difference::new("nobody has the id 5"))?;
    t.fails(MoveLeaderRequest { target_id: 5 }, &refusal).await?;
    same("users", t.ok(AuthStatusRequest {}).await?.enabled, false)?;
    t.ok(grant(601, 60)).await?;
    let lock = t.ok(LockRequest { name: b("lock"), lease: 601 }).await?;
    same("key of the lock", text(&lock.key), "lock/259".to_string())
}

fn get(front: &Front, path: &str) -> (u16, String) {
    let answer = request(port_of(&front.url()), "GET", path, &[], &[]);
    (answer.status, answer.body)
}

async fn health_and_metrics_are_served(_: &Target, front: &Front) -> Outcome {
    for path in ["/health", "/proxy/health"] {
        let (status, body) = get(front, path);
        same(path, (status, body.contains(r#""health":"true""#)), (200, true))?;
    }
    for (path, name) in
        [("/metrics", "etcd_server_has_leader 1"), ("/proxy/metrics", "etcd_grpc_proxy_cache_hits_total 0")]
    {
        let (status, body) = get(front, path);
        same(path, (status, body.contains(name)), (200, true))?;
    }
    Ok(())
}

async fn a_stopped_server_shows_in_calls_and_health(t: &Target, front: &Front) -> Outcome {
    t.ok(range("a")).await?;
    t.member(Member::kill);
    let late = front.ctl(&["--command-timeout=1s", "get", "a"]);
    holds("too late", late.code != 0 && late.stderr.contains("context deadline exceeded"), &late.stderr)?;
    let (status, body) = get(front, "/health");
    same(&body, (status, body.contains("GET ERROR")), (503, true))
}

async fn errors_of_grants_keep_their_code(t: &Target, _: &Front) -> Outcome {
    t.refused(grant(901, 9_000_000_001), ErrorCode::LeaseTtlTooLarge).await?;
    t.ok(grant(602, 60)).await?;
    t.refused(grant(602, 60), ErrorCode::LeaseExist).await
}
