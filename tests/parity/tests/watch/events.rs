//! What arrives: one response for the events of a revision, previous pairs, fragments, long histories.

use api::etcdserverpb::WatchResponse;
use parity::semantics::answer::{holds, rev};
use parity::semantics::request::{Op, PutOptions, create, delete, delete_span, grant, put, then, watch};
use parity::semantics::streams::{WatchOptions, Watchers};
use parity::semantics::target::Side;
use parity::semantics::{Difference, Group, Outcome, Target, same};

/// Writes of the long history.
const LONG: usize = 2500;

pub(super) fn groups() -> Vec<Group> {
    let live = Group::shared("live events")
        .case("WA-020", a_transaction_is_one_response)
        .case("WA-021", a_key_created_again_has_no_previous_value)
        .case("WA-022", a_deleted_range_is_one_response)
        .case("WA-043", each_watcher_gets_its_own_response)
        .case("WA-044", a_revoke_is_one_sorted_response)
        .case("WA-045", putting_the_same_value_is_an_event)
        .case("WA-047", a_thousand_watchers_share_a_stream);
    let large = Group::fresh("five large keys")
        .setup(large_keys)
        .case("WA-039", large_responses_come_in_fragments)
        .case("WA-040", without_the_flag_there_are_no_fragments)
        .case("WA-071", fragments_of_two_watchers_do_not_mix);
    let long = Group::fresh("a long history")
        .setup(long_history)
        .case("WA-041", long_history_comes_in_thousands)
        .case("WA-042", progress_never_overtakes_history);
    vec![long, large, live]
}

async fn a_transaction_is_one_response(t: &Target) -> Outcome {
    let mut s = t.watchers();
    s.opens(watch("m", "p", 0), 0).await?;
    let r = t.revision().await?;
    t.ok(then([put("m1", "1").op(), put("n1", "2").op(), put("z", "3").op(), delete("q").op()])).await?;
    t.ok(put("p", "4")).await?;
    s.says(&format!("0 m1=1@{0} n1=2@{0} @{0}", r + 1)).await?;
    s.quiet().await
}

async fn a_key_created_again_has_no_previous_value(t: &Target) -> Outcome {
    t.ok(put("v21", "0")).await?;
    let r = t.revision().await?;
    let mut s = t.watchers();
    s.opens(watch("v21", "", 0).prev(), 0).await?;
    t.ok(put("v21", "1")).await?;
    t.ok(delete("v21")).await?;
    t.ok(put("v21", "2")).await?;
    s.says(&format!("0 v21=1@{0}v2c{r}<v21=0@{r} @{0}", r + 1)).await?;
    s.says(&format!("0 v21-@{0}<v21=1@{1}v2c{r} @{0}", r + 2, r + 1)).await?;
    s.says(&format!("0 v21=2@{0} @{0}", r + 3)).await
}

async fn a_deleted_range_is_one_response(t: &Target) -> Outcome {
    for key in ["r1", "r2", "r3"] {
        t.ok(put(key, "x")).await?;
    }
    let r = t.revision().await?;
    let mut s = t.watchers();
    s.opens(watch("r", "s", 0), 0).await?;
    t.ok(delete_span("r", "s")).await?;
    s.says(&format!("0 r1-@{0} r2-@{0} r3-@{0} @{0}", r + 1)).await?;
    s.quiet().await
}

async fn each_watcher_gets_its_own_response(t: &Target) -> Outcome {
    let mut s = t.watchers();
    s.opens(watch("d43", "", 0), 0).await?;
    s.opens(watch("d43", "", 0), 1).await?;
    let r = t.revision().await? + 1;
    t.ok(put("d43", "x")).await?;
    let mut said = [s.next().await?, s.next().await?];
    said.sort();
    same("answers", said, [format!("0 d43=x@{r} @{r}"), format!("1 d43=x@{r} @{r}")])?;
    s.quiet().await
}

async fn a_revoke_is_one_sorted_response(t: &Target) -> Outcome {
    t.ok(grant(44, 600)).await?;
    t.ok(put("le2", "2").lease(44)).await?;
    t.ok(put("le1", "1").lease(44)).await?;
    let r = t.revision().await?;
    let mut s = t.watchers();
    s.opens(watch("le", "lf", 0).prev(), 0).await?;
    t.ok(api::etcdserverpb::LeaseRevokeRequest { id: 44 }).await?;
    s.says(&format!("0 le1-@{0}<le1=1@{r}l44 le2-@{0}<le2=2@{1}l44 @{0}", r + 1, r - 1)).await?;
    s.quiet().await
}

async fn putting_the_same_value_is_an_event(t: &Target) -> Outcome {
    t.ok(put("sv", "1")).await?;
    let r = t.revision().await?;
    let mut s = t.watchers();
    s.opens(watch("sv", "", 0), 0).await?;
    t.ok(put("sv", "1")).await?;
    s.says(&format!("0 sv=1@{0}v2c{r} @{0}", r + 1)).await
}

