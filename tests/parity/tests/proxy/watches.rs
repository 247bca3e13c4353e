//! Watches behind `etcd grpc-proxy`.

use api::ErrorCode;
use parity::semantics::answer::rev;
use parity::semantics::request::{compact, put, watch};
use parity::semantics::streams::{At, WatchOptions, response};
use parity::semantics::target::Side;
use parity::semantics::{Group, Outcome, Target, same};

use super::cases::{Front, behind, directly};

pub(crate) fn groups() -> Vec<Group> {
    let watches = Group::fresh("watches behind a proxy")
        .cases(
            &["PX-041", "PX-042", "PX-043", "PX-044"],
            behind(&[], watchers_are_numbered_by_the_proxy_and_share_events),
        )
        .case("PX-045", behind(&[], empty_ranges_and_compacted_starts_are_cancelled))
        .case("PX-054", behind(&[], a_watch_may_ask_for_a_leader))
        .case("PX-056", behind(&[], a_negative_start_is_cancelled));
    vec![watches]
}

async fn watchers_are_numbered_by_the_proxy_and_share_events(t: &Target, _: &Front) -> Outcome {
    let mut stream = t.watchers();
    stream.opens(watch("w", "", 0), 0).await.at("PX-041")?;
    stream.opens(watch("w", "", 0).id(55), 1).await.at("PX-041")?;
    let revision = rev(&t.ok(put("w", "1")).await?.header);
    let mut told = [stream.next().await?, stream.next().await?];
    told.sort();
    let event = format!("w=1@{revision} @{revision}");
    same("events", told, [format!("0 {event}"), format!("1 {event}")]).at("PX-042")?;
    stream.ask_progress();
    match t.side() {
        Side::Go => stream.quiet().await.at("PX-043")?,
        Side::Ours => stream.says(&format!("-1 @{revision}")).await.at("PX-043")?,
    }
    stream.cancel(0);
    let answer = stream.message().await?;
    same("answer", (answer.watch_id, answer.canceled, answer.created), (0, true, false)).at("PX-044")
}

async fn empty_ranges_and_compacted_starts_are_cancelled(t: &Target, _: &Front) -> Outcome {
    t.ok(put("w", "2")).await?;
    let revision = rev(&t.ok(put("w", "3")).await?.header);
    directly(t, compact(revision)).await?;
    let mut stream = t.watchers();
    stream.refuses(watch("b", "a", 0), "").await?;
    stream.opens(watch("w", "", revision - 1), 0).await?;
    let answer = stream.message().await?;
    let ended = (answer.watch_id, answer.canceled, answer.compact_revision);
    same(&response(&answer), ended, (0, true, revision))
}

async fn a_watch_may_ask_for_a_leader(t: &Target, _: &Front) -> Outcome {
    let mut stream = t.open_with(&[("hasleader", b"true")]);
    stream.opens(watch("w", "", 0), 0).await
}

async fn a_negative_start_is_cancelled(t: &Target, _: &Front) -> Outcome {
    let mut stream = t.watchers();
    stream.refuses(watch("a", "", -1), ErrorCode::Compacted.message()).await?;
    stream.opens(watch("a", "", 0), 0).await
}
