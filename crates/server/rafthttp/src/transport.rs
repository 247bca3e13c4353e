//! The peers of this member, and what passes between them and the member thread.
//!
//! Invariants:
//! - [`Transport::send`] does not wait. It hands a batch to the thread that runs the connections, with one
//!   lock and at most one wake-up. Messages beyond a limit are dropped.
//! - Messages that were handed to the member thread and not yet taken are bounded in bytes. Further ones are
//!   dropped, as if the network had lost them.
//! - Messages from removed members, or for another member, are refused.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Instant;

use ::transport::http::client::Dialer;
use api::raftpb::{Message, MessageType};
use api::version::Version;
use axum::body::Body;
use parking_lot::{Mutex, RwLock};
use telemetry::logging::{Logger, Value};
use telemetry::metrics;
use telemetry::runtime;
use tokio::sync::{Notify, Semaphore, watch};

use super::codec::weight;
use super::drive::Drive;
use super::event::{Inbox, PeerEvent, Rejection};
use super::peer::{Dropped, Kind, Peer, append_queue_bytes};
use super::received::Received;
use super::stream::Carrier;
use super::throttle::LacksMemory;
use super::{Identity, link, pipeline, probe, snapshot, stream};

/// Most bytes of messages that wait to be given to their peers. This happens all the time, so few ever wait.
const OUTGOING_BYTES: usize = 256 << 20;
/// Most bytes of messages that wait for the member thread.
const INBOUND_BYTES: usize = 64 << 20;
/// Most remotes: senders that this member does not know as members yet, and that have named their own
/// addresses.
const REMOTES_MAX: usize = 64;
/// Most addresses that a remote may name.
const REMOTE_URLS_MAX: usize = 16;
/// Most databases that are sent to peers at a time, as in etcd, and most that are received.
const SNAPSHOTS_OUT: usize = 16;
const SNAPSHOTS_IN: usize = 4;

/// What the transport starts from.
pub struct Local {
    pub member_id: u64,
    pub cluster_id: u64,
    pub version: Version,
    pub peer_urls: Vec<String>,
    pub dialer: Dialer,
    pub logger: Logger,
    pub counts: Arc<metrics::Peers>,
    /// Where messages of peers go.
    pub member: Arc<dyn Inbox>,
    pub lacks_memory: LacksMemory,
}

/// What all tasks of the transport share.
pub struct Inner {
    pub(super) identity: Identity,
    pub(super) dialer: Dialer,
    /// Remembers no addresses during a DNS outage, like a member that has just started.
    link_dialer: Dialer,
    pub(super) logger: Logger,
    pub(super) counts: Arc<metrics::Peers>,
    pub(super) member: Arc<dyn Inbox>,
    pub(super) lacks_memory: LacksMemory,
    pub(super) peers: RwLock<BTreeMap<u64, Arc<Peer>>>,
    remotes: RwLock<BTreeMap<u64, Arc<Peer>>>,
    removed: RwLock<BTreeSet<u64>>,
    pub(super) drive: Drive,
    outgoing: Mutex<Outgoing>,
    /// Held while a batch is given to the peers, so that batches keep their order if two threads do so. Also held
    /// while a peer replaces a remote.
    routing: Mutex<()>,
    /// Notified when there are messages to send, or when it is another thread's turn to run the connections.
    pub(super) outgoing_ready: Notify,
    inbound: AtomicUsize,
    memory_limit: AtomicUsize,
    carriers: AtomicU64,
    is_expelled: AtomicBool,
    expelled: Notify,
    pub(super) snapshots_out: Arc<Semaphore>,
    pub(super) snapshots_in: Semaphore,
    /// The term in which this member leads; 0 if it does not.
    leading: watch::Sender<u64>,
    /// Whether this member is out of raft (`withdrawal.rs`).
    pub(super) withdrawn: watch::Sender<bool>,
    pub(super) received: Received,
}

