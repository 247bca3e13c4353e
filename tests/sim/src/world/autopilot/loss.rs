//! Lost directories, corrupt WALs, new machines, and the operator who steps in when autopilot must not.

use api::raftpb::{ConfChange, ConfChangeType};
use disk::mem::MemDisk;
use disk::{Disk, OpenMode};
use etcdserver::bootstrap;
use etcdserver::now::SECOND;

use super::Lost;
use crate::member::{Died, Promise, shared};
use crate::world::members::peer_url;
use crate::world::requests::Request;
use crate::world::rights::Who;
use crate::world::{Event, World};

/// Election timeouts after which the operator brings back the data of a member, if the cluster needs it.
const PATIENCE: u64 = 15;
const MACHINES_MAX: usize = 8;

impl World {
    /// Sometimes destroys the data of one or two members, or sets up a new machine.
    pub(in crate::world) fn lose_some(&mut self) {
        if !self.settings.has_autopilot {
            return;
        }
        match self.autopilot.random.below(20) {
            0..=2 => self.lose_one(),
            3 => (0..2).for_each(|_| self.lose_one()),
            4 if self.members.len() < MACHINES_MAX => self.add_machine(),
            _ => {}
        }
    }

    /// Wipes the first member that has voted, which is before anybody has published itself.
    pub(super) fn strike_early(&mut self) {
        let voted = |member: &usize| self.promise_of(*member).term >= 2 && self.has_witness_without(*member);
        if let Some(member) = self.running().into_iter().rfind(voted)
            && std::mem::take(&mut self.autopilot.strikes_early)
        {
            self.lose(member);
            self.members[member].disk = MemDisk::new();
            self.after(1, Event::Start { member });
        }
    }

    fn promise_of(&self, member: usize) -> Promise {
        let this = &self.members[member];
        this.run.as_ref().map_or(this.promise, |run| run.promise)
    }

    /// Whether another initial member remembers an election. If none does, nothing shows that the cluster has run.
    fn has_witness_without(&self, member: usize) -> bool {
        (0..self.settings.members).any(|other| {
            other != member && !self.autopilot.lost.contains_key(&other) && self.promise_of(other).term >= 2
        })
    }