async fn a_thousand_watchers_share_a_stream(t: &Target) -> Outcome {
    const WATCHERS: i64 = 1000;
    let mut s = t.watchers();
    for _ in 0..WATCHERS {
        s.send(create(watch("w47", "", 0)));
    }
    for id in 0..WATCHERS {
        let answer = s.message().await?;
        holds("the created answers in order", answer.created && answer.watch_id == id, answer)?;
    }
    let r = t.revision().await? + 1;
    t.ok(put("w47", "x")).await?;
    let mut ids = Vec::new();
    for _ in 0..WATCHERS {
        let answer = s.message().await?;
        same(
            "answer",
            parity::semantics::streams::response(&answer),
            format!("{} w47=x@{r} @{r}", answer.watch_id),
        )?;
        ids.push(answer.watch_id);
    }
    ids.sort_unstable();
    same("ids", ids, (0..WATCHERS).collect::<Vec<_>>())?;
    s.quiet().await
}

/// Revisions 2 to 6, of 700 kB each.
async fn large_keys(t: &Target) -> Outcome {
    for number in 0..5 {
        t.ok(put(format!("big{number}"), vec![b'x'; 700_000])).await?;
    }
    Ok(())
}

/// How many events each response has, whether it is a fragment, and its revision.
fn parts(answers: &[WatchResponse]) -> Vec<(usize, bool, i64)> {
    answers.iter().map(|answer| (answer.events.len(), answer.fragment, rev(&answer.header))).collect()
}

async fn large_responses_come_in_fragments(t: &Target) -> Outcome {
    let mut s = t.watchers();
    s.opens(watch("big", "bih", 2).fragments(), 0).await?;
    let answers = [s.message().await?, s.message().await?, s.message().await?];
    same("parts", parts(&answers), vec![(2, true, 6), (2, true, 6), (1, false, 6)])?;
    let ids: Vec<i64> = answers.iter().map(|answer| answer.watch_id).collect();
    same("ids", ids, vec![0, 0, 0])?;
    s.quiet().await
}

async fn without_the_flag_there_are_no_fragments(t: &Target) -> Outcome {
    let mut s = t.watchers();
    s.opens(watch("big", "bih", 2), 0).await?;
    same("parts", parts(&[s.message().await?]), vec![(5, false, 6)])?;
    s.quiet().await
}

/// Go's client puts parts together that follow each other. Once it got those of two watchers by turns, and lost events.
async fn fragments_of_two_watchers_do_not_mix(t: &Target) -> Outcome {
    let mut s = t.watchers();
    s.opens(watch("big", "bih", 0).prev().fragments(), 0).await?;
    s.opens(watch("big", "bih", 0).prev().fragments(), 1).await?;
    let r = t.revision().await? + 1;
    t.ok(delete_span("big", "bih")).await?;
    let mut ids = Vec::new();
    for _ in 0..2 {
        let answers = [s.message().await?, s.message().await?, s.message().await?];
        same("parts", parts(&answers), vec![(2, true, r), (2, true, r), (1, false, r)])?;
        let [first, rest @ ..] = answers.map(|answer| answer.watch_id);
        same("ids of the parts", rest, [first; 2])?;
        ids.push(first);
    }
    ids.sort_unstable();
    same("ids", ids, vec![0, 1])?;
    s.quiet().await
}

/// Revisions 2 to 2501, all of one key.
async fn long_history(t: &Target) -> Outcome {
    t.flood(LONG, |number| put("bt", number.to_string())).await
}

async fn long_history_comes_in_thousands(t: &Target) -> Outcome {
    let current = LONG as i64 + 1;
    let mut s = t.watchers();
    s.creates(watch("bt", "", 2), &format!("0 created @{current}")).await?;
    let answers = [s.message().await?, s.message().await?, s.message().await?];
    // Upstream's headers are ahead of the events that follow.
    let [first, second] = if t.side() == Side::Go { [current; 2] } else { [1001, 2001] };
    same("parts", parts(&answers), vec![(1000, false, first), (1000, false, second), (500, false, current)])?;
    let revisions: Vec<i64> = answers.iter().flat_map(mod_revisions).collect();
    same("revisions", revisions, (2..=current).collect::<Vec<_>>())?;
    s.quiet().await
}

fn mod_revisions(answer: &WatchResponse) -> impl Iterator<Item = i64> {
    answer.events.iter().filter_map(|event| event.kv.as_ref()).map(|kv| kv.mod_revision)
}

async fn progress_never_overtakes_history(t: &Target) -> Outcome {
    let mut s = t.watchers();
    s.send(create(watch("bt", "", 2)));
    s.ask_progress();
    let created = s.message().await?;
    holds("created first", created.created, &created)?;
    all_before_progress(&mut s).await
}

async fn all_before_progress(s: &mut Watchers) -> Outcome {
    let mut events = 0;
    while events < LONG {
        let answer = s.message().await?;
        if answer.events.is_empty() {
            return Err(Difference(format!("progress @{} after {events} events", rev(&answer.header))));
        }
        events += answer.events.len();
    }
    if let parity::semantics::Received::Message(answer) = s.receive(parity::semantics::streams::QUIET).await {
        let said = parity::semantics::streams::response(&answer);
        same("progress after all events", said, format!("-1 @{}", LONG + 1))?;
    }
    Ok(())
}