/// Messages that wait to be given to their peers.
#[derive(Default)]
struct Outgoing {
    messages: Vec<Message>,
    bytes: usize,
    /// Peers with further messages, for which there was no room.
    dropped: BTreeSet<u64>,
}

/// Carries messages to and from the other members.
pub struct Transport {
    inner: Arc<Inner>,
    runtime: tokio::runtime::Handle,
    thread: Mutex<Option<std::thread::JoinHandle<()>>>,
}

impl Transport {
    /// Starts the thread `peers`. There are no peers yet.
    pub fn new(local: Local) -> Transport {
        let runtime = runtime::of_one_thread().expect("failed to start the runtime");
        let handle = runtime.handle().clone();
        let inner = Arc::new(Inner {
            identity: Identity::new(local.member_id, local.cluster_id, local.version, &local.peer_urls),
            link_dialer: local.dialer.clone(),
            dialer: local.dialer.for_cluster(local.cluster_id, local.logger.clone()),
            logger: local.logger,
            counts: local.counts,
            member: local.member,
            lacks_memory: local.lacks_memory,
            peers: RwLock::default(),
            remotes: RwLock::default(),
            removed: RwLock::default(),
            drive: Drive::new(runtime),
            outgoing: Mutex::default(),
            routing: Mutex::default(),
            outgoing_ready: Notify::new(),
            inbound: AtomicUsize::new(0),
            memory_limit: AtomicUsize::new(usize::MAX),
            carriers: AtomicU64::new(0),
            is_expelled: AtomicBool::new(false),
            expelled: Notify::new(),
            snapshots_out: Arc::new(Semaphore::new(SNAPSHOTS_OUT)),
            snapshots_in: Semaphore::new(SNAPSHOTS_IN),
            leading: watch::Sender::new(0),
            withdrawn: watch::Sender::new(false),
            received: Received::default(),
        });
        let for_thread = inner.clone();
        let thread = std::thread::Builder::new()
            .name("peers".into())
            .spawn(move || for_thread.run())
            .expect("failed to start a thread");
        Transport { inner, runtime: handle, thread: Mutex::new(Some(thread)) }
    }

    /// Fits the queues to the memory that the process may use.
    pub fn set_memory_limit(&self, bytes: usize) {
        self.inner.memory_limit.store(bytes, Ordering::Relaxed);
    }