    /// Learners and waiting processes are likely victims, so that losses happen during a rejoin.
    fn lose_one(&mut self) {
        let mut victims = self.running();
        let is_learner = |member: &usize| {
            self.model.cluster.member(self.members[*member].id).is_some_and(|record| record.is_learner)
        };
        victims.extend(victims.iter().copied().filter(is_learner).collect::<Vec<_>>());
        victims
            .extend(self.autopilot.waiting.keys().filter(|member| self.autopilot.lost.contains_key(member)));
        victims.retain(|member| self.has_witness_without(*member));
        if victims.is_empty() {
            return;
        }
        let member = self.autopilot.random.pick(&victims);
        if self.autopilot.waiting.remove(&member).is_some() {
            self.members[member].disk = MemDisk::new();
            return self.after(self.tick_ns(), Event::Start { member });
        }
        self.lose(member);
        if self.autopilot.random.per_mille(500) {
            self.members[member].disk = MemDisk::new();
            return;
        }
        self.corrupt_wal(member).unwrap_or_else(|Died(text)| panic!("cannot corrupt the WAL: {text}"));
        if let Some(leader) =
            self.leader().filter(|_| self.autopilot.random.per_mille(300) && self.strength() > 1)
        {
            let (kind, node_id) = (ConfChangeType::ConfChangeRemoveNode, Some(self.members[member].id));
            let change = ConfChange { r#type: Some(kind as i32), node_id, ..ConfChange::default() };
            self.request_of(leader, Request::Change(change), Some(Who::root()));
        }
    }

    /// Ends the process, and notes what its member is about to forget.
    fn lose(&mut self, member: usize) {
        self.crash(member, false);
        self.trace.note(self.now, member, "loses its data", self.members[member].id & 0xffff, 0);
        let this = &mut self.members[member];
        let promise = std::mem::take(&mut this.promise);
        if promise.term >= 2 {
            self.autopilot.forgotten.insert(this.id);
        }
        self.autopilot
            .lost
            .insert(member, Lost { image: this.disk.snapshot_after_kill(), promise, since: self.now });
    }

    /// Flips a bit in the WAL. If that looks like a torn write, which cannot be told apart, the WAL is deleted instead.
    fn corrupt_wal(&mut self, member: usize) -> Result<(), Died> {
        let this = &self.members[member];
        let survey = wal::survey(&this.disk, &this.config.wal_path())?;
        let file = this.disk.open(&survey.last_segment, OpenMode::ReadWrite, 0)?;
        let (at, mut byte) = (self.autopilot.random.below(survey.end), [0]);
        file.read_exact_at(&mut byte, at)?;
        file.write_all_at(&[byte[0] ^ (1 << self.autopilot.random.below(8))], at)?;
        file.sync_all()?;
        let copy = shared(&this.disk.snapshot_after_kill());
        if bootstrap::bootstrap(&copy, &this.config, &this.options).is_ok() {
            this.disk.remove_dir_all(&this.config.wal_path())?;
            this.disk.sync_dir(&this.config.member_dir())?;
        }
        Ok(())
    }

    /// Starts a machine with `--join`. Some expect another cluster, or use the peer URL of a member.
    fn add_machine(&mut self) {
        let (at, initial) = (self.members.len(), self.members[0].config.initial_cluster.clone());
        let mut machine = self.new_member(&format!("j{at}"), initial);
        machine.wall_ahead = self.members[0].wall_ahead;
        let kind = self.autopilot.random.below(3);
        match kind {
            0 => machine.config.initial_cluster_token = "another".to_owned(),
            1 => machine.config.advertise_peer_urls = vec![peer_url("m1")],
            _ => {}
        }
        if kind < 2 {
            self.autopilot.intruders.insert(at);
        }
        self.trace.note(self.now, at, "new machine", kind, 0);
        self.members.push(machine);
        self.after(self.tick_ns(), Event::Start { member: at });
    }

    /// What the operator does about one machine.
    pub(super) fn operate(&mut self, member: usize) {
        let this = &self.members[member];
        if self.autopilot.intruders.contains(&member) {
            if self.is_healed || self.autopilot.random.per_mille(3) {
                self.autopilot.waiting.remove(&member);
                self.members[member].is_gone = true;
            }
        } else if this.is_gone {
            self.clear_directory(member);
        } else if this.run.is_some() && self.model.cluster.is_removed(this.id) {
            if self.autopilot.random.per_mille(20) {
                self.after(1, Event::Leave { member, boot: this.boot });
            }
        } else if self.autopilot.lost.get(&member).is_some_and(|lost| self.is_needed(lost)) {
            self.bring_back(member);
        } else if self.is_needed_unstarted(member) {
            self.trace.note(self.now, member, "started without autopilot", 0, 0);
            self.start_as(member, self.members[member].id, None);
        }
    }

    /// Whether the cluster has no quorum without this initial member, which has never run. Autopilot cannot tell that
    /// from a lost directory, so only the operator may start it.
    fn is_needed_unstarted(&self, member: usize) -> bool {
        let has_run = self.model.last() > self.settings.members as u64;
        if !(self.is_healed && has_run && self.autopilot.lost.is_empty()) {
            return false;
        }
        let voters = self.model.cluster.conf_state().voters;
        let machines = voters.iter().filter_map(|id| self.by_id.get(id).copied());
        let unstarted: Vec<usize> = machines.filter(|at| self.autopilot.waiting.contains_key(at)).collect();
        unstarted.contains(&member) && voters.len() - unstarted.len() <= voters.len() / 2
    }

    /// Starts a removed member on an empty directory, with which it joins again.
    pub(super) fn clear_directory(&mut self, member: usize) {
        self.trace.note(self.now, member, "directory cleared", 0, 0);
        let this = &mut self.members[member];
        let (image, promise) = (this.disk.snapshot_after_kill(), std::mem::take(&mut this.promise));
        self.autopilot.forgotten.insert(this.id);
        self.autopilot.lost.entry(member).or_insert(Lost { image, promise, since: self.now });
        (this.disk, this.is_gone) = (MemDisk::new(), false);
        self.after(self.tick_ns(), Event::Start { member });
    }

    /// A majority with data can still lack a leader, if only the lost member knew that a promotion was committed.
    fn is_needed(&self, lost: &Lost) -> bool {
        self.now > lost.since + PATIENCE * self.election_ns()
            && (!self.has_intact_quorum() || (self.is_healed && self.leader().is_none()))
    }

    /// Mounts the old volume again. That is safe, because the member has not run since.
    fn bring_back(&mut self, member: usize) {
        let Some(lost) = self.autopilot.lost.remove(&member) else { return };
        self.trace.note(self.now, member, "data brought back", 0, 0);
        self.autopilot.waiting.remove(&member);
        let this = &mut self.members[member];
        (this.disk, this.promise) = (lost.image, lost.promise);
        self.autopilot.forgotten.remove(&this.id);
        self.after(1, Event::Start { member });
    }

    /// Lets the hourly limit expire.
    pub(super) fn skip_hours(&mut self) {
        self.members.iter_mut().for_each(|member| member.wall_ahead += 3 * 3600 * SECOND);
        self.autopilot.replacements.clear();
    }
}
