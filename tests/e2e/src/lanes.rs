//! A member on one thread, over any disk: the member that ships (`etcdserver::member`), whose log and database are written
//! between its turns. Every failure ends where the process would end.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use api::Status;
use disk::Disk;
use etcdserver::Config;
use etcdserver::apply::reply::Reply;
use etcdserver::apply::{Applier, Settings};
use etcdserver::bootstrap::{self, StorageOptions};
use etcdserver::effect::{Append, Asker, Proposal, RaftInput, ReplyTo};
use etcdserver::member::{self, Commit, Effect, FileState, Input, Member, Pause};
use etcdserver::now::{MILLISECOND, Now};
use etcdserver::raft::Node;
use etcdserver::snapshot::{self, LocalSnapshot};
use mvcc::View;

/// Why the process ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ended(pub String);

impl<E: std::error::Error> From<E> for Ended {
    fn from(error: E) -> Ended {
        Ended(error.to_string())
    }
}

/// Settings under which everything happens within a few turns.
const SETTINGS: member::Settings = member::Settings {
    version: api::version::SERVER,
    batch_interval_ns: 200 * MILLISECOND,
    batch_ops: 10,
    compaction_step: 4,
    compaction_pause: Pause::Always(0),
};
/// Time between two turns.
const TURN_NS: u64 = 20 * MILLISECOND;
/// Turns after which a call counts as unanswered.
const TURNS_MAX: u32 = 400;
/// Steps after which something that should come to an end counts as endless.
const STEPS_MAX: u32 = 1_000_000;

/// A member, its log and its database on one thread.
pub struct Lanes {
    disk: Arc<dyn Disk>,
    config: Config,
    member: Member,
    wal: wal::Wal,
    db: bolt::Db,
    now: Now,
    appends: VecDeque<Append>,
    commit: Option<Commit>,
    /// A batch found no room, and none has reached the file since.
    pub is_refused: bool,
    /// The disk is slow: nothing is committed.
    pub commits_wait: bool,
    postponed: Option<Box<LocalSnapshot>>,
    answers: BTreeMap<u32, Result<Reply, Status>>,
    calls: u32,
    /// How often something found no room.
    pub no_room: u64,
    /// Batches that left some of a compaction for later.
    pub bits: u64,
}

impl Lanes {
    /// Opens the directory and waits until the member leads.
    ///
    /// # Errors
    /// Why it does not start.
    pub fn start(disk: Arc<dyn Disk>, config: Config, segment_bytes: u64) -> Result<Lanes, Ended> {
        let wal = wal::Options { segment_bytes, ..wal::Options::default() };
        Lanes::start_with(disk, config, &StorageOptions { wal, ..StorageOptions::default() })
    }

    /// As [`Lanes::start`], with all of the options.
    ///
    /// # Errors
    /// Why it does not start.
    pub fn start_with(disk: Arc<dyn Disk>, config: Config, options: &StorageOptions) -> Result<Lanes, Ended> {
        let recovered = bootstrap::bootstrap(&disk, &config, options)?;
        let now = Now { mono_ns: 1_000 * MILLISECOND, wall_ns: 1_700_000_000_000 * MILLISECOND };
        let applier =
            Applier::new(Settings::new(&config), recovered.store, recovered.attachments, recovered.cluster)?
                .replaying(recovered.learners);
        let node = Node::new(&config, recovered.start, now)?;
        let (sizes, newest) = (recovered.db.sizes(), recovered.report.snapshot_index);
        let mut lanes = Lanes {
            member: Member::new(SETTINGS, node, applier, sizes, newest, now)?,
            wal: recovered.wal,
            db: recovered.db,
            disk,
            config,
            now,
            appends: VecDeque::new(),
            commit: None,
            is_refused: false,
            commits_wait: false,
            postponed: None,
            answers: BTreeMap::new(),
            calls: 0,
            no_room: 0,
            bits: 0,
        };
        for _ in 0..TURNS_MAX {
            if lanes.member.node().reads_are_local() {
                return Ok(lanes);
            }
            lanes.turn()?;
        }
        Err(Ended("no leader".into()))
    }

    /// Sends a request through the log: `field` is its number in `InternalRaftRequest`. `None` means
    /// that there was no answer.
    ///
    /// # Errors
    /// The process ended.
    pub fn call(&mut self, field: u32, body: Vec<u8>) -> Result<Option<Result<Reply, Status>>, Ended> {
        self.calls += 1;
        let stream = self.calls;
        let reply_to = Some(ReplyTo { asker: Asker::Network(0), connection: 1, stream });
        let proposal = Proposal { reply_to, identity: None, field, body: body.into() };
        self.say(Input::Propose(vec![proposal]))?;
        for _ in 0..TURNS_MAX {
            self.turn()?;
            if let Some(answer) = self.answers.remove(&stream) {
                return Ok(Some(answer));
            }
        }
        Ok(None)
    }

    /// What readers see.
    pub fn view(&self) -> View {
        self.member.applier().store().view()
    }

    /// Leases that are there.
    pub fn leases(&self) -> usize {
        self.member.applier().leases().len()
    }

    /// Whether an alarm of this kind is raised.
    pub fn has_alarm(&self, kind: i32) -> bool {
        self.member.applier().alarms().any(kind)
    }

    /// Whether a compaction is under way.
    pub fn is_compacting(&self) -> bool {
        self.member.applier().store().is_compacting()
    }

    /// Whether something is applied and not in the file.
    pub fn is_unflushed(&self) -> bool {
        self.member.applier().store().unflushed_ops() > 0
    }

    /// The database, for checks.
    pub fn db(&self) -> &bolt::Db {
        &self.db
    }