    /// Runs a task together with the connections, for as long as the transport runs.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.runtime.spawn(task);
    }

    /// Waits until the others say that this member was removed.
    pub fn expelled(&self) -> impl Future<Output = ()> + Send + use<> {
        let inner = self.inner.clone();
        async move { inner.expelled.notified().await }
    }

    /// Sends messages, each to the peer that it names. Messages that find no room are dropped.
    pub fn send(&self, messages: Vec<Message>) {
        let mut outgoing = self.inner.outgoing.lock();
        let was_empty = outgoing.messages.is_empty();
        for message in messages {
            if outgoing.bytes >= OUTGOING_BYTES {
                outgoing.dropped.insert(message.to());
                continue;
            }
            outgoing.bytes += weight(&message);
            outgoing.messages.push(message);
        }
        drop(outgoing);
        if was_empty && self.inner.drive.must_tell_peers() {
            self.inner.outgoing_ready.notify_one();
        }
    }

    /// Sends a snapshot with its database. The member thread is told whether that succeeded.
    pub fn send_snapshot(&self, message: Message, database: bolt::View) {
        let to = message.to();
        let permit = self.inner.snapshots_out.clone().try_acquire_owned();
        match (self.inner.known(to), permit) {
            (Some(peer), Ok(permit)) => {
                let inner = self.inner.clone();
                self.runtime.spawn(async move {
                    snapshot::send(inner, peer, message, database).await;
                    drop(permit);
                });
            }
            _ => self.inner.member.push(PeerEvent::SnapshotDone { to, ok: false }),
        }
    }

    /// Notes whether raft has taken the snapshot at `index`, whose database was received.
    pub fn snapshot_decided(&self, index: u64, is_taken: bool) {
        self.inner.received.decided(index, is_taken);
    }

    /// Notes in which term this member leads; 0 if it does not. Databases of former terms are not sent any further.
    pub fn set_leading(&self, term: u64) {
        self.inner.leading.send_replace(term);
    }

    /// Adds a peer and connects to it. One that is there already gets these addresses.
    pub fn add_peer(&self, id: u64, urls: Vec<String>) {
        let inner = &self.inner;
        if id == inner.identity.member {
            return;
        }
        if self.is_peer(id) {
            return self.update_peer(id, urls);
        }
        let peer = Arc::new(Peer::new(id, &urls, false, inner.counts.of(id)));
        inner.logger.info("starting remote peer", &[("remote-peer-id", peer.field())]);
        inner.logger.info("started HTTP pipelining with remote peer", &inner.both(&peer));
        // A message that is routed meanwhile could find neither of the two, or the remote after its workers have exited.
        let routing = inner.routing.lock();
        inner.peers.write().insert(id, peer.clone());
        let remote = inner.remotes.write().remove(&id);
        if let Some(remote) = remote {
            peer.take_posts_of(&remote);
            remote.stop(inner);
        }
        drop(routing);
        for kind in Kind::BOTH {
            inner.logger.info("started stream writer with remote peer", &inner.both(&peer));
            self.runtime.spawn(stream::read(inner.clone(), peer.clone(), kind));
        }
        self.start_workers(&peer);
        self.runtime.spawn(link::run(inner.link_dialer.clone(), peer.clone()));
        for round_tripper in probe::ROUND_TRIPPERS {
            self.runtime.spawn(probe::run(inner.clone(), peer.clone(), round_tripper));
        }
        inner.logger.info("started remote peer", &[("remote-peer-id", peer.field())]);
        let mut fields = inner.both(&peer).to_vec();
        fields.push(("remote-peer-urls", urls.into()));
        inner.logger.info("added remote peer", &fields);
    }

    fn start_workers(&self, peer: &Arc<Peer>) {
        for _ in 0..pipeline::WORKERS {
            self.runtime.spawn(pipeline::work(self.inner.clone(), peer.clone()));
        }
    }

    /// Changes the addresses of a peer.
    pub fn update_peer(&self, id: u64, urls: Vec<String>) {
        let inner = &self.inner;
        let Some(peer) = inner.peers.read().get(&id).cloned() else { return };
        if !peer.urls.lock().change(&urls) {
            return;
        }
        inner.logger.info(
            "updated remote peer",
            &[
                ("local-member-id", inner.field()),
                ("updated-remote-peer-id", peer.field()),
                ("updated-remote-peer-urls", urls.into()),
            ],
        );
    }

    /// Ends the streams of a removed member after the messages that were sent to it, and refuses its messages from now
    /// on.
    pub fn remove_peer(&self, id: u64) {
        self.inner.route_all();
        self.inner.removed.write().insert(id);
        self.forget(id);
    }

    fn forget(&self, id: u64) {
        let inner = &self.inner;
        let Some(peer) = inner.peers.write().remove(&id) else { return };
        peer.stop(inner);
        let fields = [("local-member-id", inner.field()), ("removed-remote-peer-id", peer.field())];
        inner.logger.info("removed remote peer", &fields);
    }

    /// Stops and forgets all peers.
    pub(crate) fn remove_all(&self) {
        let all: Vec<u64> = self.inner.peers.read().keys().copied().collect();
        all.into_iter().for_each(|id| self.forget(id));
    }

    /// Removes all members that were ever removed from the cluster, whether they are peers or not.
    pub fn set_removed(&self, ids: impl IntoIterator<Item = u64>) {
        ids.into_iter().for_each(|id| self.remove_peer(id));
    }

    /// Adds a remote: a sender that may become a peer, and must get answers until then. Returns false if
    /// there are too many.
    pub fn add_remote(&self, id: u64, urls: Vec<String>) -> bool {
        let inner = &self.inner;
        if id == inner.identity.member || inner.known(id).is_some() || inner.removed.read().contains(&id) {
            return true;
        }
        let mut remotes = inner.remotes.write();
        if remotes.len() >= REMOTES_MAX || urls.len() > REMOTE_URLS_MAX {
            return false;
        }
        let peer = Arc::new(Peer::new(id, &urls, true, inner.counts.of(id)));
        remotes.insert(id, peer.clone());
        drop(remotes);
        self.start_workers(&peer);
        let mut fields = inner.both(&peer).to_vec();
        fields.push(("remote-peer-urls", urls.into()));
        inner.logger.info("added new remote peer", &fields);
        true
    }

    /// Whether the id is that of a peer. Only peers may have streams.
    pub fn is_peer(&self, id: u64) -> bool {
        self.inner.peers.read().contains_key(&id)
    }

    /// The body of the answer to a peer that asks for a stream; `None` if the sender is not a peer.
    pub fn attach(&self, from: u64, kind: Kind) -> Option<Body> {
        let peer = self.inner.peers.read().get(&from).cloned()?;
        Carrier::attach(&self.inner, peer, kind).map(Body::new)
    }

    /// What makes connections to peers.
    pub fn dialer(&self) -> &Dialer {
        &self.inner.dialer
    }

    /// What the tasks of the transport share.
    pub fn inner(&self) -> &Arc<Inner> {
        &self.inner
    }

    /// Notes that the member thread has taken a message.
    pub fn taken(&self, message: &Message) {
        let weight = weight(message);
        let taken = |inbound: usize| Some(inbound.saturating_sub(weight));
        let _always = self.inner.inbound.fetch_update(Ordering::Relaxed, Ordering::Relaxed, taken);
    }

    /// Since when a peer is active; `None` if it is not.
    pub fn active_since(&self, id: u64) -> Option<Instant> {
        self.inner.peers.read().get(&id)?.active_since()
    }

    /// The latest check of a new connection to each peer. It also requests the next ones.
    pub fn poll_links(&self) -> BTreeMap<u64, Option<link::Checked>> {
        self.inner.peers.read().iter().map(|(id, peer)| (*id, peer.link.poll())).collect()
    }

    /// Ends all connections and the thread.
    pub fn stop(&self) {
        self.remove_all();
        for remote in std::mem::take(&mut *self.inner.remotes.write()).into_values() {
            remote.stop(&self.inner);
        }
        self.inner.end_drive(self.thread.lock().take());
    }
}

