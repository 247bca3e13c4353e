//! Tests of a whole member, whose leader, disk and clock are played by the test.

use std::collections::BTreeMap;

use api::version::{RELEASES, SERVER};
use api::{ErrorCode, Status, etcdserverpb as pb, membershippb as mpb, raftpb};
use bytes::Bytes;
use disk::Disk;
use disk::mem::MemDisk;
use prost::Message;

use super::*;
use crate::apply::alarm::NOSPACE;
use crate::apply::policy::field;
use crate::apply::request::Envelope;
use crate::bootstrap::{Founding, StorageOptions, bootstrap};
use crate::config::Config;
use crate::effect::{Asker, Renewal};
use crate::limits::READS_MAX;
use crate::membership::{self, ConfContext};
use crate::now::{MILLISECOND, SECOND};
use crate::snapshot;

mod full_disk;

/// A follower in a cluster of three.
struct Follower {
    member: Member,
    wal: wal::Wal,
    db: bolt::Db,
    disk: Arc<dyn Disk>,
    config: Config,
    now: Now,
    leader: u64,
    /// The last entry that the leader has sent.
    last: raftpb::Entry,
    /// Proposals about alarms that the follower has passed on, and that the leader has not taken yet.
    proposed: Vec<Bytes>,
    /// The contexts of its read index requests.
    asked: Vec<raftpb::Entry>,
    ready: Vec<ReplyTo>,
    refused: Vec<(ReplyTo, Status)>,
    beside: Beside,
}

/// Keepalives that arrive during the next apply, and what raft asks for meanwhile.
#[derive(Default)]
struct Beside {
    now: Now,
    renewals: Vec<Renewal>,
    effects: Vec<Effect>,
    /// Nothing more may be applied in this turn.
    is_over: bool,
}

impl Watch for Beside {
    fn pulse(&mut self, pulse: &mut Pulse<'_>) {
        if !self.renewals.is_empty() {
            pulse.input(self.now, RaftInput::Renew(std::mem::take(&mut self.renewals))).unwrap();
            pulse.turn(self.now, &mut self.effects).unwrap();
        }
    }

    fn may_go_on(&self) -> bool {
        !self.is_over
    }
}

const SETTINGS: Settings = Settings {
    version: SERVER,
    batch_interval_ns: 100 * MILLISECOND,
    batch_ops: 10_000,
    compaction_step: 1_000,
    compaction_pause: Pause::Always(0),
};

impl Follower {
    fn start() -> Follower {
        let mut follower = Follower::found(&["a", "b", "c"]);
        let members = follower.member.applier().cluster().members();
        follower.leader = members.map(|member| member.id).find(|id| *id != follower.member.id).unwrap();
        follower.append(vec![Bytes::new()]);
        follower
    }

    /// The first of these founders. On its own it leads.
    fn found(names: &[&str]) -> Follower {
        let url = |host: &str| vec![format!("http://{host}:2380")];
        Follower::begin(Config {
            data_dir: "/data".into(),
            name: "a".to_owned(),
            initial_cluster: names.iter().map(|&name| (name.to_owned(), url(name))).collect(),
            advertise_peer_urls: url("a"),
            ..Config::default()
        })
    }

    /// The first start with these settings.
    fn begin(config: Config) -> Follower {
        let disk: Arc<dyn Disk> = Arc::new(MemDisk::new());
        let wal = wal::Options { segment_bytes: 256 << 10, ..wal::Options::default() };
        let options = StorageOptions { wal, ..StorageOptions::default() };
        let found = bootstrap(&disk, &config, &options).unwrap();
        let now = Now { mono_ns: 1 << 40, wall_ns: 1 << 60 };
        let settings = crate::apply::Settings::new(&config);
        let applier = Applier::new(settings, found.store, found.attachments, found.cluster).unwrap();
        let last = found.start.entries.last().cloned().unwrap_or_default();
        let node = Node::new(&config, found.start, now).unwrap();
        let mut follower = Follower {
            member: Member::new(SETTINGS, node, applier, found.db.sizes(), 0, now).unwrap(),
            wal: found.wal,
            db: found.db,
            disk,
            config,
            now,
            leader: 0,
            last,
            proposed: Vec::new(),
            asked: Vec::new(),
            ready: Vec::new(),
            refused: Vec::new(),
            beside: Beside::default(),
        };
        follower.run();
        follower
    }

    fn say(&mut self, input: Input) {
        self.member.input(self.now, input).unwrap();
        self.run();
    }

