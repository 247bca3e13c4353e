//! Faults that change or remove a member's files.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use api::etcdserverpb as pb;
use e2e::corrupt::{self, Damage};
use rand::SeedableRng;
use rand::rngs::SmallRng;

use crate::ledger::{self, Doubt};
use crate::machine::{Harm, Machine, Release, Role, remove, unless_missing};
use crate::plan::{Action, Step};
use crate::verdict::Checked;
use crate::world::World;

const PAGE_DAMAGE: [Damage; 6] = [
    Damage::BitFlip,
    Damage::LeafHeader,
    Damage::BranchHeader,
    Damage::ZeroedPage,
    Damage::MisdirectedWrite,
    Damage::Truncated,
];

/// Damages every copy of a value, so that a replay on upstream etcd suffers the same damage.
fn damage_value(step: &Step, i: usize, machine: &Machine) -> io::Result<()> {
    let value = match step.action {
        Action::ChangeHistory => ledger::latest_value(ledger::HISTORY_TARGET),
        _ => ledger::value(step.seed % ledger::TARGETS),
    };
    let path = machine.database();
    let file = File::options().write(true).open(&path)?;
    for offset in corrupt::offsets_of(&std::fs::read(&path)?, &value) {
        match step.action {
            Action::BadBlock => machine.volume.make_unreadable(&path, offset)?,
            // Independent faults do not produce the same wrong value.
            _ => file.write_all_at(&[b'A' + i as u8], offset)?,
        }
    }
    machine.volume.evict(&path)
}

fn damage_randomly(step: &Step, machine: &Machine) -> io::Result<()> {
    let (damage, path) = match step.action {
        Action::DamageWal => (Damage::WalBitFlip, corrupt::last_segment(&machine.wal())?),
        _ => (PAGE_DAMAGE[step.seed as usize % PAGE_DAMAGE.len()], machine.database()),
    };
    damage.inflict_on_file(&path, &mut SmallRng::seed_from_u64(step.seed))?;
    machine.volume.evict(&path)
}

impl World<'_> {
    pub(super) fn damage_running(&mut self, step: &Step, i: usize) -> Checked {
        self.finish_upgrade()?;
        let has_checksums = step.action == Action::ChangeValue
            && self.machines[i].release == Release::Current
            && self.machines[i].is_sound()
            && self.circulating == Doubt::Nothing
            && self.serves(i);
        match step.action {
            Action::DamageDb => self.record_harm(i, Harm::RandomPage, Doubt::Everything),
            Action::ChangeHistory => self.record_harm(i, Harm::History, Doubt::TargetValues),
            Action::BadBlock => self.record_harm(i, Harm::Database, Doubt::Nothing),
            _ => self.record_harm(i, Harm::Database, Doubt::TargetValues),
        }
        self.shared.lock().has_checksums[i] = has_checksums;
        Ok(unless_missing(match step.action {
            Action::DamageDb => damage_randomly(step, &self.machines[i]),
            _ => damage_value(step, i, &self.machines[i]),
        })?)
    }

    /// The members are started again without waiting for them, so that the next step can meet their repair.
    pub(super) fn damage_stopped(&mut self, step: &Step, members: &[usize]) -> Checked {
        self.finish_upgrade()?;
        members.iter().try_for_each(|i| self.stop(*i))?;
        for &i in members {
            match step.action {
                Action::LoseChecksums => {}
                Action::ChangeUnchecked => self.record_harm(i, Harm::Database, Doubt::TargetValues),
                Action::LoseDb => self.record_harm(i, Harm::Database, self.doubt_without_database()),
                _ => self.record_lost_log(i)?,
            }
            let machine = &self.machines[i];
            let lose_checksums = || remove(&machine.file("data/member/mainstay"));
            unless_missing(match step.action {
                Action::LoseChecksums => lose_checksums(),
                Action::ChangeUnchecked => lose_checksums().and_then(|()| damage_value(step, i, machine)),
                Action::LoseDb => remove(&machine.database()),
                Action::LoseWal => remove(&machine.wal()),
                Action::LoseDir => remove(&machine.file("")),
                _ => damage_randomly(step, machine),
            })?;
        }
        members.iter().for_each(|i| self.start(*i));
        Ok(())
    }

    /// Upstream etcd may start on a missing or stale database without noticing.
    pub(super) fn doubt_without_database(&self) -> Doubt {
        if self.plan.uses_upstream() { Doubt::Everything } else { Doubt::Nothing }
    }

    /// A stopped voter can forget its log without a loss if all the others have every entry and form a quorum.
    pub(super) fn record_lost_log(&mut self, i: usize) -> Checked {
        self.record_harm(i, Harm::Log, Doubt::Everything);
        if self.machines[i].role == Role::Learner {
            return Ok(());
        }
        let others = self.select(|machine| machine.role == Role::Voter && machine.harm != Harm::Log);
        if self.is_quorum(&others) && others.iter().all(|i| self.machines[*i].is_up()) {
            self.await_members(&others)?;
            // This request goes through the raft log.
            if others.iter().all(|i| self.call(*i, pb::AlarmRequest::default()).is_ok()) {
                return Ok(());
            }
        }
        self.fork("a voter has lost its log while the others could not make up for it");
        Ok(())
    }
}