impl Inner {
    /// Whether there are peers, and no database is being sent or received.
    pub(super) fn has_company(&self) -> bool {
        self.snapshots_out.available_permits() == SNAPSHOTS_OUT
            && self.snapshots_in.available_permits() == SNAPSHOTS_IN
            && !self.peers.read().is_empty()
    }

    /// Gives the messages of the member thread to their peers.
    pub(super) fn route_all(&self) {
        let _routing = self.routing.lock();
        let batch = std::mem::take(&mut *self.outgoing.lock());
        let mut dropped = BTreeSet::new();
        for message in batch.messages {
            self.route(message, &mut dropped);
        }
        let is_told_later = |id: &u64| self.known(*id).is_some_and(|peer| peer.leaves_gap());
        dropped.extend(batch.dropped.into_iter().filter(|id| !is_told_later(id)));
        dropped.into_iter().for_each(|id| self.unreachable(id));
    }

    /// Waits until this member does not lead in this term.
    pub(super) async fn deposed(&self, term: u64) {
        let mut leading = self.leading.subscribe();
        // The sender lives as long as this.
        let _told = leading.wait_for(|leading| *leading != term).await;
    }

    /// A peer, or else a remote.
    pub(super) fn known(&self, id: u64) -> Option<Arc<Peer>> {
        let peer = self.peers.read().get(&id).cloned();
        peer.or_else(|| self.remotes.read().get(&id).cloned())
    }