    /// Lets `turns` turns pass.
    ///
    /// # Errors
    /// The process ended.
    pub fn idle(&mut self, turns: u32) -> Result<(), Ended> {
        (0..turns).try_for_each(|_| self.turn())
    }

    /// Moves pages until the file is as small as it can be.
    ///
    /// # Errors
    /// The process ended.
    pub fn defragment(&mut self) -> Result<(), Ended> {
        for _ in 0..STEPS_MAX {
            match self.db.defragment_step() {
                Ok(progress) => {
                    let file = self.file();
                    self.say(Input::Moved(file))?;
                    if progress.done {
                        return Ok(());
                    }
                }
                Err(bolt::Error::NoSpace { .. }) => return Ok(()),
                Err(error) => return Err(error.into()),
            }
        }
        Err(Ended("pages are moved without end".into()))
    }

    /// Stops in order, once everything is durably in the file.
    ///
    /// # Errors
    /// The process ended before that.
    pub fn stop(mut self) -> Result<(), Ended> {
        self.settle()?;
        self.member.flush_all(self.now);
        self.settle()?;
        self.db.close()?;
        Ok(())
    }

    fn say(&mut self, input: Input) -> Result<(), Ended> {
        Ok(self.member.input(self.now, input)?)
    }

    fn file(&self) -> FileState {
        FileState { view: self.db.reader().view(), sizes: self.db.sizes() }
    }

    fn turn(&mut self) -> Result<(), Ended> {
        self.now = self.now.plus(TURN_NS);
        self.member.tick(self.now)?;
        self.settle()?;
        if self.member.compact(self.now)?.is_some() {
            self.member.compacted(self.now, 0);
        }
        self.member.flush(self.now);
        self.settle()
    }

    /// Lets the member go on, and writes what it wants written, until there is nothing left to do.
    fn settle(&mut self) -> Result<(), Ended> {
        let mut effects = Vec::new();
        for _ in 0..STEPS_MAX {
            self.write_appends()?;
            self.write_file()?;
            self.record_snapshot()?;
            self.member.settle(self.now, &mut ())?;
            self.member.take_effects(&mut effects);
            let outbox = self.member.outbox();
            outbox.events.clear();
            self.answers.extend(outbox.replies.drain(..).map(|(_, to, answer)| (to.stream, answer)));
            self.answers.extend(outbox.refused.drain(..).map(|(to, status)| (to.stream, Err(status))));
            if effects.is_empty() {
                return Ok(());
            }
            for effect in effects.drain(..) {
                self.effect(effect)?;
            }
        }
        Err(Ended("the member has effects without end".into()))
    }

    fn effect(&mut self, effect: Effect) -> Result<(), Ended> {
        match effect {
            Effect::Append(append) => self.appends.push_back(append),
            Effect::Commit(commit) => self.commit = Some(commit),
            Effect::Record(snapshot) => self.postponed = Some(snapshot),
            Effect::ReadAhead(piece) => self.say(piece.run())?,
            Effect::LookForRoom => {
                // If the disk does not tell its free space, a full disk shows only when a write fails.
                if let Ok(free) = self.disk.free_bytes(&self.config.snap_dir()) {
                    self.say(Input::Free(free))?;
                }
            }
            // A lone member sends no messages.
            _ => {}
        }
        Ok(())
    }

    /// The log. An append that finds no room is tried again before any other.
    fn write_appends(&mut self) -> Result<(), Ended> {
        while let Some(append) = self.appends.pop_front() {
            let written = match self.wal.write(&append.entries, append.hard_state.as_ref()) {
                Ok(written) => written,
                Err(error @ wal::Error::NoSpace(_)) => {
                    self.appends.push_front(append);
                    return self.no_space(error.to_string());
                }
                Err(error) => return Err(error.into()),
            };
            if written.needs_sync || append.must_sync {
                self.wal.sync()?;
            }
            self.wal.cut_if_full()?;
            if let Some(mut job) = self.wal.prepare_next() {
                loop {
                    match job.step() {
                        Ok(true) => {}
                        Ok(false) | Err(wal::Error::NoSpace(_)) => break,
                        Err(error) => return Err(error.into()),
                    }
                }
            }
            if let Some(ready) = append.ready {
                self.say(Input::Raft(RaftInput::Persisted { ready }))?;
            }
        }
        Ok(())
    }

    /// The database file.
    fn write_file(&mut self) -> Result<(), Ended> {
        let Some(commit) = self.commit.take_if(|_| !self.commits_wait) else { return Ok(()) };
        match commit.write(&mut self.db, &mut || ()) {
            Ok(()) => {}
            Err(error @ bolt::Error::NoSpace { .. }) => {
                self.no_room += 1;
                self.is_refused = true;
                return self.say(Input::CommitRefused(error.to_string()));
            }
            Err(error) => return Err(error.into()),
        }
        commit.sync(&mut self.db)?;
        self.bits += u64::from(self.is_unflushed());
        self.is_refused = false;
        let file = self.file();
        self.say(Input::Committed(file))
    }

    /// A snapshot that finds no room is tried again; everything else goes on.
    fn record_snapshot(&mut self) -> Result<(), Ended> {
        let Some(local) = self.postponed.take() else { return Ok(()) };
        match snapshot::save(&*self.disk, &self.config.snap_dir(), &mut self.wal, &local) {
            Ok(()) => self.say(Input::SnapshotSaved(local.index)),
            Err(error @ wal::Error::NoSpace(_)) => {
                self.postponed = Some(local);
                self.no_space(error.to_string())
            }
            Err(error) => Err(error.into()),
        }
    }

    fn no_space(&mut self, what: String) -> Result<(), Ended> {
        self.no_room += 1;
        self.say(Input::DiskFull(what))
    }
}
