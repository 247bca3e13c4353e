//! Creating and cancelling watchers: ids, ranges, filters, refusals.

use std::time::Duration;

use api::ErrorCode;
use api::error::Code;
use api::etcdserverpb::WatchRequest;
use parity::semantics::answer::holds;
use parity::semantics::request::Op;
use parity::semantics::request::{delete, put, then, watch};
use parity::semantics::streams::{At, WatchOptions};
use parity::semantics::target::ANSWER_LIMIT;
use parity::semantics::{Group, Outcome, Received, Target, same};

const DUPLICATE: &str = "mvcc: duplicate watch ID provided on the WatchStream";
const EMPTY: &str = "mvcc: watcher range is empty";

pub(super) fn groups() -> Vec<Group> {
    let past = Group::fresh("five writes")
        .setup(five_writes)
        .cases(&["WA-001", "WA-002", "WA-003", "WA-004", "WA-005", "WA-006", "WA-007", "WA-008"], ids)
        .case("WA-009", history_comes_in_one_response)
        .case("WA-010", history_has_previous_values)
        .case("WA-011", puts_can_be_filtered_out)
        .case("WA-012", deletions_can_be_filtered_out)
        .case("WA-013", both_filters_leave_nothing)
        .case("WA-014", a_watch_may_start_at_the_current_revision)
        .case("WA-023", a_negative_start_is_cancelled)
        .case("WA-015", a_watch_may_start_at_the_next_revision)
        .case("WA-016", a_future_start_skips_what_comes_before);
    let live = Group::shared("ranges and streams")
        .case("WA-017", the_empty_key_is_the_zero_byte)
        .case("WA-018", the_empty_key_with_an_open_end_is_everything)
        .case("WA-019", an_empty_range_is_cancelled)
        .case("WA-024", an_unknown_filter_is_ignored)
        .case("WA-025", an_empty_request_is_ignored)
        .case("WA-026", events_go_on_after_a_half_close)
        .case("WA-027", a_cancelled_watcher_gets_nothing)
        .case("WA-046", the_client_may_cancel_the_stream)
        .case("WA-051", an_open_end_reaches_past_the_highest_byte);
    let stop = Group::fresh("end of the process").case("WA-048", a_server_that_stops_ends_the_stream);
    vec![past, live, stop]
}

/// Revisions 2 to 6.
async fn five_writes(t: &Target) -> Outcome {
    for value in ["0", "1", "2"] {
        t.ok(put("a", value)).await?;
    }
    t.ok(put("b", "x")).await?;
    let deleted = t.ok(delete("a")).await?;
    same("revision", deleted.header.map(|header| header.revision), Some(6))
}

async fn ids(t: &Target) -> Outcome {
    let mut s = t.watchers();
    s.creates(watch("a", "", 0), "0 created @6").await.at("WA-001")?;
    s.creates(watch("a", "", 0), "1 created @6").await.at("WA-002")?;
    s.creates(watch("a", "", 0).id(7), "7 created @6").await.at("WA-003")?;
    s.refuses(watch("a", "", 0).id(7), DUPLICATE).await.at("WA-003")?;
    s.creates(watch("b", "", 0).id(2), "2 created @6").await.at("WA-004")?;
    s.creates(watch("b", "", 0), "3 created @6").await.at("WA-004")?;
    s.creates(watch("b", "", 0).id(-1), "-1 created @6").await.at("WA-005")?;
    s.refuses(watch("b", "", 0).id(-1), DUPLICATE).await.at("WA-005")?;
    s.creates(watch("b", "", 0).id(-5), "-5 created @6").await.at("WA-005")?;
    s.cancel(1);
    s.says("1 canceled @6").await.at("WA-006")?;
    s.cancel(1);
    s.cancel(99);
    s.quiet().await.at("WA-007")?;
    s.creates(watch("a", "", 0), "4 created @6").await.at("WA-008")?;
    s.creates(watch("a", "", 0).id(1), "1 created @6").await.at("WA-008")
}

async fn history_comes_in_one_response(t: &Target) -> Outcome {
    let mut s = t.watchers();
    s.creates(watch("a", "", 2), "0 created @6").await?;
    s.says("0 a=0@2 a=1@3v2c2 a=2@4v3c2 a-@6 @6").await?;
    s.quiet().await
}

async fn history_has_previous_values(t: &Target) -> Outcome {
    let mut s = t.watchers();
    s.creates(watch("a", "", 2).prev(), "0 created @6").await?;
    s.says("0 a=0@2 a=1@3v2c2<a=0@2 a=2@4v3c2<a=1@3v2c2 a-@6<a=2@4v3c2 @6").await
}

async fn puts_can_be_filtered_out(t: &Target) -> Outcome {
    let mut s = t.watchers();
    s.creates(watch("a", "", 2).filters(&[0]), "0 created @6").await?;
    s.says("0 a-@6 @6").await
}

async fn deletions_can_be_filtered_out(t: &Target) -> Outcome {
    let mut s = t.watchers();
    s.creates(watch("a", "", 2).filters(&[1]), "0 created @6").await?;
    s.says("0 a=0@2 a=1@3v2c2 a=2@4v3c2 @6").await
}

async fn both_filters_leave_nothing(t: &Target) -> Outcome {
    let mut s = t.watchers();
    s.creates(watch("a", "", 2).filters(&[0, 1]), "0 created @6").await?;
    s.quiet().await
}

async fn a_watch_may_start_at_the_current_revision(t: &Target) -> Outcome {
    let mut s = t.watchers();
    s.creates(watch("a", "", 6), "0 created @6").await?;
    s.says("0 a-@6 @6").await
}