    fn route(&self, message: Message, dropped: &mut BTreeSet<u64>) {
        let to = message.to();
        let Some(peer) = self.known(to) else { return };
        let append_bytes_max = append_queue_bytes(self.memory_limit.load(Ordering::Relaxed));
        if let Some(Dropped { message, queue, is_told_later }) = peer.send(message, append_bytes_max) {
            peer.counts.sent_failures.add(1);
            if !is_told_later {
                dropped.insert(to);
            }
            self.logger.warn(
                "dropped internal Raft message since sending buffer is full",
                &[
                    ("message-type", kind_name(&message).into()),
                    ("local-member-id", self.field()),
                    ("from", api::ids::hex(message.from()).to_string().into()),
                    ("remote-peer-id", peer.field()),
                    ("remote-peer-name", queue.into()),
                    ("remote-peer-active", peer.active_since().is_some().into()),
                ],
            );
        }
    }

    /// Tells raft that a peer did not get what it was sent.
    pub(super) fn unreachable(&self, id: u64) {
        self.member.push(PeerEvent::Unreachable(id));
    }

    /// Tells raft that a peer has become active or inactive.
    pub(super) fn connected(&self, peer: &Peer, is_connected: bool) {
        if !peer.is_remote {
            self.member.push(PeerEvent::Connected { id: peer.id, is_connected });
        }
    }

    /// Tells the member thread that the process of a peer has ended.
    pub(super) fn gone(&self, id: u64) {
        self.member.push(PeerEvent::Exited(id));
    }

    /// Tells the member thread whether a snapshot was sent.
    pub(super) fn snapshot_done(&self, to: u64, ok: bool) {
        self.member.push(PeerEvent::SnapshotDone { to, ok });
    }

    /// Gives the member thread a snapshot that was received, and whose database is saved.
    pub(super) fn snapshot_received(&self, message: Message) {
        self.member.push(PeerEvent::SnapshotReceived(message));
    }

    /// Tells the member thread that a database of this many bytes was refused because the disk has no room
    /// for it.
    pub(super) fn no_room_for(&self, bytes: u64) {
        self.member.push(PeerEvent::SnapshotTooLarge(bytes));
    }

    /// Checks whether a message may go to the member thread.
    pub(super) fn check(&self, message: &Message) -> Result<(), Rejection> {
        if self.removed.read().contains(&message.from()) {
            let removed = api::ids::hex(message.from()).to_string();
            let fields = [("local-member-id", self.field()), ("removed-member-id", removed.into())];
            self.logger.warn("rejected Raft message from removed member", &fields);
            return Err(Rejection::RemovedSender);
        }
        if message.to() != self.identity.member {
            let meant = api::ids::hex(message.to()).to_string();
            let fields = [("local-member-id", self.field()), ("mismatch-member-id", meant.into())];
            self.logger.warn("rejected Raft message to mismatch member", &fields);
            return Err(Rejection::OtherRecipient);
        }
        Ok(())
    }

