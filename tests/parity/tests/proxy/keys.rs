//! Keys behind `etcd grpc-proxy`: its cache, the errors it passes on, and namespaces.

use api::ErrorCode;
use api::error::Code;
use api::etcdserverpb::RangeRequest;
use api::etcdserverpb::compare::CompareResult;
use parity::semantics::answer::{keys, put_at, range_at, text, values};
use parity::semantics::request::{
    Op, PutOptions, RangeOptions, compact, delete_span, everything, grant, put, range, span, then,
    time_to_live, version, watch, when,
};
use parity::semantics::streams::WatchOptions;
use parity::semantics::{Group, Outcome, Status, Target, same};

use super::cases::{Front, behind, directly};

const NAMESPACE: &[&str] = &["--namespace=ns/"];

pub(crate) fn groups() -> Vec<Group> {
    let plain = Group::fresh("keys behind a proxy")
        .case("PX-030", behind(&[], puts_and_gets_pass_through))
        .case("PX-031", behind(&[], serializable_reads_come_from_the_cache))
        .case("PX-032", behind(&[], a_put_through_the_proxy_renews_the_cache))
        .case("PX-033", behind(&[], the_cache_knows_of_a_compaction))
        .case("PX-034", behind(&[], errors_keep_their_text_and_lose_their_code))
        .case("PX-055", behind(&[], range_stream_is_not_supported))
        .case("PX-058", behind(&[], an_unknown_sort_order_is_refused));
    let inside = Group::fresh("a namespace behind a proxy")
        .case("PX-035", behind(NAMESPACE, a_put_lands_in_the_namespace))
        .case("PX-036", behind(NAMESPACE, ranges_stay_in_the_namespace))
        .case("PX-037", behind(NAMESPACE, deletions_stay_in_the_namespace))
        .case("PX-038", behind(NAMESPACE, transactions_stay_in_the_namespace))
        .case("PX-039", behind(NAMESPACE, events_come_without_the_namespace))
        .case("PX-040", behind(NAMESPACE, keys_of_a_lease_come_without_the_namespace));
    vec![plain, inside]
}

/// An error of etcd's without its code.
pub(crate) fn unknown(error: ErrorCode) -> Status {
    Status::new(Code::Unknown, error.message())
}

async fn puts_and_gets_pass_through(t: &Target, _: &Front) -> Outcome {
    let revision = t.revision().await?;
    let written = t.ok(put("a", "1")).await?;
    same("revision", written.header.map(|header| header.revision), Some(revision + 1))?;
    same("past the proxy", directly(t, range("a")).await?, t.ok(range("a")).await?)
}

async fn serializable_reads_come_from_the_cache(t: &Target, _: &Front) -> Outcome {
    t.ok(put("b", "old")).await?;
    same("cached", values(&t.ok(range("b").serializable()).await?.kvs), vec!["old"])?;
    directly(t, put("b", "new")).await?;
    same("still cached", values(&t.ok(range("b").serializable()).await?.kvs), vec!["old"])?;
    same("linearizable", values(&t.ok(range("b")).await?.kvs), vec!["new"])?;
    same("cached since", values(&t.ok(range("b").serializable()).await?.kvs), vec!["new"])
}

async fn a_put_through_the_proxy_renews_the_cache(t: &Target, _: &Front) -> Outcome {
    same("before", t.ok(range("k1").serializable()).await?.count, 0)?;
    t.ok(put("k1", "v")).await?;
    same("after", values(&t.ok(range("k1").serializable()).await?.kvs), vec!["v"])
}

async fn the_cache_knows_of_a_compaction(t: &Target, _: &Front) -> Outcome {
    t.ok(put("c", "v")).await?;
    t.ok(compact(t.revision().await?)).await?;
    t.refused(range("a").at(2).serializable(), ErrorCode::Compacted).await
}

