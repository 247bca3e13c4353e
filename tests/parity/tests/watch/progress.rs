//! Progress, asked for and periodic.

use std::time::{Duration, Instant};

use parity::semantics::answer::holds;
use parity::semantics::request::{put, watch};
use parity::semantics::streams::{At, WatchOptions};
use parity::semantics::target::ANSWER_LIMIT;
use parity::semantics::{Group, Outcome, Received, Target, same};

const EVERY_SECOND: &[&str] = &["--watch-progress-notify-interval=1s"];
/// Longer than two intervals with all that is added to them.
const TWO_TICKS: Duration = Duration::from_millis(2500);
/// One interval, less what clocks may differ by.
const TICK: Duration = Duration::from_millis(950);

pub(super) fn groups() -> Vec<Group> {
    let busy = Group::timed("periodic progress")
        .flags(EVERY_SECOND)
        .cases(&["WA-034", "WA-035", "WA-036"], periodic);
    let idle = Group::timed("a start that is not reached yet")
        .flags(EVERY_SECOND)
        .case("WA-067", progress_begins_at_the_start_revision)
        .case("WA-070", a_watcher_of_the_next_revision_waits_for_a_write);
    let asked = Group::shared("progress asked for")
        .case("WA-037", a_stream_without_watchers_is_told_no_progress)
        .case("WA-038", progress_is_told_once_for_the_stream)
        .case("WA-066", a_future_watcher_holds_progress_back);
    vec![busy, idle, asked]
}

/// Runs three cases at the same time, because each of them mostly waits.
async fn periodic(t: &Target) -> Outcome {
    let (told, not_told, busy) = tokio::join!(
        an_idle_watcher_is_told_progress(t),
        progress_needs_the_flag(t),
        a_busy_watcher_is_told_no_progress(t)
    );
    told.at("WA-034").and(not_told.at("WA-035")).and(busy.at("WA-036"))
}

async fn an_idle_watcher_is_told_progress(t: &Target) -> Outcome {
    let opened = Instant::now();
    let mut s = t.watchers();
    s.opens(watch("other", "", 0).notify(), 0).await?;
    let mut last = Instant::now();
    for number in 1..=3 {
        let answer = s.message().await?;
        let is_progress =
            !answer.created && !answer.canceled && answer.events.is_empty() && answer.watch_id == 0;
        holds("progress of watcher 0", is_progress, &answer)?;
        let took = last.elapsed();
        last += took;
        // 1.0 to 1.1 s, longer on a busy machine, and shorter if the previous notification was late. Intervals count
        // from when the stream was opened, and so none can come too soon.
        let since = opened.elapsed();
        holds("an interval", since > TICK * number && took < Duration::from_millis(3000), (took, since))?;
    }
    Ok(())
}

async fn progress_needs_the_flag(t: &Target) -> Outcome {
    let mut s = t.watchers();
    s.opens(watch("other", "", 0), 0).await?;
    s.silent(TWO_TICKS).await
}

async fn a_busy_watcher_is_told_no_progress(t: &Target) -> Outcome {
    // The last event was sent after this.
    let mut last = Instant::now();
    let mut s = t.watchers();
    s.opens(watch("k", "", 0).notify(), 0).await?;
    for value in 0..16 {
        let begun = Instant::now();
        t.ok(put("k", value.to_string())).await?;
        let mut is_told = false;
        loop {
            match s.receive(if is_told { Duration::from_millis(250) } else { ANSWER_LIMIT }).await {
                Received::Message(answer) if !is_told && answer.events.len() == 1 => {
                    (is_told, last) = (true, begun);
                }
                // A write may take longer than an interval, which is then one without events.
                Received::Message(answer) => {
                    holds("only events", answer.events.is_empty() && last.elapsed() > TICK, &answer)?;
                }
                Received::Silence if is_told => break,
                other => return holds("an event", false, other),
            }
        }
    }
    Ok(())
}

async fn a_stream_without_watchers_is_told_no_progress(t: &Target) -> Outcome {
    let mut s = t.watchers();
    s.ask_progress();
    s.quiet().await?;
    // The stream still works.
    s.opens(watch("p37", "", 0), 0).await
}

async fn progress_is_told_once_for_the_stream(t: &Target) -> Outcome {
    let mut s = t.watchers();
    s.opens(watch("p38", "", 0), 0).await?;
    s.opens(watch("q38", "q39", 0), 1).await?;
    s.ask_progress();
    let r = t.revision().await?;
    s.says(&format!("-1 @{r}")).await?;
    s.quiet().await
}

async fn a_future_watcher_holds_progress_back(t: &Target) -> Outcome {
    let mut s = t.watchers();
    s.opens(watch("p66", "", 0), 0).await?;
    let r = t.revision().await?;
    s.opens(watch("q66", "", r + 100), 1).await?;
    s.ask_progress();
    s.quiet().await?;
    s.cancel(1);
    s.says(&format!("1 canceled @{r}")).await?;
    s.ask_progress();
    s.says(&format!("-1 @{r}")).await
}

async fn progress_begins_at_the_start_revision(t: &Target) -> Outcome {
    let mut s = t.watchers();
    let r = t.revision().await?;
    s.opens(watch("w67", "", r + 2).notify(), 0).await?;
    s.silent(TWO_TICKS).await?;
    t.ok(put("x67", "1")).await?;
    t.ok(put("x67", "2")).await?;
    let since = Instant::now();
    s.says(&format!("0 @{}", r + 2)).await?;
    holds("progress with the next tick", since.elapsed() < Duration::from_millis(3000), since.elapsed())
}

async fn a_watcher_of_the_next_revision_waits_for_a_write(t: &Target) -> Outcome {
    let mut s = t.watchers();
    let r = t.revision().await?;
    s.opens(watch("w70", "", r + 1).notify(), 0).await?;
    s.ask_progress();
    s.silent(TWO_TICKS).await?;
    s.ask_progress();
    s.quiet().await?;
    t.ok(put("x70", "1")).await?;
    s.ask_progress();
    // Ticks may come between.
    let tick = format!("0 @{}", r + 1);
    let mut said = s.next().await?;
    while said == tick {
        said = s.next().await?;
    }
    same("progress asked for", said, format!("-1 @{}", r + 1))?;
    s.says(&tick).await
}
