//! Compares this member's keys with those of its peers in the background. This finds what checksums cannot: corruption
//! from before they were computed, and restores on only some members.

use std::sync::Arc;
use std::time::Duration;

use etcdserver::effect::RaftInput;
use etcdserver::member::Input;
use etcdserver::membership::Member;
use etcdserver::repair::compare::{Comparison, Difference, Judgment, Verdict};
use etcdserver::repair::decision::Agreement;
use rafthttp::survey::describe;
use tokio::time::{Instant, timeout_at};

use crate::mail::MemberInput;
use crate::member::consistency::Findings;
use crate::member::handle::Shared;
use crate::member::repair::surveyor;

/// Time until unconfirmed data is compared, which lets a rolling restart move on first.
const UNCONFIRMED_PAUSE: Duration = Duration::from_secs(60);
/// Time until a difference is checked again. It doubles up to the second value for as long as the difference lasts.
const DIFFERENCE_PAUSE: Duration = Duration::from_secs(2);
const DIFFERENCE_PAUSE_MAX: Duration = Duration::from_secs(300);

const REMEDY: &str = "No data has been changed. Run `etcdctl doctor`, which shows how to keep either version";

/// Runs for as long as the member does.
pub(crate) async fn run(shared: Arc<Shared>) {
    let (interval, consistency) =
        (shared.config.raw.duration("hash-check-interval"), &shared.repairs.consistency);
    if interval.is_zero() {
        return;
    }
    if consistency.is_isolated() {
        shared
            .logger
            .warn("this member serves no keys until a comparison with the others has succeeded", &[]);
        apply_isolation(&shared);
    }
    // The number of comparisons since the findings last changed.
    let mut repeats = 0;
    let mut advance = advance_of_first(pause(&consistency.findings(), 0).min(interval), shared.core.seed);
    loop {
        let due_after = |repeats| Instant::now() + pause(&consistency.findings(), repeats).min(interval);
        let mut due = due_after(repeats) - std::mem::take(&mut advance);
        while timeout_at(due, consistency.outdated.notified()).await.is_ok() {
            (repeats, due) = (0, due.min(due_after(0)));
        }
        let state = |findings: Findings| (findings.provenance, findings.differing);
        let before = state(consistency.findings());
        compare(&shared).await;
        repeats = if state(consistency.findings()) == before { repeats.saturating_add(1) } else { 0 };
    }
}

/// Time until the next comparison, unless the configured interval is shorter.
fn pause(findings: &Findings, repeats: u32) -> Duration {
    let factor = 2u32.saturating_pow(repeats);
    if findings.differing > 0 || findings.provenance.agreement() != Agreement::Undisputed {
        DIFFERENCE_PAUSE.saturating_mul(factor).min(DIFFERENCE_PAUSE_MAX)
    } else if findings.is_unconfirmed {
        UNCONFIRMED_PAUSE.saturating_mul(factor)
    } else {
        Duration::MAX
    }
}

/// How much earlier than after `pause` the first comparison begins. Each comparison makes every member read all its keys,
/// so members that start together must not compare together.
fn advance_of_first(pause: Duration, seed: u64) -> Duration {
    pause / 1024 * u32::from(seed as u8)
}

async fn compare(shared: &Arc<Shared>) {
    let consistency = &shared.repairs.consistency;
    let (before, was_isolated) = (consistency.findings(), consistency.is_isolated());
    let cluster = shared.published.load().store.cluster.clone();
    let members: Vec<Member> = cluster.members().cloned().collect();
    let comparison = surveyor(shared).survey(&members, cluster.conf_state().voters.len()).await.comparison;
    // A member that has just joined does not know itself yet.
    let Some(own) = comparison.samples.iter().find(|sample| sample.id == shared.member_id) else { return };
    let (judgment, state) = (comparison.judge(own), shared.published.load_full());
    consistency.observe(before.generation, &judgment);
    let after = consistency.findings();
    if after.generation != before.generation {
        return;
    }
    if judgment.is_confirmed() {
        state.store.view.file().trust_checksums();
    }
    if consistency.is_isolated() != was_isolated {
        apply_isolation(shared);
    }
    if after.provenance != before.provenance {
        let shared = shared.clone();
        // Not awaited, so that a hung disk does not stop the comparisons.
        tokio::task::spawn_blocking(move || shared.repairs.consistency.save(&*shared.disk, &shared.core));
    }
    log(shared, &comparison, &judgment, &before);
}

/// Tells raft. The network threads check the state themselves.
fn apply_isolation(shared: &Shared) {
    let is_isolated = shared.repairs.consistency.is_isolated();
    shared.member.push(MemberInput::Member(Input::Raft(RaftInput::Isolated(is_isolated))));
}

fn log(shared: &Shared, comparison: &Comparison, judgment: &Judgment, before: &Findings) {
    let members = || ("members", describe(comparison).into());
    let Some(divergence) = shared.repairs.consistency.provenance().divergence else {
        if before.provenance.divergence.is_some() {
            shared
                .logger
                .info("the data of this member no longer differs from that of the others", &[members()]);
        } else if matches!(judgment.verdict, Verdict::Outvoted(_) | Verdict::Disputed(_)) {
            shared.logger.warn("found a hash mismatch; comparing again", &[members()]);
        } else if judgment.differing > 0 {
            shared.logger.warn("the data of another member differs", &[members(), ("remedy", REMEDY.into())]);
        }
        return;
    };
    let reason = match divergence.kind {
        Difference::Hash => "the keys differ at the same revision",
        Difference::History => {
            "the revisions differ at the same raft index, as after a restore on only some members"
        }
    };
    let message = match divergence.is_outvoted {
        true => "the data of this member differs from that of a majority; it serves no keys",
        false => "members have different hashes, and no majority; run etcdctl doctor",
    };
    shared.logger.error(message, &[("reason", reason.into()), members(), ("remedy", REMEDY.into())]);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_comparisons_are_spread_over_the_last_quarter_of_the_pause() {
        let seconds = |seed| advance_of_first(UNCONFIRMED_PAUSE, seed).as_secs();
        assert_eq!([0, 128, u64::MAX].map(seconds), [0, 7, 14]);
        assert!(advance_of_first(Duration::MAX, u64::MAX) < Duration::MAX / 4);
    }
}
