//! Corrupts one member while clients use the others, and checks that it repairs itself without a wrong response.

use e2e::corrupt::Damage;
use harness::PATIENCE;
use rand::SeedableRng;
use rand::rngs::SmallRng;

use super::{Stress, maintenance, verify};
use crate::machine::{Harm, Machine, remove, unless_missing};
use crate::plan::{Action, Step};
use crate::verdict::{Check, Checked};

/// Damage to unused space needs no repair, and is tried again.
const ATTEMPTS_MAX: usize = 40;
/// A member logs one of these for each repair.
const REPAIR_MESSAGES: [&str; 2] = ["repaired the database from", "joined the cluster"];

pub(super) fn repairs(machine: &Machine) -> usize {
    let log = machine.log();
    REPAIR_MESSAGES.iter().map(|message| log.matches(message).count()).sum()
}

impl Stress<'_, '_> {
    pub(super) fn corrupt(&mut self, step: &Step, i: usize) -> Checked {
        let damage = Damage::ALL[step.seed as usize % Damage::ALL.len()];
        let members = self.world.members();
        let others: Vec<usize> = members.iter().copied().filter(|other| *other != i).collect();
        if !self.world.is_quorum(&others)
            || (step.action == Action::CorruptRunning && !damage.is_within_pages())
        {
            return Ok(());
        }
        self.heal()?;
        // A running member verifies a page only once, so it may return what the step changes.
        self.move_load(&others)?;
        let (id, before) = (self.await_correct_keys(i)?, repairs(&self.world.machines[i]));
        self.world.machines[i].harm = Harm::RandomPage;
        let mut random = SmallRng::seed_from_u64(step.seed);
        for _ in 0..ATTEMPTS_MAX {
            self.world.trace(&format!("{damage:?} on m{i}"));
            match step.action {
                Action::CorruptStopped => self.end_process(Action::Stop, i)?,
                Action::CorruptKilled => self.end_process(Action::Kill, i)?,
                _ => {}
            }
            unless_missing(damage.inflict(&self.world.machines[i].file("data"), &mut random))?;
            self.world.start(i);
            // A snapshot verifies every page.
            if step.action == Action::CorruptRunning
                && self.world.runtime.block_on(maintenance::download_snapshot(&self.record.link(i))).is_err()
            {
                self.await_that(&format!("m{i} repairs itself"), PATIENCE, |world, _| {
                    repairs(&world.machines[i]) > before
                })?;
            }
            if self.await_correct_keys(i)? != id && damage.spares_wal() {
                return Check::Membership.fail(format!("{damage:?} has cost m{i} its id"));
            }
            if repairs(&self.world.machines[i]) > before {
                members.iter().try_for_each(|i| self.await_correct_keys(*i).map(drop))?;
                // The files that were moved aside also count the repairs of the last hour, which are limited.
                remove(&self.world.machines[i].file("data/member/mainstay/corrupt"))?;
                return self.move_load(&members);
            }
        }
        Check::Progress.fail(format!("m{i} has not noticed {damage:?} in {ATTEMPTS_MAX} attempts"))
    }

    /// Waits until a member serves a linearizable read, whose first response must be correct. Returns the member's id.
    fn await_correct_keys(&mut self, i: usize) -> Checked<u64> {
        let mut id = None;
        self.world.wait(PATIENCE, |world| {
            let seen = self.record.book.seen();
            let Ok(response) = world.call(i, verify::all_keys(0)) else { return Ok(false) };
            world.runtime.block_on(verify::current_keys(&self.record, seen, &response))?;
            id = response.header.map(|header| header.member_id);
            Ok(true)
        })?;
        id.map_or_else(|| Check::Progress.fail(format!("m{i} does not serve within {PATIENCE:?}")), Ok)
    }
}
