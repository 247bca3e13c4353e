//! Files that are deleted, moved or replaced under running members, and what an operator does next.
//!
//! Each seed runs this on a second, new cluster, because an operator who restores members or starts them empty begins
//! another history, which the checkers of the first run rule out. `checks.rs` judges how each process ends.

mod checks;

use std::collections::BTreeMap;

use api::etcdserverpb as pb;
use api::raftpb::{ConfChange, ConfChangeType};
use disk::guard::LostFile;
use disk::mem::MemDisk;
use etcdserver::apply::policy::field;
use etcdserver::effect::{Asker, Proposal, RaftInput, ReplyTo};
use etcdserver::supervisor::{self, Inspection, Loss, QUORUM_PERIOD_MS, Signal};
use prost::Message;

use super::World;
use super::history::History;
use crate::failure::ensure;
use crate::member::{Input, Promise};
use crate::random::Random;

/// Ticks between two writes.
const WRITE_TICKS: u64 = 3;
/// An operator needs longer to restore a member than the supervisor needs for one poll.
const RESTORE_TICKS: u64 = 30;
/// A pause after which a supervisor no longer trusts what it has seen before.
const LONG_PAUSE_TICKS: u64 = 250;

/// What a client writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Key,
    /// Changes neither the revision nor the hash.
    Role,
    /// Changes only the raft index.
    Lease,
}

/// One write. Its number is in its name.
#[derive(Clone, Copy, Debug)]
struct Write {
    kind: Kind,
    number: u32,
}

impl Write {
    fn name(self) -> String {
        format!("write-{}", self.number)
    }

