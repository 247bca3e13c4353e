//! One machine: its disk and clocks, and, while its process runs, a member.
//!
//! The member is the one that ships (`etcdserver::member`); here is its environment. What takes time in a
//! real process is an event here: a sync of the log, a commit of the database, the delivery of events to a
//! watch hub. [`Running::turn`] is one turn of the member thread.

mod beside;
mod boot;
mod commit;
mod log;
mod replay;
mod turn;

use std::collections::VecDeque;
use std::sync::Arc;

use api::raftpb;
use disk::mem::MemDisk;
use etcdserver::auth::AuthState;
use etcdserver::bootstrap::StorageOptions;
use etcdserver::effect::{Append, LeaseTimes, RaftInput, ReplyTo, TransferReason};
use etcdserver::member::{Effect, Member, Settings};
use etcdserver::membership::Cluster;
use etcdserver::now::MILLISECOND;
use etcdserver::read::Published;
use etcdserver::snapshot::LocalSnapshot;
use etcdserver::{Config, Now, member, space};
use mvcc::EventBatch;
use mvcc::watch::Hub;

use crate::model::Model;

pub(crate) use boot::{Promise, check_state, disk_of};
pub(crate) use log::{LogJob, RETRY_NS};

/// The member cannot go on, because its disk failed for example. The process ends, as in production.
#[derive(Debug)]
pub(crate) struct Died(pub(crate) String);

impl<T: std::fmt::Display> From<T> for Died {
    fn from(error: T) -> Died {
        Died(error.to_string())
    }
}

/// What reaches a member thread.
#[derive(Debug)]
pub(crate) enum Input {
    /// An input for raft.
    Raft(RaftInput),
    /// From the other threads of the process.
    Member(member::Input),
    /// A request of a client that must go through the log.
    Propose(etcdserver::effect::Proposal),
    /// A linearizable read, whose request the world keeps.
    Read(ReplyTo),
    /// A learner is to be promoted, if it has caught up.
    Promote { reply_to: ReplyTo, id: u64 },
}

/// What a client is told.
#[derive(Clone, Debug)]
pub(crate) enum Told {
    /// An entry was applied: its request id, and the response without ids in its header.
    Applied(u64, Result<Vec<u8>, api::Status>),
    /// A read may be answered from the state that is published at this moment.
    ReadReady,
    /// The answer to a keepalive: the granted seconds, or 0 if there is no such lease.
    Renewed(i64),
    /// Time left of leases.
    Times(LeaseTimes),
    /// The request was refused.
    Refused(api::Status),
}

/// What a turn asks the simulated world to do.
#[derive(Debug)]
pub(crate) enum Out {
    Send(Vec<raftpb::Message>),
    Tell(ReplyTo, Told),
    /// The log thread has work.
    Log,
    /// The commit thread has work.
    Commit,
    /// Send this database with this message.
    Snapshot(raftpb::Message, bolt::View),
    /// An input for the leader.
    Forward(u64, RaftInput),
    /// Ask the other members whether they have room.
    AskRoom,
    /// Events for the watch hub.
    Events(Vec<Arc<EventBatch>>),
    /// The store was replaced.
    Replaced,
    /// An action of automatic space management, and the member's compact revision.
    Space(space::Report, i64),
    /// The leader has decided to hand over.
    Transferring(TransferReason),
    /// The member has taken a request for a membership change.
    ChangeRequested(raftpb::ConfChange),
    /// The leader has appended this entry, and those before it.
    Appended(Position),
    /// The leader has appended a membership change.
    ChangeProposed(ProposedChange),
    /// Defragmentation has work.
    Defragment,
    /// A counter of the run.
    Count(Counted),
    /// A note for the trace.
    Note(&'static str, u64, u64),
}

/// The place of an entry. Later ones are greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position {
    pub(crate) term: u64,
    pub(crate) index: u64,
}

/// A membership change, and the members before it.
#[derive(Debug)]
pub(crate) struct ProposedChange {
    pub(crate) term: u64,
    pub(crate) change: raftpb::ConfChange,
    pub(crate) voters: Vec<u64>,
    pub(crate) learners: Vec<u64>,
}

/// What a run counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Counted {
    Elected { term: u64 },
    SnapshotSaved,
    SnapshotInstalled,
    MemberChanged,
    AlarmRaised,
}

/// What a turn may use besides its own member.
pub(crate) struct Turn<'a> {
    pub(crate) now: Now,
    pub(crate) model: &'a mut Model,
    pub(crate) seen: &'a mut dyn FnMut(&mut Model, &raftpb::Entry),
    pub(crate) out: &'a mut Vec<Out>,
    /// Whether applying takes time, during which some of the waiting inputs arrive.
    pub(crate) is_slow: bool,
}

