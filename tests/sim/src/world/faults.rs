//! Faults, chosen by the seed.

use std::io::ErrorKind;

use etcdserver::effect::{RaftInput, TransferReason};
use etcdserver::limits::TRANSFER_HOLD_ELECTIONS;

use super::{Event, World};
use crate::failure::ensure;
use crate::member::Input;
use crate::trace::NOBODY;

impl World {
    /// Causes a fault, and schedules the next one.
    pub(super) fn fault(&mut self) {
        if self.is_healed || self.settings.fault_ticks == 0 {
            return;
        }
        self.corrupt_some();
        let running = self.running();
        if !running.is_empty() {
            let member = self.chance.pick(&running);
            if self.settings.fills_disks && self.chance.per_mille(250) {
                self.fill_disk(member);
            }
            match self.chance.below(24) {
                0..=2 => self.fault_of_power(member),
                3 => self.crash(member, false),
                4 | 5 => {
                    let after = self.chance.between(1, 60);
                    self.trace.note(self.now, member, "disk will end", after, 0);
                    self.members[member].disk.fail_from(after, ErrorKind::Other);
                }
                6 => {
                    let after = self.chance.between(1, 40);
                    self.trace.note(self.now, member, "disk will fail", after, 0);
                    self.members[member].disk.fail_after(after, ErrorKind::Other);
                }
                7..=9 => self.pause(member),
                10..=13 => self.partition(),
                14 | 15 => self.stall(member),
                16 => {
                    let ahead = self.chance.below(100) * 1_000_000_000;
                    self.trace.note(self.now, member, "clock jumps", ahead, 0);
                    self.members[member].wall_ahead += ahead;
                }
                20 => self.complain(),
                21 => self.fail_in_turn(),
                22 | 23 => self.confide(member),
                17 | 18 => {
                    let boot = self.members[member].boot;
                    self.after(1_000, Event::Defragment { member, boot });
                }
                _ => self.isolate_leader(),
            }
        }
        self.lose_some();
        let ticks = self.settings.fault_ticks;
        let delay = self.chance.between(1, ticks * 2) * self.tick_ns();
        self.after(delay, Event::Fault);
    }

    /// A power cut, mostly of one member and sometimes of all.
    fn fault_of_power(&mut self, member: usize) {
        if self.chance.per_mille(150) {
            for member in self.running() {
                self.crash(member, true);
            }
        } else {
            self.crash(member, true);
        }
    }

    /// The power of members fails one soon after the other, and some come back while others are still away.
    fn fail_in_turn(&mut self) {
        let mut delay = 0;
        for member in self.running() {
            if self.chance.per_mille(700) {
                delay += self.chance.below(2 * self.settings.election_ticks) * self.tick_ns();
                let boot = self.members[member].boot;
                self.after(delay, Event::Cut { member, boot });
            }
        }
    }

    /// A disk may end while a snapshot from the leader takes the place of the member's own state.
    pub(super) fn threaten_take_over(&mut self, member: usize) {
        let takes_over = matches!(&self.members[member].run, Some(run) if run.takes_over());
        if takes_over && !self.is_healed && self.settings.fault_ticks > 0 && self.chance.per_mille(100) {
            let after = self.chance.between(1, 60);
            self.trace.note(self.now, member, "disk will end", after, 1);
            self.members[member].disk.fail_from(after, ErrorKind::Other);
        }
    }

    /// For a while, every leader reaches only one other member, and the log of that one stands still. So its entries
    /// are replaced while they are being written.
    fn confide(&mut self, member: usize) {
        let Some(leader) = self.leader().filter(|leader| *leader != member) else { return };
        let election = self.settings.election_ticks * self.tick_ns();
        let length = self.chance.between(3, 8) * election;
        self.trace.note(self.now, member, "confidant", leader as u64, length);
        self.members[member].log_stalled_until = self.now + length + self.chance.below(3) * election;
        self.confidant = Some(member);
        self.leave_one(leader, member);
        self.after(length, Event::Join);
    }

    /// Cuts a leader off from everybody but one member, and nobody else.
    fn leave_one(&mut self, leader: usize, confidant: usize) {
        self.cut.clear();
        for other in (0..self.members.len()).filter(|other| ![leader, confidant].contains(other)) {
            self.cut.insert((leader, other));
            self.cut.insert((other, leader));
        }
    }