async fn errors_keep_their_text_and_lose_their_code(t: &Target, _: &Front) -> Outcome {
    t.fails(range(""), &unknown(ErrorCode::EmptyKey)).await?;
    t.fails(put("a", "1").lease(555), &unknown(ErrorCode::LeaseNotFound)).await?;
    t.fails(compact(99_999), &unknown(ErrorCode::FutureRev)).await?;
    let many = (0..129).map(|n| put(format!("k{n}"), "").op());
    t.fails(then(many), &unknown(ErrorCode::TooManyOps)).await?;
    t.fails(then([put("a", "1").op(), put("a", "2").op()]), &unknown(ErrorCode::DuplicateKey)).await
}

async fn range_stream_is_not_supported(t: &Target, _: &Front) -> Outcome {
    let (messages, status) = t.all(range("a")).await?;
    same("messages", messages.len(), 0)?;
    let text = "RangeStream is not supported by the gRPC proxy";
    same("status", status, Status::new(Code::Unimplemented, text))
}

async fn an_unknown_sort_order_is_refused(t: &Target, _: &Front) -> Outcome {
    let unsorted = RangeRequest { sort_order: 9, ..range("a") };
    t.fails(unsorted.clone(), &unknown(ErrorCode::InvalidSortOption)).await?;
    t.fails(unsorted.serializable(), &unknown(ErrorCode::InvalidSortOption)).await
}

async fn a_put_lands_in_the_namespace(t: &Target, _: &Front) -> Outcome {
    for key in ["a", "ns", "ns0", "x"] {
        directly(t, put(key, "outside")).await?;
    }
    t.ok(put("x", "1")).await?;
    same("past the proxy", values(&directly(t, range("ns/x")).await?.kvs), vec!["1"])
}

async fn ranges_stay_in_the_namespace(t: &Target, _: &Front) -> Outcome {
    t.ok(put("b", "1")).await?;
    same("all", keys(&t.ok(everything()).await?.kvs), vec!["b", "x"])?;
    same("from a key", keys(&t.ok(span("x", "\0")).await?.kvs), vec!["x"])
}

async fn deletions_stay_in_the_namespace(t: &Target, _: &Front) -> Outcome {
    same("deleted", t.ok(delete_span("\0", "\0")).await?.deleted, 2)?;
    same("left outside", keys(&directly(t, everything()).await?.kvs), vec!["a", "ns", "ns0", "x"])
}

async fn transactions_stay_in_the_namespace(t: &Target, _: &Front) -> Outcome {
    let txn = when([version("t", CompareResult::Equal, 0)], [put("t", "1").op(), range("t").op()], []);
    let answer = t.ok(txn).await?;
    same("succeeded", answer.succeeded, true)?;
    put_at(&answer, 0)?;
    same("inside", keys(&range_at(&answer, 1)?.kvs), vec!["t"])?;
    same("past the proxy", directly(t, range("ns/t")).await?.count, 1)
}

async fn events_come_without_the_namespace(t: &Target, _: &Front) -> Outcome {
    let mut stream = t.watchers();
    stream.opens(watch("t", "", 0).prev(), 0).await?;
    t.ok(put("t", "2")).await?;
    let event = stream.message().await?.events.pop().unwrap_or_default();
    let named = [event.kv, event.prev_kv].map(|kv| kv.map(|kv| (text(&kv.key), text(&kv.value))));
    same("event", named, [Some(("t".into(), "2".into())), Some(("t".into(), "1".into()))])
}

async fn keys_of_a_lease_come_without_the_namespace(t: &Target, _: &Front) -> Outcome {
    t.ok(grant(88, 60)).await?;
    t.ok(put("lk", "").lease(88)).await?;
    directly(t, put("outside", "").lease(88)).await?;
    let keys: Vec<String> = t.ok(time_to_live(88)).await?.keys.iter().map(|key| text(key)).collect();
    same("keys", keys, vec!["lk"])
}