async fn a_watch_may_start_at_the_next_revision(t: &Target) -> Outcome {
    let mut s = t.watchers();
    s.creates(watch("a", "", 7), "0 created @6").await?;
    t.ok(put("a", "7")).await?;
    s.says("0 a=7@7 @7").await
}

async fn a_future_start_skips_what_comes_before(t: &Target) -> Outcome {
    let mut s = t.watchers();
    s.creates(watch("a", "", 10), "0 created @7").await?;
    for value in ["8", "9", "10", "11"] {
        t.ok(put("a", value)).await?;
    }
    s.says("0 a=10@10v4c7 @10").await?;
    s.says("0 a=11@11v5c7 @11").await?;
    s.quiet().await
}

async fn the_empty_key_is_the_zero_byte(t: &Target) -> Outcome {
    let mut s = t.watchers();
    s.opens(watch("", "", 0), 0).await?;
    let r = t.revision().await?;
    t.ok(put("\0", "x")).await?;
    t.ok(put("q17", "x")).await?;
    s.says(&format!("0 \\x00=x@{0} @{0}", r + 1)).await?;
    s.quiet().await
}

async fn the_empty_key_with_an_open_end_is_everything(t: &Target) -> Outcome {
    let mut s = t.watchers();
    s.opens(watch("", "\0", 0), 0).await?;
    let r = t.revision().await?;
    t.ok(put("zz18", "x")).await?;
    s.says(&format!("0 zz18=x@{0} @{0}", r + 1)).await
}

async fn an_empty_range_is_cancelled(t: &Target) -> Outcome {
    let mut s = t.watchers();
    s.refuses(watch("b", "a", 0), EMPTY).await?;
    s.refuses(watch("b", "b", 0), EMPTY).await?;
    // Requests that failed took no id.
    s.opens(watch("b", "", 0), 0).await
}

async fn a_negative_start_is_cancelled(t: &Target) -> Outcome {
    let mut s = t.watchers();
    s.refuses(watch("a", "", -1), ErrorCode::Compacted.message()).await?;
    s.creates(watch("a", "", 6), "0 created @6").await?;
    s.says("0 a-@6 @6").await
}

async fn an_unknown_filter_is_ignored(t: &Target) -> Outcome {
    let mut s = t.watchers();
    s.opens(watch("f24", "", 0).filters(&[9]), 0).await?;
    let r = t.revision().await?;
    t.ok(then([put("f24", "x").op(), delete("g24").op()])).await?;
    s.says(&format!("0 f24=x@{0} @{0}", r + 1)).await
}

async fn an_empty_request_is_ignored(t: &Target) -> Outcome {
    let mut s = t.watchers();
    s.send(WatchRequest::default());
    s.opens(watch("a25", "", 0), 0).await?;
    s.quiet().await
}

async fn events_go_on_after_a_half_close(t: &Target) -> Outcome {
    let mut s = t.watchers();
    s.opens(watch("hc", "", 0), 0).await?;
    s.half_close();
    s.quiet().await?;
    let r = t.revision().await?;
    t.ok(put("hc", "x")).await?;
    s.says(&format!("0 hc=x@{0} @{0}", r + 1)).await
}

async fn a_cancelled_watcher_gets_nothing(t: &Target) -> Outcome {
    let mut s = t.watchers();
    s.opens(watch("cx", "", 0), 0).await?;
    s.cancel(0);
    let r = t.revision().await?;
    s.says(&format!("0 canceled @{r}")).await?;
    t.ok(put("cx", "x")).await?;
    s.quiet().await
}

/// The client makes up the status of a call that it cancels. What the server shows is that it releases the
/// stream, and that the connection goes on.
async fn the_client_may_cancel_the_stream(t: &Target) -> Outcome {
    // The streams of earlier cases may still be closing.
    streams_are(t, 0.0).await?;
    let mut s = t.watchers();
    s.opens(watch("c46", "", 0), 0).await?;
    streams_are(t, 1.0).await?;
    drop(s);
    streams_are(t, 0.0).await?;
    t.ok(put("c46", "x")).await.map(drop)
}

/// Waits until the server counts so many streams of watchers.
async fn streams_are(t: &Target, expected: f64) -> Outcome {
    let mut count = None;
    for _ in 0..500 {
        let (status, text) = t.member(|member| member.http("/metrics")).unwrap_or_default();
        same("status of /metrics", status, 200)?;
        let line = text.lines().find_map(|line| line.strip_prefix("etcd_debugging_mvcc_watch_stream_total "));
        count = line.and_then(|number| number.parse::<f64>().ok());
        if count == Some(expected) {
            return Ok(());
        }
        t.sleep(Duration::from_millis(20)).await;
    }
    same("streams of watchers", count, Some(expected))
}

async fn a_server_that_stops_ends_the_stream(t: &Target) -> Outcome {
    let mut s = t.watchers();
    s.opens(watch("a", "", 0), 0).await?;
    t.member(|member| member.signal(15));
    // Go waits seven seconds for the end of open streams.
    match s.receive(ANSWER_LIMIT).await {
        // Go closes the connection under the stream, for which this client has a code of its own.
        Received::End(status) if status.message.starts_with("h2 protocol error") => Ok(()),
        Received::End(status) => holds("Unavailable", status.code == Code::Unavailable, status),
        other => holds("the end of the stream", false, other),
    }
}

async fn an_open_end_reaches_past_the_highest_byte(t: &Target) -> Outcome {
    let mut s = t.watchers();
    s.opens(watch(b"\xff", "\0", 0), 0).await?;
    let r = t.revision().await?;
    t.ok(put(b"\xff\xff", "x")).await?;
    t.ok(put("a51", "x")).await?;
    s.says(&format!("0 \\xff\\xff=x@{0} @{0}", r + 1)).await?;
    s.quiet().await
}