    fn proposal(self) -> Proposal {
        let (field, body) = match self.kind {
            Kind::Key => {
                (field::PUT, pb::PutRequest { key: self.name().into(), ..Default::default() }.encode_to_vec())
            }
            Kind::Role => (field::ROLE_ADD, pb::AuthRoleAddRequest { name: self.name() }.encode_to_vec()),
            Kind::Lease => {
                let grant = pb::LeaseGrantRequest { ttl: 3_600, id: i64::from(self.number) + 1 };
                (field::LEASE_GRANT, grant.encode_to_vec())
            }
        };
        let reply_to = Some(ReplyTo { asker: Asker::Peer, connection: 0, stream: self.number });
        Proposal { reply_to, identity: None, field, body: body.into() }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Accident {
    DatabaseDeleted,
    WalDeleted,
    DirectoryDeleted,
    DirectoryMoved,
    /// An older copy takes the place of the directory, which is moved away.
    DirectoryReplaced,
    /// It was moved, and is back.
    Undone,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sequel {
    Nothing,
    MovedBack,
    Removed,
    PeersRestored,
    PeersEmptied,
}

/// The files that a running process has lost.
#[derive(Clone, Copy)]
struct Lost {
    accident: Accident,
    at_ns: u64,
}

/// The disks of all machines, and the length of the raft log at that moment.
struct Backup {
    disks: Vec<MemDisk>,
    index: u64,
}

pub(super) struct Disaster {
    random: Random,
    lost: BTreeMap<usize, Lost>,
    sent: Vec<Write>,
    /// The acknowledged writes that the operator has not destroyed.
    acknowledged: Vec<Write>,
    has_other_history: bool,
    /// Whether the operator is responsible for whatever happens from now on.
    is_over: bool,
}

impl Disaster {
    pub(super) fn new(seed: u64) -> Disaster {
        let (lost, sent, acknowledged) = Default::default();
        let random = Random::new(seed, 31);
        Disaster { random, lost, sent, acknowledged, has_other_history: false, is_over: false }
    }
}

impl World {
    pub(crate) fn run_disaster(&mut self) {
        self.is_healed = true;
        self.wait("the first start", World::not_together);
        let kind = self.disaster.random.pick(&[Kind::Key, Kind::Key, Kind::Role]);
        let writes = (!self.disaster.random.per_mille(100)).then_some(kind);
        self.write_some(writes.map(|_| Kind::Key));
        let disks = self.members.iter().map(|member| member.disk.snapshot_after_kill()).collect();
        let backup = Backup { disks, index: self.model.last() };
        self.write_some(writes);
        let victim = self.disaster.random.below(self.members.len() as u64) as usize;
        let sequel = self.pick_sequel(writes.is_some());
        self.lose_files(victim, sequel);
        self.pass(8, writes);
        match sequel {
            Sequel::Nothing => self.lose_more(victim, writes),
            Sequel::MovedBack => {
                self.disaster.lost.values_mut().for_each(|it| it.accident = Accident::Undone);
            }
            Sequel::Removed => self.remove(victim, writes),
            Sequel::PeersRestored => self.begin_other_history(victim, &backup),
            Sequel::PeersEmptied => {
                let disks = self.members.iter().map(|_| MemDisk::new()).collect();
                self.begin_other_history(victim, &Backup { disks, index: 0 });
            }
        }
        let period_ticks = self.supervisor_settings().nanos(QUORUM_PERIOD_MS) / self.tick_ns();
        self.pass(60, writes.filter(|_| !self.disaster.has_other_history));
        self.pass(period_ticks, None);
        if !self.disaster.is_over {
            self.check_outcome();
        }
        self.terminate_all();
    }

    fn pick_sequel(&mut self, has_writes: bool) -> Sequel {
        use Sequel::{MovedBack, Nothing, PeersEmptied, PeersRestored, Removed};
        match self.members.len() {
            3.. if has_writes => {
                let choices =
                    [Nothing, Nothing, MovedBack, Removed, PeersRestored, PeersRestored, PeersEmptied];
                self.disaster.random.pick(&choices)
            }
            _ => self.disaster.random.pick(&[Nothing, Nothing, MovedBack]),
        }
    }

    /// Lets time pass, with writes through random members.
    fn pass(&mut self, ticks: u64, kind: Option<Kind>) {
        let end = self.now + ticks * self.tick_ns();
        while self.now < end && !self.disaster.is_over {
            let running = self.running();
            if let Some(kind) = kind.filter(|_| !running.is_empty()) {
                let (write, member) = (
                    Write { kind, number: self.disaster.sent.len() as u32 },
                    self.disaster.random.pick(&running),
                );
                self.disaster.sent.push(write);
                self.arrive(member, Input::Propose(write.proposal()));
            }
            self.run_until(self.now + WRITE_TICKS * self.tick_ns());
        }
    }

    fn write_some(&mut self, kind: Option<Kind>) {
        let ticks = self.disaster.random.between(6, 30);
        self.pass(ticks, kind);
        self.pass(WRITE_TICKS, None);
    }

    fn lose_files(&mut self, member: usize, sequel: Sequel) {
        use Accident::{DatabaseDeleted, DirectoryDeleted, DirectoryMoved, DirectoryReplaced, WalDeleted};
        let choices = [
            DatabaseDeleted,
            DatabaseDeleted,
            WalDeleted,
            DirectoryDeleted,
            DirectoryMoved,
            DirectoryReplaced,
        ];
        let accident =
            if sequel == Sequel::MovedBack { DirectoryMoved } else { self.disaster.random.pick(&choices) };
        self.trace.note(self.now, member, "loses files", accident as u64, sequel as u64);
        self.counts.lost_files += 1;
        self.disaster.lost.insert(member, Lost { accident, at_ns: self.now });
        // A real disk rejects new files from then on, so a thread often fails before the next inspection.
        if self.disaster.random.per_mille(200) {
            self.report_failure(member);
        }
    }

    /// Sometimes another member loses its files too, while the first still waits for its proof.
    fn lose_more(&mut self, first: usize, writes: Option<Kind>) {
        let ticks = self.disaster.random.pick(&[0, 30, 280]);
        self.pass(ticks, writes.filter(|_| ticks < 100));
        let second = self.disaster.random.below(2 * self.members.len() as u64) as usize;
        if second != first && self.running().contains(&second) {
            self.lose_files(second, Sequel::Nothing);
        }
    }

    fn remove(&mut self, victim: usize, writes: Option<Kind>) {
        let id = self.members[victim].id;
        let kind = ConfChangeType::ConfChangeRemoveNode as i32;
        let change = ConfChange { r#type: Some(kind), node_id: Some(id), ..ConfChange::default() };
        self.pass(40, writes);
        let Some(leader) = self.leader().filter(|_| self.has_lost_files(victim)) else { return };
        self.tell_raft(leader, RaftInput::ConfChange { reply_to: None, change });
        self.pass(10, writes);
        if self.has_lost_files(victim) && self.model.cluster.is_removed(id) {
            self.supervise(victim, Some(supervisor::Input::Removed));
        }
    }

    /// Starts all other members from a backup under their old ids, and lets them overtake the victim.
    fn begin_other_history(&mut self, victim: usize, backup: &Backup) {
        let ticks = self.disaster.random.pick(&[0, 0, 60]);
        self.pass(ticks, None);
        if !self.has_lost_files(victim) {
            return;
        }
        self.trace.note(self.now, victim, "other history", backup.index, 0);
        // It has left raft, and the model is about to describe the other history.
        self.halt(victim);
        let pause_ticks = self.disaster.random.pick(&[0, LONG_PAUSE_TICKS, LONG_PAUSE_TICKS]);
        self.members[victim].paused_until = self.now + pause_ticks * self.tick_ns();
        let peers: Vec<usize> = (0..self.members.len()).filter(|peer| *peer != victim).collect();
        peers.iter().for_each(|peer| self.stop_for_good(*peer));
        let survivors = self.disaster.acknowledged.iter().copied().filter(|it| self.holds(victim, *it));
        (self.disaster.acknowledged, self.disaster.has_other_history) = (survivors.collect(), true);
        let goal = self.model.last() + 3;
        (self.model, self.history) = (self.model.until(backup.index), History::default());
        self.pass(RESTORE_TICKS, None);
        for peer in &peers {
            let this = &mut self.members[*peer];
            (this.disk, this.promise) = (backup.disks[*peer].snapshot_after_kill(), Promise::default());
            this.is_gone = false;
            self.start(*peer);
        }
        let kind = self.disaster.random.pick(&[Kind::Key, Kind::Lease]);
        let deadline = self.members[victim].paused_until.max(self.now + LONG_PAUSE_TICKS * self.tick_ns());
        while self.model.last() < goal && self.now < deadline && !self.disaster.is_over {
            self.pass(WRITE_TICKS, Some(kind));
        }
        // A restore with a revision bump is ahead and compacted too.
        if let Some(leader) = self.leader().filter(|_| self.disaster.random.per_mille(500)) {
            let request = pb::CompactionRequest { revision: self.model.keys.revision, physical: false };
            let body = request.encode_to_vec().into();
            self.arrive(
                leader,
                Input::Propose(Proposal { reply_to: None, identity: None, field: field::COMPACTION, body }),
            );
        }
        self.pass(self.members[victim].paused_until.saturating_sub(self.now) / self.tick_ns(), None);
    }

    fn terminate_all(&mut self) {
        self.disaster.is_over = true;
        for member in self.running() {
            self.supervise(member, Some(supervisor::Input::Signal(Signal::Terminate)));
            ensure!(self.members[member].run.is_none(), Supervisor, "member {member} survives SIGTERM");
        }
    }

    pub(super) fn has_lost_files(&self, member: usize) -> bool {
        self.disaster.lost.contains_key(&member)
    }

    /// What the guard of a real disk would find.
    pub(super) fn inspect_files(&self, member: usize) -> Inspection {
        let Some(Lost { accident, .. }) = self.disaster.lost.get(&member) else { return Inspection::Intact };
        let this = &self.members[member];
        let (db, wal) = (this.config.db_path(), this.config.wal_path());
        let paths = match accident {
            Accident::Undone => vec![],
            Accident::DatabaseDeleted => vec![db.clone()],
            Accident::WalDeleted => vec![wal],
            _ => vec![db.clone(), wal],
        };
        let is_replaced = *accident == Accident::DirectoryReplaced;
        let is_linked = is_replaced || *accident == Accident::DirectoryMoved;
        let lost: Vec<LostFile> =
            paths.into_iter().map(|path| LostFile { path, is_replaced, is_linked }).collect();
        Inspection::Lost { path: db, loss: Loss::of(&lost, &this.disk, &this.config, this.now(self.now)) }
    }
}