    /// A member has been elected. If nobody asked for that, entries of its predecessor may be lost.
    pub(super) fn elected(&mut self, member: usize) {
        let election = self.settings.election_ticks * self.tick_ns();
        if self.now > self.moved_at + election {
            self.upset_at = self.now;
        }
        if let Some(confidant) = self.confidant {
            self.disturbances += 1;
            self.leave_one(member, confidant);
        }
    }

    /// A leader hands over by itself. Unless its WAL stands still or it is isolated, it may not do so soon after a
    /// transfer has installed it.
    pub(super) fn transferring(&mut self, member: usize, reason: TransferReason) {
        self.trace.note(self.now, member, "hands over", reason as u64, 0);
        let election = self.settings.election_ticks * self.tick_ns();
        if let Some(told) = self.transfers.installed_at((member, self.members[member].boot)) {
            let is_on_hold = (told + election..told + TRANSFER_HOLD_ELECTIONS * election).contains(&self.now);
            ensure!(
                matches!(reason, TransferReason::Stall | TransferReason::Isolated) || !is_on_hold,
                Liveness,
                "member {member} hands over for {reason:?}, although it was told to lead at {told}"
            );
        }
        self.disturbances += 1;
        self.move_asked_at = Some(self.now);
        if self.settings.hands_over_in_time() {
            self.moved_at = self.now;
        }
    }

    /// Pauses a member for a while, or for so long that another one has taken over and leases have ended.
    fn pause(&mut self, member: usize) {
        let is_long = self.chance.per_mille(300);
        let member = if is_long { self.leader().unwrap_or(member) } else { member };
        let most =
            if is_long { 12_000 / self.settings.heartbeat_ms } else { self.settings.election_ticks * 4 };
        let ticks = self.chance.between(1, most);
        self.trace.note(self.now, member, "pause", ticks, 0);
        self.members[member].paused_until = self.now + ticks * self.tick_ns();
    }

    fn stall(&mut self, member: usize) {
        let until = self.now + self.chance.between(1, self.settings.election_ticks * 5) * self.tick_ns();
        self.trace.note(self.now, member, "stall", until, 0);
        if self.chance.per_mille(600) {
            self.members[member].log_stalled_until = until;
        } else {
            self.members[member].commit_stalled_until = until;
        }
    }

    /// Something else takes nearly all the space on a disk for a while: mostly of one member, sometimes of
    /// all.
    fn fill_disk(&mut self, member: usize) {
        let members = if self.chance.per_mille(150) { self.running() } else { vec![member] };
        let ticks = self.chance.between(20, 400);
        for member in members {
            let left = self.chance.pick(&[0, 8 << 10, 40 << 10, 100 << 10]);
            self.trace.note(self.now, member, "disk full", left, ticks);
            let this = &mut self.members[member];
            this.disk.set_capacity(Some(this.disk.used_bytes() + left));
            this.is_tight = true;
            self.counts.full_disks += 1;
            self.after(ticks * self.tick_ns(), Event::Room { member });
        }
    }

    /// A disk has room again.
    pub(super) fn room(&mut self, member: usize) {
        self.trace.note(self.now, member, "room", 0, 0);
        self.members[member].disk.set_capacity(None);
        self.members[member].is_tight = false;
    }

    fn join_later(&mut self) {
        let ticks = self.chance.between(1, self.settings.election_ticks * 8);
        self.after(ticks * self.tick_ns(), Event::Join);
    }

    /// Splits the members into two sides. Sometimes messages still pass in one direction.
    fn partition(&mut self) {
        let count = self.members.len();
        let side: Vec<bool> = (0..count).map(|_| self.chance.per_mille(500)).collect();
        let one_way = self.chance.per_mille(300);
        self.trace.note(self.now, NOBODY, "partition", u64::from(one_way), 0);
        for from in 0..count {
            for to in 0..count {
                if side[from] != side[to] && !(one_way && side[from]) {
                    self.cut.insert((from, to));
                }
            }
        }
        self.join_later();
    }