    /// Carries out what the member asks for.
    fn run(&mut self) {
        let mut effects = Vec::new();
        self.beside.now = self.now;
        loop {
            self.member.settle(self.now, &mut self.beside).unwrap();
            self.member.take_effects(&mut effects);
            let outbox = self.member.outbox();
            self.ready.append(&mut outbox.read_ready);
            self.refused.append(&mut outbox.refused);
            if effects.is_empty() {
                return;
            }
            for effect in effects.drain(..) {
                self.effect(effect);
            }
        }
    }

    fn effect(&mut self, effect: Effect) {
        let done = match effect {
            Effect::Append(append) => {
                snapshot::append(&*self.disk, &self.config.snap_dir(), &mut self.wal, &append).unwrap();
                append.ready.map(|ready| Input::Raft(RaftInput::Persisted { ready }))
            }
            Effect::Commit(commit) => {
                commit.write(&mut self.db, &mut || ()).unwrap();
                commit.sync(&mut self.db).unwrap();
                Some(Input::Committed(FileState { view: self.db.reader().view(), sizes: self.db.sizes() }))
            }
            Effect::Send(messages) => {
                for message in messages {
                    match message.r#type() {
                        raftpb::MessageType::MsgProp => {
                            let data = message.entries.into_iter().map(|entry| entry.data.unwrap());
                            self.proposed.extend(data.filter(|data| {
                                Envelope::parse(data).is_ok_and(|envelope| envelope.field == field::ALARM)
                            }));
                        }
                        raftpb::MessageType::MsgReadIndex => self.asked.extend(message.entries),
                        _ => {}
                    }
                }
                None
            }
            _ => None,
        };
        if let Some(input) = done {
            self.member.input(self.now, input).unwrap();
        }
    }

    fn hear(&mut self, r#type: raftpb::MessageType, rest: raftpb::Message) {
        let (to, from, term) = (Some(self.member.id), Some(self.leader), Some(2));
        let message = raftpb::Message { r#type: Some(r#type.into()), to, from, term, ..rest };
        self.say(Input::Raft(RaftInput::Message(message)));
    }

    /// The leader commits entries with this data.
    fn append(&mut self, data: Vec<Bytes>) {
        let (index, log_term) = (self.last.index, self.last.term);
        let entries: Vec<raftpb::Entry> = data
            .into_iter()
            .zip(self.last.index() + 1..)
            .map(|(data, index)| raftpb::Entry {
                index: Some(index),
                term: Some(2),
                data: Some(data),
                r#type: None,
            })
            .collect();
        self.last = entries.last().unwrap().clone();
        let commit = self.last.index;
        let rest = raftpb::Message { index, log_term, entries, commit, ..raftpb::Message::default() };
        self.hear(raftpb::MessageType::MsgApp, rest);
    }

    /// The leader takes what was proposed.
    fn append_proposed(&mut self) {
        let data = std::mem::take(&mut self.proposed);
        self.append(data);
    }

    /// The next heartbeat and the next tick.
    fn tick(&mut self) {
        self.now = self.now.plus(100 * MILLISECOND);
        let rest = raftpb::Message { commit: self.last.index, ..raftpb::Message::default() };
        self.hear(raftpb::MessageType::MsgHeartbeat, rest);
        self.member.tick(self.now).unwrap();
        self.run();
    }

    fn miss_heartbeats(&mut self) {
        for _ in 0..20 {
            self.now = self.now.plus(100 * MILLISECOND);
            self.member.tick(self.now).unwrap();
            self.run();
        }
        assert_eq!(self.member.node().role().leader, 0);
    }

    /// Lets time pass. Returns how many of these proposals the follower has made meanwhile; they are lost.
    fn pass(&mut self, seconds: u64) -> usize {
        self.proposed.clear();
        (0..10 * seconds).for_each(|_| self.tick());
        std::mem::take(&mut self.proposed).len()
    }

    fn has_alarm(&self) -> bool {
        self.member.applier().alarms().contains(NOSPACE, self.member.id)
    }

    fn fill_disk(&mut self) {
        self.say(Input::DiskFull("the log".to_owned()));
    }

    fn others_are(&mut self, standing: Standing) {
        let ids = self.member.applier().cluster().members().map(|member| member.id);
        let others = ids.map(|id| (id, standing)).collect::<BTreeMap<u64, Standing>>();
        self.say(Input::Room(others));
    }

    fn reads(&mut self, streams: std::ops::Range<u32>) {
        let reads = streams.map(|stream| ReplyTo { asker: Asker::Network(0), connection: 0, stream });
        self.say(Input::Raft(RaftInput::ReadIndex(reads.collect())));
    }

    /// The leader answers the last read index request.
    fn confirm(&mut self, index: u64) {
        let entries = vec![self.asked.pop().unwrap()];
        let rest = raftpb::Message { index: Some(index), entries, ..raftpb::Message::default() };
        self.hear(raftpb::MessageType::MsgReadIndexResp, rest);
    }
}

