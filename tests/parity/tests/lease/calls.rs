//! Granting, revoking, renewing, asking: answers that do not depend on time.

use std::time::Instant;

use api::ErrorCode;
use api::etcdserverpb::{
    LeaseKeepAliveRequest, LeaseLeasesRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse,
};
use parity::semantics::answer::{holds, kv, rev, text};
use parity::semantics::request::{Op, PutOptions, delete, grant, put, range, span, then, time_to_live};
use parity::semantics::{Difference, Group, Outcome, Status, Target, same};

pub(super) fn groups() -> Vec<Group> {
    let grants = Group::fresh("grants")
        .case("LE-001", a_grant_without_id_or_ttl_gets_both)
        .case("LE-002", short_ttls_become_the_minimum)
        .case("LE-003", an_id_can_be_chosen)
        .case("LE-004", an_id_in_use_is_refused)
        .case("LE-005", an_id_may_be_negative)
        .case("LE-006", the_ttl_has_a_maximum)
        .case("LE-007", the_ttl_is_checked_before_the_id)
        .case("LE-008", grants_make_no_revision)
        .case("LE-009", an_unknown_lease_has_ttl_minus_one)
        .case("LE-010", remaining_and_granted_ttl_are_told)
        .case("LE-013", leases_are_listed_by_remaining_time)
        .case("LE-014", a_keepalive_tells_the_full_ttl)
        .case("LE-015", a_keepalive_of_an_unknown_lease_tells_zero)
        .case("LE-016", keepalives_are_answered_in_order)
        .case("LE-017", a_half_close_ends_the_stream)
        .case("LE-011", keys_are_told_when_asked_for)
        .case("LE-012", keys_are_left_out_otherwise)
        .case("LE-018", a_revoke_deletes_the_keys)
        .case("LE-019", revoking_an_unknown_lease_is_refused)
        .case("LE-020", a_revoke_without_keys_makes_no_revision)
        .case("LE-021", a_revoked_id_can_be_granted_again)
        .case("LE-028", a_transaction_attaches_and_a_deletion_detaches)
        .case("LE-029", a_detached_key_outlives_the_lease)
        .case("LE-040", time_to_live_tells_the_revision);
    let slow = Group::fresh("a long election timeout")
        .flags(&["--election-timeout=5000"])
        .case("LE-046", the_minimum_ttl_follows_the_election_timeout);
    vec![grants, slow]
}

async fn a_grant_without_id_or_ttl_gets_both(t: &Target) -> Outcome {
    let answer = t.ok(grant(0, 0)).await?;
    holds("an id above 0, time to live 2", answer.id > 0 && answer.ttl == 2, &answer)?;
    same("revision", rev(&answer.header), 1)
}

async fn short_ttls_become_the_minimum(t: &Target) -> Outcome {
    for ttl in [1, -5, 2] {
        same(&format!("time to live for {ttl}"), t.ok(grant(0, ttl)).await?.ttl, 2)?;
    }
    Ok(())
}

async fn an_id_can_be_chosen(t: &Target) -> Outcome {
    let answer = t.ok(grant(123, 60)).await?;
    same("lease", (answer.id, answer.ttl, rev(&answer.header)), (123, 60, 1))?;
    same("error", answer.error.as_str(), "")
}

async fn an_id_in_use_is_refused(t: &Target) -> Outcome {
    t.refused(grant(123, 60), ErrorCode::LeaseExist).await
}

async fn an_id_may_be_negative(t: &Target) -> Outcome {
    same("id", t.ok(grant(-9, 60)).await?.id, -9)
}

async fn the_ttl_has_a_maximum(t: &Target) -> Outcome {
    same("time to live", t.ok(grant(900, 9_000_000_000)).await?.ttl, 9_000_000_000)?;
    t.refused(grant(901, 9_000_000_001), ErrorCode::LeaseTtlTooLarge).await
}

async fn the_ttl_is_checked_before_the_id(t: &Target) -> Outcome {
    t.refused(grant(123, 9_000_000_001), ErrorCode::LeaseTtlTooLarge).await
}

async fn grants_make_no_revision(t: &Target) -> Outcome {
    same("revision", t.revision().await?, 1)
}

async fn an_unknown_lease_has_ttl_minus_one(t: &Target) -> Outcome {
    for id in [99_999, 0] {
        let answer = t.ok(time_to_live(id)).await?;
        same("lease", (answer.id, answer.ttl, answer.granted_ttl, answer.keys.len()), (id, -1, 0, 0))?;
    }
    Ok(())
}

async fn remaining_and_granted_ttl_are_told(t: &Target) -> Outcome {
    // The cases before this one may have taken more than a second, so its time begins again.
    let since = Instant::now();
    same("renewal", t.renew(123).await?, 60)?;
    let answer = without_keys(t, 123).await?;
    let least = 59 - since.elapsed().as_secs().cast_signed();
    holds("59 or 60 of 60", (least..=60).contains(&answer.ttl) && answer.granted_ttl == 60, &answer)?;
    same("keys", answer.keys.len(), 0)
}

async fn without_keys(t: &Target, id: i64) -> Result<LeaseTimeToLiveResponse, Difference> {
    t.ok(LeaseTimeToLiveRequest { id, keys: false }).await
}

/// The keys of a lease, sorted.
async fn keys(t: &Target, id: i64) -> Result<Vec<String>, Difference> {
    let mut keys: Vec<String> = t.ok(time_to_live(id)).await?.keys.iter().map(|key| text(key)).collect();
    keys.sort();
    Ok(keys)
}