/// Settings of a machine's process.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Tuning {
    pub(crate) member: Settings,
    /// Whether its disk may be full.
    pub(crate) may_be_full: bool,
    pub(crate) space: space::Settings,
}

/// A process.
pub(crate) struct Running {
    pub(crate) member: Member,
    /// A planted fault is there to prove a checker, so an assertion must not find it first.
    checks_invariants: bool,
    pub(crate) hub: Hub,
    pub(crate) published: Arc<Published>,
    pub(crate) inbox: VecDeque<Input>,
    /// When the next turn is scheduled.
    pub(crate) wake_at: u64,
    /// When the last events that were sent to the hub arrive.
    pub(crate) hub_busy_until: u64,
    wal: wal::Wal,
    db: Option<bolt::Db>,
    /// Writes the checkpoint of the key index, once there has been a commit.
    checkpoints: Option<bolt::checkpoint::Writer>,
    config: Config,
    options: StorageOptions,
    tuning: Tuning,
    log_jobs: VecDeque<LogJob>,
    /// The next job of the log thread found no room.
    pub(crate) log_waits: bool,
    /// A snapshot that found no room, and when it is tried again.
    postponed: Option<(u64, Local)>,
    /// The jobs of the log thread that are under way: batches that share a sync, or one job of another kind.
    log_now: Vec<LogJob>,
    /// Jobs of the commit thread. The first one is under way.
    file_jobs: VecDeque<commit::Job>,
    /// The size limit of the defragmentation that the member has asked for, while that runs.
    defragment_limit: Option<u64>,
    /// The defragmentation that an operator has requested, while that runs.
    defragmentation: Option<mvcc::Defragmentation>,
    pub(crate) promise: Promise,
    /// The snapshot with which its log began at the start. After a repair, no entry may follow it.
    pub(crate) log_start: Position,
    effects: Vec<Effect>,
    /// The membership in the database file.
    file_cluster: Arc<Cluster>,
    /// The oldest membership that a power cut can leave behind. With lazy syncs, that is the one of the
    /// commit before the last.
    durable_cluster: Arc<Cluster>,
    led_term: u64,
    /// Index of the last snapshot that raft has accepted. Until it is applied, raft's members are ahead of
    /// the applied ones.
    received: u64,
    /// Whether the members in the log, in memory or in raft may have changed since they were last compared.
    members_may_differ: bool,
    /// Users and permissions when they were last compared.
    checked_auth: Option<Arc<AuthState>>,
    /// Set once the member has applied its own removal.
    pub(crate) is_removed: bool,
}

/// A machine, its process running or not.
pub(crate) struct Machine {
    pub(crate) config: Config,
    pub(crate) options: StorageOptions,
    pub(crate) tuning: Tuning,
    pub(crate) id: u64,
    pub(crate) disk: MemDisk,
    pub(crate) run: Option<Box<Running>>,
    pub(crate) boot: u32,
    pub(crate) paused_until: u64,
    /// Whether its disk is limited at the moment.
    pub(crate) is_tight: bool,
    pub(crate) log_stalled_until: u64,
    pub(crate) commit_stalled_until: u64,
    /// How many nanoseconds its monotonic clock is ahead of the world's time.
    pub(crate) mono_ahead: u64,
    /// How many nanoseconds its wall clock is ahead.
    pub(crate) wall_ahead: u64,
    /// It has left the cluster for good.
    pub(crate) is_gone: bool,
    /// What it had promised to be durable when its process last ended.
    pub(crate) promise: Promise,
}

/// What the wall clock shows when a run begins.
const WALL_START_NS: u64 = 1_700_000_000_000 * MILLISECOND;

impl Machine {
    /// What its clocks show.
    pub(crate) fn now(&self, world_ns: u64) -> Now {
        Now { mono_ns: world_ns + self.mono_ahead, wall_ns: WALL_START_NS + world_ns + self.wall_ahead }
    }

    /// When its thread must wake by itself, in the world's time.
    pub(crate) fn wakeup(&self) -> u64 {
        self.run.as_ref().map_or(u64::MAX, |run| run.member.deadline_ns().saturating_sub(self.mono_ahead))
    }
}

/// The disk in the form that the product takes.
pub(crate) fn shared(disk: &MemDisk) -> Arc<dyn disk::Disk> {
    Arc::new(disk.clone())
}

/// Index and term of the last entry, or of the snapshot, that an append makes durable.
fn last_of(append: &Append) -> Option<(u64, u64)> {
    let received = append.snapshot.as_ref().and_then(|snapshot| snapshot.metadata.as_ref());
    let received = received.map(|metadata| (metadata.index(), metadata.term()));
    append.entries.last().map(|entry| (entry.index, entry.term)).or(received)
}

/// A snapshot for the log thread to save.
type Local = Box<LocalSnapshot>;