    /// Hands messages to the member thread. Those that may not go there, or find no room, are dropped. `from`
    /// is the peer whose stream they came over. Returns the weight of the batch.
    pub(super) fn deliver(&self, from: Option<&Peer>, batch: &mut Vec<Message>) -> usize {
        let (mut inputs, mut total) = (Vec::with_capacity(batch.len()), 0);
        for message in batch.drain(..) {
            let bytes = weight(&message);
            total += bytes;
            let checked = match message.r#type() {
                // Members send it together with the database, without which raft must not hear of it.
                MessageType::MsgSnap => Err(Rejection::NoDatabase),
                _ => self.check(&message),
            };
            if let Err(why) = checked {
                self.logger.warn("failed to process Raft message", &[("error", why.to_string().into())]);
                continue;
            }
            if self.inbound.load(Ordering::Relaxed) >= INBOUND_BYTES {
                self.say_overloaded(&message, from);
                continue;
            }
            self.inbound.fetch_add(bytes, Ordering::Relaxed);
            inputs.push(PeerEvent::Message(message));
        }
        self.member.push_all(inputs);
        total
    }

    fn say_overloaded(&self, message: &Message, from: Option<&Peer>) {
        self.counts.of(message.from()).received_failures.add(1);
        let sender = api::ids::hex(message.from()).to_string();
        self.logger.warn(
            "dropped internal Raft message since receiving buffer is full (overloaded network)",
            &[
                ("message-type", kind_name(message).into()),
                ("local-member-id", self.field()),
                ("from", (&sender).into()),
                ("remote-peer-id", from.map_or_else(|| sender.into(), Peer::field)),
                ("remote-peer-active", from.is_some_and(|peer| peer.active_since().is_some()).into()),
            ],
        );
    }

    /// Called when a peer says that this member was removed, which ends the process.
    pub(super) fn expelled(&self) {
        if !self.is_expelled.swap(true, Ordering::AcqRel) {
            self.expelled.notify_one();
        }
    }

    #[cfg(test)]
    pub(super) fn is_expelled(&self) -> bool {
        self.is_expelled.load(Ordering::Acquire)
    }

    /// A new number for a connection that carries a stream.
    pub(super) fn next_carrier(&self) -> u64 {
        self.carriers.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// This member as a field of a line.
    pub(super) fn field(&self) -> Value {
        (&self.identity.hex).into()
    }

    /// Both members as fields of a line.
    pub(super) fn both(&self, peer: &Peer) -> [(&'static str, Value); 2] {
        [("local-member-id", self.field()), ("remote-peer-id", peer.field())]
    }

    /// A stream and both members.
    pub(super) fn about(&self, end: &'static str, kind: Kind, peer: &Peer) -> [(&'static str, Value); 3] {
        let [local, remote] = self.both(peer);
        [(end, kind.name().into()), local, remote]
    }

    /// Logs why a peer refuses a stream. Returns the reason as it appears in later log lines.
    pub(super) fn say_refused(&self, peer: &Peer, cluster: &str, why: String) -> String {
        let error = ("error", Value::from(&why));
        match why.as_str() {
            "incompatible version" => {
                let [local, remote] = self.both(peer);
                let text = "request sent was ignored by remote peer due to server version incompatibility";
                self.logger.warn(text, &[local, remote, error]);
                why
            }
            "cluster ID mismatch" => {
                let fields = [
                    ("remote-peer-id", peer.field()),
                    ("remote-peer-cluster-id", cluster.into()),
                    ("local-member-id", self.field()),
                    ("local-member-cluster-id", (&self.identity.cluster).into()),
                    error,
                ];
                self.logger
                    .warn("request sent was ignored by remote peer due to cluster ID mismatch", &fields);
                why
            }
            _ => format!("unhandled error {why:?} when precondition failed"),
        }
    }

    /// The same for a post.
    pub(super) fn say_ignored(&self, peer: &Peer, cluster: &str, why: String) -> String {
        match why.as_str() {
            "incompatible version" => {
                self.logger.error("request sent was ignored by peer", &[("remote-peer-id", peer.field())]);
                why
            }
            "cluster ID mismatch" => {
                let fields = [
                    ("remote-peer-id", peer.field()),
                    ("remote-peer-cluster-id", cluster.into()),
                    ("local-member-cluster-id", (&self.identity.cluster).into()),
                ];
                self.logger.error("request sent was ignored due to cluster ID mismatch", &fields);
                why
            }
            _ => format!("unhandled error {why:?} when precondition failed"),
        }
    }
}

/// The name of a message's type, for log lines.
pub(super) fn kind_name(message: &Message) -> String {
    let number = message.r#type.unwrap_or(0);
    MessageType::try_from(number).map_or_else(|_| number.to_string(), |kind| kind.as_str_name().into())
}