#[test]
fn reads_that_wait_for_apply_have_a_limit_and_a_time_out() {
    let mut follower = Follower::start();
    let ahead = follower.last.index() + 1;
    let most = READS_MAX as u32;
    follower.reads(0..most);
    follower.confirm(ahead);
    follower.reads(most..most + 3);
    follower.confirm(ahead);
    let why = |follower: &Follower, error: ErrorCode| {
        follower.refused.iter().all(|(_, status)| *status == Status::from(error))
    };
    assert_eq!(follower.refused.len(), 3);
    assert!(why(&follower, ErrorCode::TooManyRequests));
    follower.refused.clear();

    follower.pass(6);
    assert_eq!(follower.refused.len(), 0);
    follower.pass(2);
    assert_eq!(follower.refused.len(), READS_MAX);
    assert!(why(&follower, ErrorCode::Timeout));
    follower.reads(0..1);
    follower.confirm(ahead);
    assert_eq!(follower.ready.len(), 0);
    follower.append(vec![Bytes::new()]);
    assert_eq!(follower.ready.len(), 1);
}

/// When raft ticked during each apply, and never between two of them, nobody looked for reads that were late.
#[test]
fn reads_have_a_time_out_although_raft_ticks_during_an_apply() {
    let mut follower = Follower::start();
    // That of a client would go on waiting while entries are applied.
    let read = ReplyTo { asker: Asker::Task, connection: 0, stream: 0 };
    follower.say(Input::Raft(RaftInput::ReadIndex(vec![read])));
    follower.confirm(follower.last.index() + 100);
    let reply_to = ReplyTo { asker: Asker::Network(0), connection: 0, stream: 1 };
    for _ in 0..8 {
        follower.now = follower.now.plus(SECOND);
        // It gives raft its turn during the apply.
        follower.beside.renewals.push(Renewal { lease: 7, reply_to });
        follower.append(vec![Bytes::new()]);
        follower.member.tick(follower.now).unwrap();
        follower.run();
    }
    assert_eq!(follower.refused, [(read, Status::from(ErrorCode::Timeout))]);
}

/// Alerts watch the number of failed proposals, so reads must not count.
#[test]
fn only_proposals_that_are_late_count_as_failed() {
    let mut follower = Follower::start();
    follower.reads(0..1);
    follower.confirm(follower.last.index() + 1);
    follower.pass(8);
    assert_eq!((follower.refused.len(), follower.member.outbox().proposals_failed), (1, 0));
    let reply_to = Some(ReplyTo { asker: Asker::Network(0), connection: 0, stream: 1 });
    let put =
        Proposal { reply_to, identity: None, field: field::PUT, body: Bytes::from_static(b"\x0a\x01k") };
    follower.say(Input::Raft(RaftInput::Propose(vec![put])));
    follower.pass(8);
    assert_eq!((follower.refused.len(), follower.member.outbox().proposals_failed), (2, 1));
}

/// These numbers stood still as long as nothing was applied: no alert told of requests that could not be committed,
/// those that had timed out seemed to wait for ever, and a member that lagged behind looked as if it did not.
#[test]
fn what_waits_is_shown_while_nothing_is_applied() {
    let mut follower = Follower::start();
    follower.tick();
    assert!(follower.member.publish().is_some());
    let is_shown = |follower: &mut Follower| {
        follower.tick();
        follower.member.publish().is_some()
    };
    assert!(!is_shown(&mut follower), "nothing has changed");

    let reply_to = Some(ReplyTo { asker: Asker::Network(0), connection: 0, stream: 1 });
    let put =
        Proposal { reply_to, identity: None, field: field::PUT, body: Bytes::from_static(b"\x0a\x01k") };
    follower.say(Input::Propose(vec![put]));
    assert!(is_shown(&mut follower), "a request waits");
    assert!(!is_shown(&mut follower), "it still does");
    follower.pass(8);
    assert_eq!(follower.member.node().waiting(), 0);
    assert!(follower.member.publish().is_some(), "it has timed out");

    follower.beside.is_over = true;
    follower.append(vec![Bytes::new()]);
    assert!(follower.member.applier().applied().0 < follower.member.node().committed());
    assert!(is_shown(&mut follower), "an entry waits to be applied");
}

