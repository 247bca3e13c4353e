//! Performs a step. Any step is valid in any state, so that shrinking can remove others: what cannot be done is left out.

mod age;
mod damage;
mod files;
mod host;
mod membership;

use std::time::Duration;

use api::etcdserverpb as pb;
use client::Rpc;

use crate::load::WatchPace;
use crate::machine::{Outage, Release, Role};
use crate::plan::Action::*;
use crate::plan::{MACHINES, Setting, Step};
use crate::verdict::Checked;
use crate::volume::DiskFault;
use crate::world::World;

/// Long enough for a pass of the scrubber and two comparisons of hashes.
pub(crate) const BACKGROUND_CHECKS: Duration = Duration::from_millis(3500);

impl World<'_> {
    pub(crate) fn targets(&self, step: &Step) -> Vec<usize> {
        self.members().into_iter().filter(|i| step.members.is_empty() || step.members.contains(i)).collect()
    }

    pub(crate) fn perform(&mut self, step: &Step) -> Checked {
        let members = self.targets(step);
        let mut each = members.iter().copied();
        match step.action {
            Save => self.save(),
            Restore | RestoreBumped | RestoreWipingOthers | RestoreKeepingWal => self.restore(step, &members),
            Restart | Toggle | ToUpstream | ToCurrent => each.try_for_each(|i| self.restart(step, i)),
            Add | AddLearner | Join => step.members.iter().try_for_each(|i| self.add(step, *i)),
            Promote => each.try_for_each(|i| self.promote(i)),
            Remove | Replace => each.try_for_each(|i| self.remove(step, i)),
            CopyDir => each.try_for_each(|i| self.copy_dir(i)),
            RollBack => self.roll_back(step, &members),
            CloneDir | CloneDb => each.try_for_each(|i| self.clone_files(step, i)),
            OfflineCheck | OfflineDefrag | OfflineRepair => each.try_for_each(|i| self.offline_tool(step, i)),
            Compact => self.compact(step),
            Defrag => each.try_for_each(|i| self.maintain(step, i, pb::DefragmentRequest::default())),
            MoveLeader | Pause | Isolate | Cut | Mute | Deafen | SlowWatcher | StalledWatcher => {
                each.for_each(|i| self.disturb(step, i, &members));
                Ok(())
            }
            RotateCertificate => each.try_for_each(|i| self.rotate_certificate(step, i)),
            Kill => each.try_for_each(|i| self.kill(i)),
            FillDisk => self.break_disks(&members, DiskFault::Full),
            HangDisk => self.break_disks(&members, DiskFault::Hung),
            FailSyncs => self.break_disks(&members, DiskFault::Failing),
            ChangeValue | ChangeHistory | BadBlock | DamageDb => {
                each.try_for_each(|i| self.damage_running(step, i))
            }
            ChangeUnchecked | DamageWal | LoseDb | LoseWal | LoseDir | LoseChecksums => {
                self.damage_stopped(step, &members)
            }
            DeleteDb | DeleteWal | DeleteDir => each.try_for_each(|i| self.delete_files(step.action, i)),
            StallLog => each.try_for_each(|i| self.stall_log(i)),
            DropCaches => each.try_for_each(|i| self.drop_caches(i)),
            Age => self.age(step),
            Wait => self.pass(BACKGROUND_CHECKS),
            Heal => self.heal(),
            Check => self.check().map(drop),
            _ => unreachable!("the runner accepts {step} only with --compare or +stress"),
        }
    }

    fn disturb(&mut self, step: &Step, i: usize, group: &[usize]) {
        let machine = &mut self.machines[i];
        match step.action {
            MoveLeader => self.move_leader(i),
            SlowWatcher => drop(self.runtime.spawn(machine.client.clone().keep_watching(WatchPace::Slow))),
            StalledWatcher => {
                drop(self.runtime.spawn(machine.client.clone().keep_watching(WatchPace::Stalled)));
            }
            Pause if machine.process.is_running() => {
                machine.process.signal(libc::SIGSTOP);
                machine.outages.insert(Outage::Paused);
            }
            Isolate | Cut | Mute | Deafen => {
                machine.outages.insert(Outage::Partitioned);
                let others = (0..MACHINES).filter(|other| group.contains(other) == (step.action == Cut));
                for other in others {
                    self.cuts.extend((step.action != Deafen).then_some((i, other)));
                    self.cuts.extend((step.action != Mute).then_some((other, i)));
                }
                self.fabric.cut(&self.cuts);
            }
            _ => {}
        }
    }

    fn break_disks(&self, members: &[usize], fault: DiskFault) -> Checked {
        Ok(members.iter().try_for_each(|i| self.machines[*i].volume.set_fault(Some(fault)))?)
    }

    /// Ends all outages, and starts every member. Damage to files stays.
    pub(crate) fn heal(&mut self) -> Checked {
        if !std::mem::take(&mut self.cuts).is_empty() {
            self.fabric.heal();
        }
        self.shared.lock().watches.iter_mut().for_each(|watch| watch.pace = WatchPace::Prompt);
        for i in self.select(|machine| machine.outages.contains(&Outage::DeletedFiles)) {
            self.stop(i)?;
        }
        for machine in &mut self.machines {
            machine.resume_log();
            machine.volume.set_fault(None)?;
            // Its last attempt may be failing right now, because of the outage.
            machine.restarts_left = crate::world::RESTARTS;
            let outages = std::mem::take(&mut machine.outages);
            if outages.contains(&Outage::Paused) {
                machine.process.signal(libc::SIGCONT);
            }
            if let Some(pki) = self.pki.as_mut().filter(|_| outages.contains(&Outage::MismatchedKey)) {
                pki.issue(&machine.name, &machine.address);
            }
        }
        self.start_all(&self.select(|machine| machine.role != Role::Absent && !machine.process.is_running()))
    }

    pub(crate) fn start_all(&mut self, members: &[usize]) -> Checked {
        members.iter().for_each(|i| self.start(*i));
        self.await_members(members)
    }

    fn restart(&mut self, step: &Step, i: usize) -> Checked {
        // In etcd, a member must never apply the addition of more learners than its own flag allows.
        if step.flag == Some(Setting::MaxLearners) && (self.learners() > 1 || !self.all_serve()) {
            return Ok(());
        }
        self.stop(i)?;
        match (step.action, step.flag) {
            (ToUpstream, _) => self.machines[i].release = Release::Upstream,
            (ToCurrent, _) => self.machines[i].release = self.newest_release(),
            (_, Some(flag)) => self.machines[i].settings = &self.machines[i].settings ^ &[flag].into(),
            _ => {}
        }
        if step.is_interrupted {
            self.start(i);
            std::thread::sleep(Duration::from_millis(20 + 2 * step.seed));
            self.kill(i)?;
        }
        self.start_all(&[i])
    }

    /// The previous release's own handling of damage is not under test, so it is upgraded before it meets any.
    pub(crate) fn finish_upgrade(&mut self) -> Checked {
        for i in self.select(|machine| machine.release == Release::Previous) {
            if self.machines[i].process.is_running() {
                self.restart(&Step::new(ToCurrent, Vec::new()), i)?;
            }
            self.machines[i].release = Release::Current;
        }
        Ok(())
    }

    fn compact(&mut self, step: &Step) -> Checked {
        let Some(i) = self.contact(None) else { return Ok(()) };
        let Ok(status) = self.call(i, pb::StatusRequest::default()) else { return Ok(()) };
        let revision = status.header.map_or(0, |header| header.revision);
        self.maintain(step, i, pb::CompactionRequest { revision, physical: true })
    }

    /// Sends a maintenance request. An interruption kills the member meanwhile.
    fn maintain<R: Rpc>(&mut self, step: &Step, i: usize, request: R) -> Checked {
        let mut client = self.machines[i].client.clone();
        if step.is_interrupted {
            client = client.with_limit(Duration::from_millis(1 + step.seed / 5));
        }
        if let Err(error) = self.runtime.block_on(client.call(request)) {
            self.trace(&format!("m{i}: {}", error.message()));
        }
        if step.is_interrupted {
            self.kill(i)?;
            self.start_all(&[i])?;
        }
        Ok(())
    }

    pub(crate) fn move_leader(&self, to: usize) {
        let Ok(status) = self.call(to, pb::StatusRequest::default()) else { return };
        let request = pb::MoveLeaderRequest { target_id: status.header.map_or(0, |header| header.member_id) };
        // Only the leader accepts the request.
        if !self.voters().into_iter().any(|i| self.machines[i].can_respond() && self.call(i, request).is_ok())
        {
            self.trace("the leader was not moved");
        }
    }

    /// An interruption leaves the new certificate beside the old key.
    fn rotate_certificate(&mut self, step: &Step, i: usize) -> Checked {
        let (Some(pki), machine) = (&mut self.pki, &mut self.machines[i]) else { return Ok(()) };
        let key_file = pki.dir.join(format!("{}.key", machine.name));
        let old_key = std::fs::read(&key_file)?;
        pki.issue(&machine.name, &machine.address);
        if step.is_interrupted {
            std::fs::write(key_file, old_key)?;
            machine.outages.insert(Outage::MismatchedKey);
        }
        Ok(())
    }
}
