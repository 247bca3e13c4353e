//! Runs in which all members have autopilot: directories are lost, WALs are corrupted, and new members join.
//!
//! A machine keeps its place and its peer URL when it rejoins under a new id. Reading order: `loss.rs` (the faults, and
//! the operator), `waiting.rs` (processes without data), `tasks.rs` (what running members do for autopilot).

mod loss;
mod tasks;
mod waiting;

use std::collections::{BTreeMap, BTreeSet};

use disk::mem::MemDisk;

use super::{Event, World};
use crate::member::Promise;
use crate::random::Random;

/// `--autopilot-replacements-per-hour`.
const REPLACEMENTS_PER_HOUR: usize = 2;

/// A machine as it was before it lost its data.
struct Lost {
    image: MemDisk,
    promise: Promise,
    since: u64,
}

/// The state of autopilot in all processes, and what the checkers know.
pub(super) struct Autopilot {
    random: Random,
    waiting: BTreeMap<usize, waiting::Process>,
    /// The machine whose process has just been admitted, and starts now.
    admitted: Option<usize>,
    tasks: tasks::Tasks,
    lost: BTreeMap<usize, Lost>,
    /// Ids that have lost a vote or an acknowledged entry.
    forgotten: BTreeSet<u64>,
    /// Machines with wrong flags, which must never be admitted.
    intruders: BTreeSet<usize>,
    /// The ids that were chosen to replace a member since the clocks last advanced by an hour.
    replacements: BTreeSet<u64>,
    /// Whether a member is still to lose its directory right after its first vote.
    strikes_early: bool,
}

impl Autopilot {
    pub(super) fn new(seed: u64) -> Autopilot {
        let mut random = Random::new(seed, 30);
        Autopilot {
            strikes_early: random.per_mille(500),
            random,
            waiting: BTreeMap::new(),
            admitted: None,
            tasks: tasks::Tasks::default(),
            lost: BTreeMap::new(),
            forgotten: BTreeSet::new(),
            intruders: BTreeSet::new(),
            replacements: BTreeSet::new(),
        }
    }
}

impl World {
    /// Lets every process do its periodic work for autopilot.
    pub(super) fn autopilot_tick(&mut self) {
        self.strike_early();
        for member in 0..self.members.len() {
            if self.members[member].paused_until <= self.now {
                self.operate(member);
                self.step_waiting(member);
                self.step_promotion(member);
            }
        }
        self.after(self.tick_ns(), Event::Autopilot);
    }

    /// The number of machines that should be voters.
    pub(super) fn full_strength(&self) -> usize {
        self.members.len() - self.autopilot.intruders.len()
    }

    /// The number of voters that run on their data.
    pub(super) fn strength(&self) -> usize {
        let is_voter = |id| self.model.cluster.member(id).is_some_and(|record| !record.is_learner);
        self.members.iter().filter(|member| member.run.is_some() && is_voter(member.id)).count()
    }

    /// Whether a majority of the voters has its data.
    fn has_intact_quorum(&self) -> bool {
        let voters = self.model.cluster.conf_state().voters;
        let is_intact =
            |id: &&u64| self.by_id.get(id).is_some_and(|at| !self.autopilot.lost.contains_key(at));
        voters.iter().filter(is_intact).count() > voters.len() / 2
    }

    fn is_linked(&self, one: usize, other: usize) -> bool {
        !self.is_cut(one, other) && !self.is_cut(other, one)
    }

    fn election_ns(&self) -> u64 {
        self.settings.election_ticks * self.tick_ns()
    }
}