/// A lease may end before a long apply does, so the leader must hear of its keepalives at once.
#[test]
fn keepalives_are_passed_on_during_an_apply() {
    let mut follower = Follower::start();
    let reply_to = ReplyTo { asker: Asker::Network(0), connection: 0, stream: 1 };
    follower.beside.renewals.push(Renewal { lease: 7, reply_to });
    follower.append(vec![Bytes::new()]);
    let passed_on = follower.beside.effects.iter().any(|effect| {
        matches!(effect, Effect::RenewElsewhere { leader, renewals }
            if *leader == follower.leader && renewals.len() == 1)
    });
    assert!(passed_on, "{:?}", follower.beside.effects);
}

/// A follower that got entries as fast as it applied them never ended its turn. Its watchers heard nothing, its clients
/// got no answers, and all that it had applied stayed in memory.
#[test]
fn a_turn_can_end_although_more_could_be_applied() {
    let mut follower = Follower::start();
    let applied = follower.member.applier().applied().0;
    follower.beside.is_over = true;
    follower.append(vec![Bytes::new()]);
    assert_eq!(follower.member.applier().applied().0, applied);
    assert_eq!(follower.member.deadline_ns(), 0, "the next one is due at once");
    follower.beside.is_over = false;
    follower.run();
    assert_eq!(follower.member.applier().applied().0, applied + 1);
    assert_ne!(follower.member.deadline_ns(), 0);
}

#[test]
fn small_entries_that_copy_large_values_wait_for_the_database_file() {
    let mut follower = Follower::start();
    let buffers = crate::limits::Buffers { unflushed: 20_000, ..Default::default() };
    follower.say(Input::Raft(RaftInput::Resize(buffers)));
    let put = |value: Vec<u8>| {
        let ignore_value = value.is_empty();
        let put = pb::PutRequest { key: "k".into(), value: value.into(), ignore_value, ..Default::default() };
        let header = Some(pb::RequestHeader { id: 1, ..Default::default() });
        Bytes::from(pb::InternalRaftRequest { header, put: Some(put), ..Default::default() }.encode_to_vec())
    };
    follower.append(vec![put(vec![7; 10_000])]);
    follower.append(vec![put(Vec::new()); 40]);
    for _ in 0..40 {
        assert!(follower.member.applier().store().unflushed_bytes() < 52_000);
        follower.member.flush(follower.now);
        follower.run();
    }
    assert_eq!(follower.member.applier().store().revision(), 42);
}

/// A leader knew the servers as they had been some seconds before. When somebody cancelled a downgrade just after a
/// member had gone back to the older release, the cluster version rose, and that member ended at every start.
#[test]
fn the_cluster_version_rises_after_a_downgrade_only_once_the_servers_were_asked_again() {
    let mut leader = Follower::found(&["a"]);
    let member = membership::Member {
        id: 7,
        peer_urls: vec!["http://b:2380".to_owned()],
        is_learner: true,
        ..membership::Member::default()
    };
    let change = raftpb::ConfChange {
        r#type: Some(raftpb::ConfChangeType::ConfChangeAddLearnerNode as i32),
        node_id: Some(member.id),
        context: Some(ConfContext { member, is_promote: false }.to_json()),
        id: None,
    };
    leader.say(Input::Raft(RaftInput::ConfChange { reply_to: None, change }));
    leader.say(Input::LowestServer(Some(SERVER)));
    // What the cluster version is once a downgrade has been enabled or cancelled, and some seconds later.
    let mut downgrade = |enabled: bool, ver: &str| {
        let body = mpb::DowngradeInfoSetRequest { enabled, ver: ver.to_owned() }.encode_to_vec().into();
        let field = field::DOWNGRADE_INFO_SET;
        leader.say(Input::Propose(vec![Proposal { reply_to: None, identity: None, field, body }]));
        let version = |leader: &Follower| leader.member.applier().cluster().version().unwrap().to_string();
        let at_once = version(&leader);
        leader.now = leader.now.plus(5 * SECOND);
        leader.member.tick(leader.now).unwrap();
        leader.run();
        [at_once, version(&leader)]
    };
    assert_eq!(downgrade(true, "3.6.0"), ["3.7.0", "3.6.0"]);
    assert_eq!(downgrade(true, "3.6.0"), ["3.6.0", "3.6.0"]);
    assert_eq!(downgrade(false, ""), ["3.6.0", "3.6.0"]);
    let versions = [RELEASES[1], SERVER].map(|lowest| {
        leader.say(Input::LowestServer(Some(lowest)));
        leader.member.applier().cluster().version().unwrap().minor().minor
    });
    assert_eq!(versions, [6, 7]);
}