async fn keys_are_told_when_asked_for(t: &Target) -> Outcome {
    t.ok(put("x", "1").lease(123)).await?;
    t.ok(put("w", "1").lease(123)).await?;
    same("keys", keys(t, 123).await?, ["w", "x"])
}

async fn keys_are_left_out_otherwise(t: &Target) -> Outcome {
    same("keys", without_keys(t, 123).await?.keys.len(), 0)
}

async fn leases_are_listed_by_remaining_time(t: &Target) -> Outcome {
    for (id, ttl) in [(1301, 500), (1302, 300), (1303, 8_000_000), (1304, 100)] {
        t.ok(grant(id, ttl)).await?;
    }
    let answer = t.ok(LeaseLeasesRequest {}).await?;
    let ids: Vec<i64> = answer.leases.iter().map(|lease| lease.id).collect();
    // Leases with a time to live of two seconds expire about now, so they may be listed or not.
    let long: Vec<i64> = ids.iter().copied().filter(|id| *id < 10_000).collect();
    let is_60 = |id: &i64| [123, -9].contains(id);
    same(
        "ids by time left",
        long.iter().copied().filter(|id| !is_60(id)).collect::<Vec<_>>(),
        [1304, 1302, 1301, 1303, 900],
    )?;
    holds("the shortest first", long.iter().take(2).all(is_60), &long)?;
    same("revision", rev(&answer.header), 1)
}

async fn a_keepalive_tells_the_full_ttl(t: &Target) -> Outcome {
    same("time to live", t.renew(123).await?, 60)
}

async fn a_keepalive_of_an_unknown_lease_tells_zero(t: &Target) -> Outcome {
    let mut s = t.open::<LeaseKeepAliveRequest>();
    for id in [4242, 0] {
        let answer = s.renew(id).await?;
        same("answer", (answer.id, answer.ttl, rev(&answer.header)), (id, 0, 1))?;
    }
    Ok(())
}

async fn keepalives_are_answered_in_order(t: &Target) -> Outcome {
    t.ok(grant(500, 70)).await?;
    let mut s = t.open::<LeaseKeepAliveRequest>();
    for id in [123, 4242, 500] {
        s.send(LeaseKeepAliveRequest { id });
    }
    for expected in [(123, 60), (4242, 0), (500, 70)] {
        let answer = s.message().await?;
        same("answer", (answer.id, answer.ttl), expected)?;
    }
    Ok(())
}

async fn a_half_close_ends_the_stream(t: &Target) -> Outcome {
    let mut s = t.open::<LeaseKeepAliveRequest>();
    s.renew(123).await?;
    s.half_close();
    same("end", s.end().await?, Status::ok())?;
    // Requests on their way are answered first.
    let mut s = t.open::<LeaseKeepAliveRequest>();
    s.send(LeaseKeepAliveRequest { id: 123 });
    s.send(LeaseKeepAliveRequest { id: 4242 });
    s.half_close();
    let (answers, end) = s.rest().await?;
    let ids: Vec<i64> = answers.iter().map(|answer| answer.id).collect();
    same("answers and end", (ids, end), (vec![123, 4242], Status::ok()))
}

async fn a_revoke_deletes_the_keys(t: &Target) -> Outcome {
    same("revision before", t.revision().await?, 3)?;
    let answer = t.ok(LeaseRevokeRequest { id: 123 }).await?;
    same("revision", rev(&answer.header), 4)?;
    same("keys left", t.ok(span("w", "y")).await?.count, 0)
}

async fn revoking_an_unknown_lease_is_refused(t: &Target) -> Outcome {
    for id in [123, 888, 0] {
        t.refused(LeaseRevokeRequest { id }, ErrorCode::LeaseNotFound).await?;
    }
    Ok(())
}

async fn a_revoke_without_keys_makes_no_revision(t: &Target) -> Outcome {
    t.ok(grant(20, 60)).await?;
    let answer = t.ok(LeaseRevokeRequest { id: 20 }).await?;
    same("revision", rev(&answer.header), 4)?;
    same("revision", t.revision().await?, 4)
}

async fn a_revoked_id_can_be_granted_again(t: &Target) -> Outcome {
    same("id", t.ok(grant(123, 60)).await?.id, 123)?;
    same("keys", keys(t, 123).await?.len(), 0)
}

async fn a_transaction_attaches_and_a_deletion_detaches(t: &Target) -> Outcome {
    t.ok(grant(777, 60)).await?;
    t.ok(then([put("tl", "1").lease(777).op()])).await?;
    same("keys", keys(t, 777).await?, ["tl"])?;
    t.ok(delete("tl")).await?;
    same("keys", keys(t, 777).await?.len(), 0)?;
    let answer = t.ok(put("tl", "2")).await?;
    let r = rev(&answer.header);
    same("keys", keys(t, 777).await?.len(), 0)?;
    let found = t.ok(range("tl")).await?;
    same("pairs", found.kvs.iter().map(kv).collect::<Vec<_>>(), vec![("tl=2".to_string(), r, r, 1, 0)])
}

async fn a_detached_key_outlives_the_lease(t: &Target) -> Outcome {
    let r = t.revision().await?;
    same("revision", rev(&t.ok(LeaseRevokeRequest { id: 777 }).await?.header), r)?;
    same("keys left", t.ok(range("tl")).await?.count, 1)
}

async fn time_to_live_tells_the_revision(t: &Target) -> Outcome {
    let r = t.revision().await?;
    same("revision", rev(&t.ok(time_to_live(5)).await?.header), r)
}

async fn the_minimum_ttl_follows_the_election_timeout(t: &Target) -> Outcome {
    same("time to live", t.ok(grant(0, 1)).await?.ttl, 8)
}
