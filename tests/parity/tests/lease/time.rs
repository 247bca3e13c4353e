//! How leases expire, and what delays it.

use std::time::{Duration, Instant};

use parity::semantics::answer::{holds, text};
use parity::semantics::request::{
    Op, PutOptions, RangeOptions, grant, prefix, put, range, then, time_to_live,
};
use parity::semantics::streams::At;
use parity::semantics::{Difference, Group, Outcome, Side, Target, same};

/// What a busy machine may add.
const SLACK: Duration = Duration::from_secs(5);
/// Leases that expire together.
const MANY: usize = 1500;

pub(super) fn groups() -> Vec<Group> {
    let restart = Group::fresh("leases over a restart").cases(&["LE-026", "LE-027"], restarted);
    let alone = Group::timed("one lease").cases(&["LE-022", "LE-023", "LE-024", "LE-025"], together);
    let many = Group::timed("many leases").case("LE-030", many_leases_expire_together);
    vec![restart, alone, many]
}

/// Runs three cases at the same time, because each of them mostly waits.
async fn together(t: &Target) -> Outcome {
    let (gone, kept, cut) = tokio::join!(
        a_lease_expires_with_its_key(t),
        keepalives_keep_the_key(t),
        remaining_time_is_rounded_down(t)
    );
    gone.and(kept.at("LE-024")).and(cut.at("LE-025"))
}

async fn is_there(t: &Target, key: &str) -> Result<bool, Difference> {
    Ok(t.ok(range(key).count_only()).await?.count == 1)
}

/// Waits until a key is gone. Returns the time since `since`.
async fn gone(t: &Target, key: &str, since: Instant) -> Result<Duration, Difference> {
    while is_there(t, key).await? {
        holds("the key is gone in time", since.elapsed() < Duration::from_secs(20), key)?;
        t.sleep(Duration::from_millis(20)).await;
    }
    Ok(since.elapsed())
}

async fn a_lease_expires_with_its_key(t: &Target) -> Outcome {
    let since = Instant::now();
    t.ok(grant(22, 2)).await?;
    t.ok(put("exp", "x").lease(22)).await?;
    let took = gone(t, "exp", since).await.at("LE-022")?;
    let limits = Duration::from_secs(2)..Duration::from_millis(3500) + SLACK;
    holds("gone between 2.0 and 3.5 s", limits.contains(&took), took).at("LE-022")?;
    let answer = t.ok(time_to_live(22)).await?;
    same("time to live", (answer.ttl, answer.granted_ttl), (-1, 0)).at("LE-023")?;
    same("renewal", t.renew(22).await?, 0).at("LE-023")
}

async fn keepalives_keep_the_key(t: &Target) -> Outcome {
    // Longer than a busy machine stands still between two renewals, and shorter than all of them take.
    t.ok(grant(24, 5)).await?;
    t.ok(put("kept", "x").lease(24)).await?;
    let mut s = t.open::<api::etcdserverpb::LeaseKeepAliveRequest>();
    for _ in 0..15 {
        t.sleep(Duration::from_millis(500)).await;
        same("renewal", s.renew(24).await?.ttl, 5)?;
    }
    holds("the key is there", is_there(t, "kept").await?, "no key")
}

async fn remaining_time_is_rounded_down(t: &Target) -> Outcome {
    // The fewest whole seconds that can be left of ten. A slow machine may have used up more than one.
    let left = |since: Instant| 9 - since.elapsed().as_secs().cast_signed();
    let since = Instant::now();
    t.ok(grant(25, 10)).await?;
    t.sleep(Duration::from_millis(1200)).await;
    let answer = t.ok(time_to_live(25)).await?;
    same("granted", answer.granted_ttl, 10)?;
    holds("time to live after 1.2 s", (left(since)..=8).contains(&answer.ttl), &answer)?;
    let since = Instant::now();
    same("renewal", t.renew(25).await?, 10)?;
    let ttl = t.ok(time_to_live(25)).await?.ttl;
    holds("time to live after a renewal", (left(since)..=9).contains(&ttl), ttl)
}

async fn restarted(t: &Target) -> Outcome {
    t.ok(grant(26, 20)).await?;
    t.ok(put("pers", "x").lease(26)).await?;
    t.sleep(Duration::from_secs(4)).await;
    let since = Instant::now();
    t.kill_and_start().await;
    t.sleep(Duration::from_millis(1500)).await;
    let answer = t.ok(time_to_live(26)).await?;
    // The fewest whole seconds that can be left if all 20 began again.
    let least = 19 - since.elapsed().as_secs().cast_signed();
    let began_again = answer.ttl >= least && answer.granted_ttl == 20;
    holds(&format!("{least} or more of 20"), began_again, &answer).at("LE-026")?;
    let keys: Vec<String> = answer.keys.iter().map(|key| text(key)).collect();
    same("keys", keys, ["pers"]).at("LE-027")?;
    let found = t.ok(range("pers")).await?;
    same("leases", found.kvs.iter().map(|kv| kv.lease).collect::<Vec<_>>(), [26]).at("LE-027")
}

/// Upstream expires leases in rounds of at most 500, one every half second. We have no such limit.
async fn many_leases_expire_together(t: &Target) -> Outcome {
    let begun = Instant::now();
    // All of them must get their keys before the first one expires, on a busy machine too.
    t.flood(MANY, |number| grant(number as i64 + 1, 12)).await?;
    // The last one expires so much later than the first.
    let apart = begun.elapsed();
    for hundred in 0..MANY / 100 {
        let puts = (0..100).map(|number| hundred * 100 + number);
        let ops = puts.map(|number| put(format!("many{number}"), "x").lease(number as i64 + 1).op());
        t.ok(then(ops)).await?;
    }
    let count = async || Ok::<_, Difference>(t.ok(prefix("many").count_only()).await?.count as usize);
    // The last time at which all of them were still there: the first round began after that.
    let mut first = Instant::now();
    loop {
        let asked = Instant::now();
        if count().await? < MANY {
            break;
        }
        first = asked;
        t.sleep(Duration::from_millis(10)).await;
    }
    loop {
        let (left, since) = (count().await?, first.elapsed());
        // The number of rounds that can have begun by now. A round takes a moment itself.
        let rounds = 1 + since.as_millis() as usize / 450;
        if t.side() == Side::Go {
            holds(&format!("at most {rounds} rounds of 500"), MANY - left <= rounds * 500, (left, since))?;
        } else {
            // Upstream has only 16 revocations in flight, so its total time measures the machine.
            let limit = Duration::from_secs(2) + SLACK + apart;
            holds("all gone about 2 s after the first", since < limit, (left, since))?;
        }
        if left == 0 {
            return Ok(());
        }
        t.sleep(Duration::from_millis(20)).await;
    }
}