    /// The connection between the leader and one other member breaks and is refused, while everything else
    /// works. Nobody may be deposed for that.
    fn complain(&mut self) {
        let Some(leader) = self.leader() else { return };
        let running = self.running();
        let role = |m: usize| self.members[m].run.as_ref().map(|run| run.member.node().role());
        let told = role(leader).map(|role| (role.term, role.leader));
        let is_calm = self.cut.is_empty()
            && running.len() > 2
            && self.members.iter().all(|member| member.run.is_some() || member.is_gone)
            && running.iter().all(|m| {
                let member = &self.members[*m];
                let until =
                    member.paused_until.max(member.log_stalled_until).max(member.commit_stalled_until);
                until <= self.now && !member.is_tight && role(*m).map(|role| (role.term, role.leader)) == told
            });
        let others: Vec<usize> = running.iter().copied().filter(|m| *m != leader).collect();
        // The members without the one that complains must have a majority.
        let voters =
            self.members[leader].run.as_ref().map_or(0, |run| run.member.node().status().voters.len());
        // A leader hands over if a write of its log takes two election timeouts, as the slowest ones may here.
        let is_slow = 20 * self.settings.sync_us > self.settings.election_us();
        // One whose log stood still may have begun to.
        let stalled_until = self.members[leader].log_stalled_until;
        let hands_over = stalled_until > 0 && self.now < stalled_until + 2_000 * self.settings.election_us();
        // So does one that a client has asked for it.
        let is_moving =
            self.move_asked_at.is_some_and(|asked| self.now < asked + 2_000 * self.settings.election_us());
        if !is_calm || voters < 3 || is_slow || hands_over || is_moving {
            return;
        }
        let member = self.chance.pick(&others);
        self.trace.note(self.now, member, "complains", leader as u64, 0);
        self.cut.insert((leader, member));
        self.cut.insert((member, leader));
        self.gone(leader, &[member]);
        self.disturbances += 1;
        let (term, disturbances) = (told.map_or(0, |(term, _)| term), self.disturbances);
        let ticks = self.settings.election_ticks * 3;
        self.after(ticks * self.tick_ns(), Event::StillLeads { member: leader, term, disturbances });
        self.after((ticks + 1) * self.tick_ns(), Event::Join);
    }

    /// Checks that the leader survived what [`World::complain`] did.
    pub(super) fn still_leads(&self, member: usize, term: u64, disturbances: u64) {
        // Without pre-vote, the member raises its term, and spreads it when it responds to a late duplicate from a former
        // leader (Raft thesis, section 9.6).
        let may_be_disrupted = !self.settings.pre_vote && self.settings.duplicates > 0;
        if self.disturbances == disturbances && !may_be_disrupted {
            let role = self.members[member].run.as_ref().map(|run| run.member.node().role());
            ensure!(
                role.is_some_and(|role| role.is_leader && role.term == term),
                Liveness,
                "member {member} was deposed in term {term} for the complaint of one member"
            );
        }
    }

    /// Tells some members that the process of a member has ended.
    pub(super) fn gone(&mut self, member: usize, others: &[usize]) {
        let id = self.members[member].id;
        for other in others {
            let delay = self.network.between(100_000, 5_000_000);
            let input = Input::Raft(RaftInput::Gone(id));
            self.after(delay, Event::Arrive { member: *other, input });
        }
    }

    fn isolate_leader(&mut self) {
        let Some(leader) = self.leader() else { return };
        let others: Vec<usize> = (0..self.members.len()).filter(|other| *other != leader).collect();
        // If a firewall refuses its connections, it looks as if the process had ended, although the leader
        // goes on for a while.
        let is_refused = self.chance.per_mille(500);
        self.trace.note(self.now, leader, "isolate", u64::from(is_refused), 0);
        for other in &others {
            self.cut.insert((leader, *other));
            self.cut.insert((*other, leader));
        }
        if is_refused {
            self.gone(leader, &others);
        }
        self.join_later();
    }

    /// Ends all partitions.
    pub(super) fn join(&mut self) {
        self.trace.note(self.now, NOBODY, "join", 0, 0);
        self.cut.clear();
        self.confidant = None;
    }
}
