//! Verifies that peers have everything that this member has applied.
//!
//! Ids prove nothing, because members that were restored from an old backup with the same token, or that have started
//! empty, have the same ones. A proof is an equal hash of the keys, together with a position that is not behind.

use std::collections::BTreeMap;

use planted::Fault;

use super::{Effect, Facts, HashOutcome, Notice, Step};
use crate::repair::quarantine::Health;
use crate::repair::report::Report;

#[derive(Clone, Copy)]
enum Proof {
    /// The hashes are being computed. `index` is this member's, or `None` if the result is already worthless.
    Hashing { index: Option<u64> },
    /// The peer had everything up to `index`, and has responded to every poll since.
    HasData { index: u64, healthy_since_ns: Option<u64> },
    /// Hashing is expensive, and a history that has not matched cannot match later.
    Unproven,
}

/// What is known about each peer.
#[derive(Default)]
pub(super) struct Proofs(BTreeMap<u64, Proof>);

impl Proofs {
    /// Follows a poll. `reports` holds the peers whose history matters now.
    pub(super) fn update(&mut self, step: &mut Step<'_>, reports: &BTreeMap<u64, Report>) {
        let own = step.facts.position;
        let is_behind = |peer: &Report| peer.position.is_some_and(|it| it.is_behind(own));
        self.lapse_unless(|id, index| {
            index == own.applied_index && reports.get(&id).is_some_and(|peer| !is_behind(peer))
        });
        for (id, peer) in reports {
            let is_healthy = peer.health == Health::Healthy;
            match self.0.get_mut(id) {
                Some(Proof::HasData { healthy_since_ns, .. }) => {
                    *healthy_since_ns = is_healthy.then(|| healthy_since_ns.unwrap_or(step.now_ns));
                }
                Some(Proof::Hashing { .. } | Proof::Unproven) => {}
                None if is_behind(peer) && is_healthy => self.reject(step, *id),
                // Without a quorum, it may only be lagging.
                None if is_behind(peer) => {}
                None => {
                    // The revision of a compaction cannot be requested by its number.
                    let Facts { revision, compact_revision, .. } = *step.facts;
                    let revision = if revision > compact_revision { revision } else { 0 };
                    self.0.insert(*id, Proof::Hashing { index: Some(own.applied_index) });
                    step.effects.push(Effect::Hash { peer: *id, revision });
                }
            }
        }
    }

    /// Forgets all proofs, because the peers have not been observed for a while.
    pub(super) fn lapse(&mut self) {
        self.lapse_unless(|_, _| false);
    }

    fn lapse_unless(&mut self, holds: impl Fn(u64, u64) -> bool) {
        self.0.retain(|id, proof| match proof {
            Proof::Hashing { index } => {
                *index = index.filter(|index| holds(*id, *index));
                true
            }
            Proof::HasData { index, .. } => holds(*id, *index),
            Proof::Unproven => true,
        });
    }

    /// Returns whether the peer is now proven to have the data.
    pub(super) fn hashed(&mut self, step: &mut Step<'_>, id: u64, outcome: HashOutcome) -> bool {
        let Some(Proof::Hashing { index }) = self.0.remove(&id) else { return false };
        let Some(index) = index.filter(|index| *index == step.facts.position.applied_index) else {
            return false;
        };
        let is_equal = match outcome {
            HashOutcome::Hashes { own, peer } => {
                (own.hash, own.compact_revision) == (peer.hash, peer.compact_revision)
            }
            // An old backup that was restored with `--bump-revision` is compacted too.
            HashOutcome::Compacted => Fault::CompactionProvesData.is_on(),
            HashOutcome::FutureRevision => false,
            HashOutcome::Unavailable => return false,
        };
        if is_equal {
            self.0.insert(id, Proof::HasData { index, healthy_since_ns: None });
        } else {
            self.reject(step, id);
        }
        is_equal
    }

    fn reject(&mut self, step: &mut Step<'_>, id: u64) {
        self.0.insert(id, Proof::Unproven);
        step.notice(Notice::Unproven(id));
    }

    pub(super) fn has_data(&self, id: u64, facts: &Facts) -> bool {
        matches!(self.0.get(&id), Some(Proof::HasData { index, .. }) if *index == facts.position.applied_index)
    }

    /// Whether no peer has failed the check, or is being checked.
    pub(super) fn is_unopposed(&self) -> bool {
        self.0.values().all(|proof| matches!(proof, Proof::HasData { .. }))
    }

    /// Since when a peer with the data has served linearizable reads, which takes a quorum.
    pub(super) fn quorum_since_ns(&self) -> Option<u64> {
        let since = |proof: &Proof| match proof {
            Proof::HasData { healthy_since_ns, .. } => *healthy_since_ns,
            Proof::Hashing { .. } | Proof::Unproven => None,
        };
        self.0.values().filter_map(since).min()
    }
}
