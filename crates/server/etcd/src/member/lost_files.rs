//! A running member whose WAL or database is deleted, moved or replaced.
//!
//! A restart would lose whatever it acknowledged from then on, so it leaves raft at once. Its open files may be the last
//! copy of the data, so it exits or restarts only with proof that there is another.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use api::ids::hex;
use disk::guard::{Guarded, GuardedDisk, LostFile};
use etcdserver::effect::RaftInput;
use etcdserver::member::Input;
use etcdserver::repair::archive::Archive;
use etcdserver::repair::diagnosis::wal_can_rebuild;
use etcdserver::repair::quarantine::Health;
use rafthttp::call::{self, HashError, PeerHash};
use rafthttp::repair::Report;
use rafthttp::survey::{HASH_TIMEOUT, local_hash};

use crate::mail::MemberInput;
use crate::member::handle::Shared;
use crate::member::repair::{self, Step};

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Long enough for a recursive deletion to finish, and for peers to notice that their files are lost too.
const DECISION_INTERVAL: Duration = Duration::from_secs(2);
/// How long a quorum must have worked without this member before it exits.
const QUORUM_PERIOD: Duration = Duration::from_secs(30);
const REMINDER_INTERVAL: Duration = Duration::from_secs(60);

const RESCUE: &str = "Do not restart this member: its open files may be the last copy of the data. Run `etcdctl doctor`. \
    If quorum is lost, run `etcdctl snapshot save` for every such member, and restore the snapshot with the highest revision";

const UNPROVEN: &str = "A compaction can also cause this. First run `etcdctl snapshot save` for this member. If the others \
    were restored or started without data, decide which data to keep. Otherwise restart this member if only its database \
    is missing, or else stop it and run `etcdctl doctor` to replace it";

/// The guard on this member's files.
#[derive(Default)]
pub(crate) struct FileGuard {
    pub(crate) disk: GuardedDisk,
    is_superseded: AtomicBool,
}

impl FileGuard {
    /// Whether a quorum with this member's history continues without it.
    pub(crate) fn is_superseded(&self) -> bool {
        self.is_superseded.load(Ordering::Relaxed)
    }
}

/// Blocks a thread that is about to end the process for a failed disk operation, if lost files explain the failure. Returns
/// once the process is told to stop.
pub(crate) fn hold_exit(shared: &Shared) {
    while shared.files.disk.first_loss().is_some() && !shared.stops() {
        std::thread::sleep(CHECK_INTERVAL);
    }
}

/// Runs for as long as the process does.
pub(crate) async fn monitor(shared: Arc<Shared>) {
    let segment = Guarded::Last { dir: shared.core.wal_path(), extension: "wal" };
    shared.files.disk.guard(vec![Guarded::File(shared.core.db_path()), segment]);
    let path = loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let first_loss = |shared: &Shared| Some(shared.files.disk.first_loss()?.display().to_string());
        if let Some(path) = on_worker(&shared, first_loss).await {
            break path;
        }
    };
    shared.member.push(MemberInput::Member(Input::Raft(RaftInput::Retire)));
    // A member that is still starting can no longer publish itself, but must serve snapshots.
    shared.ready.notify_one();
    let (mut quorum, mut logged_at) = (QuorumProof::default(), None::<Instant>);
    let (mut history, mut can_rebuild) = (HistoryCheck::default(), None);
    while !shared.stops() {
        if logged_at.is_none_or(|at| at.elapsed() >= REMINDER_INTERVAL) {
            logged_at = Some(Instant::now());
            let fields = [("path", (&path).into()), ("remedy", RESCUE.into())];
            shared.logger.error("a data file was deleted or replaced; this member has left raft", &fields);
        }
        tokio::time::sleep(DECISION_INTERVAL).await;
        let peers = repair::poll_peers(&shared).await;
        if may_repair(&shared, &peers, &mut history, &mut can_rebuild).await {
            let finding = format!("{path} was deleted");
            shared.repairs.record(Step::Detected, &[("error", (&finding).into())]);
            shared.repairs.record(Step::Quarantined, &[]);
            return repair::restart(&shared, &finding);
        }
        let lost = on_worker(&shared, |shared| shared.files.disk.lost_files()).await;
        if lost.is_some_and(|lost| lost.iter().all(|file| file.is_linked)) {
            exit(&shared, &path, "The files still exist. Move them back, and start the member again");
        }
        let proven_for = quorum.update(&shared, &peers, &mut history).await;
        shared.files.is_superseded.store(proven_for.is_some(), Ordering::Relaxed);
        if proven_for.is_some_and(|period| period >= QUORUM_PERIOD) {
            exit(&shared, &path, "The other members have the data. Run `etcdctl doctor` to replace this one");
        }
    }
}

fn exit(shared: &Shared, path: &str, remedy: &str) -> ! {
    let fields = [("path", path.into()), ("remedy", remedy.into())];
    shared.logger.fatal("exiting, because a data file was deleted, moved or replaced", &fields)
}

/// Runs a check that may wait for the disk.
async fn on_worker<T: Send + 'static>(shared: &Arc<Shared>, check: fn(&Shared) -> Option<T>) -> Option<T> {
    let shared = shared.clone();
    tokio::task::spawn_blocking(move || check(&shared)).await.ok()?
}

/// Whether only the database is missing, and the next start can replace it. `can_rebuild` caches the check of the WAL.
async fn may_repair(
    shared: &Arc<Shared>,
    peers: &BTreeMap<u64, Report>,
    history: &mut HistoryCheck,
    can_rebuild: &mut Option<bool>,
) -> bool {
    let is_repairable = async || on_worker(shared, lacks_only_database).await == Some(true);
    if shared.repairs.refusal().is_some() || !is_repairable().await {
        return false;
    }
    if has_repair_source(shared, peers, history).await {
        // Hashing takes a while, in which the WAL may have been deleted too.
        return is_repairable().await;
    }
    // After a rebuild, such a peer could overwrite the data with its snapshot.
    if !history.mismatched.is_empty() {
        return false;
    }
    if can_rebuild.is_none() {
        *can_rebuild = on_worker(shared, |shared| Some(check_wal(shared))).await;
    }
    // Reading the WAL takes a while, in which it may have been deleted too.
    *can_rebuild == Some(true) && is_repairable().await
}

/// Whether a peer can send a database that is up to date. The next start chooses among all such peers, and can no longer
/// compare their data with this member's, so each of them must have it.
async fn has_repair_source(
    shared: &Shared,
    peers: &BTreeMap<u64, Report>,
    history: &mut HistoryCheck,
) -> bool {
    let revision = shared.published.load().store.view.revision();
    let is_up_to_date = |peer: &Report| {
        peer.health == Health::Healthy
            || peer.health == Health::Unhealthy
                && peer.database.is_some_and(|it| !it.is_outvoted && it.revision >= revision)
    };
    let mut has_source = false;
    for (id, peer) in peers.iter().filter(|(_, peer)| peer.can_send && is_up_to_date(peer)) {
        if !history.is_shared_by(shared, *id, peer).await {
            return false;
        }
        has_source = true;
    }
    has_source
}

fn check_wal(shared: &Shared) -> bool {
    wal_can_rebuild(&*shared.disk, &shared.core).unwrap_or_else(|error| {
        shared.logger.warn("failed to read the WAL for a repair", &[("error", error.to_string().into())]);
        false
    })
}

/// `None` if the disk fails, which rules out a repair too.
fn lacks_only_database(shared: &Shared) -> Option<bool> {
    let (disk, core) = (&*shared.disk, &shared.core);
    let lost = shared.files.disk.lost_files()?;
    Some(
        matches!(&lost[..], [LostFile { path, is_replaced: false, .. }] if *path == core.db_path())
            && disk.metadata(&core.snap_dir()).ok()?.is_some()
            && Archive::of(disk, core).allows_repair(shared.now()).ok()?,
    )
}

/// Tracks whether the other members serve linearizable reads with this member's history. Members that have lost their
/// files too and were restarted form an empty cluster with the same ids, which must not count.
#[derive(Default)]
struct QuorumProof {
    /// A peer that has been healthy since this time, when its history was verified.
    witness: Option<(u64, Instant)>,
}

impl QuorumProof {
    /// Returns for how long there has been such a quorum.
    async fn update(
        &mut self,
        shared: &Shared,
        peers: &BTreeMap<u64, Report>,
        history: &mut HistoryCheck,
    ) -> Option<Duration> {
        let mut healthy = peers.iter().filter(|(_, peer)| peer.health == Health::Healthy);
        self.witness.take_if(|(witness, _)| !healthy.clone().any(|(id, _)| id == witness));
        if self.witness.is_none() {
            let (id, peer) = healthy.next()?;
            self.witness = history.is_shared_by(shared, *id, peer).await.then(|| (*id, Instant::now()));
        }
        self.witness.map(|(_, since)| since.elapsed())
    }
}

/// Verifies that a peer has everything that this member has applied. Ids prove nothing, because members that were restored
/// from an old backup with the same token have the same ones.
#[derive(Default)]
struct HistoryCheck {
    /// Hashing is expensive, and a history that has not matched cannot match later.
    mismatched: BTreeSet<u64>,
}

impl HistoryCheck {
    async fn is_shared_by(&mut self, shared: &Shared, id: u64, peer: &Report) -> bool {
        if self.mismatched.contains(&id) {
            return false;
        }
        let verdict = match peer.position {
            // Without a quorum, it may only be lagging.
            Some(position) if position.is_behind(repair::position(shared)) => {
                (peer.health == Health::Healthy).then_some(false)
            }
            _ => has_equal_hash(shared, id).await,
        };
        if verdict == Some(false) {
            self.mismatched.insert(id);
            let fields = [("remote-peer-id", hex(id).to_string().into()), ("remedy", UNPROVEN.into())];
            shared.logger.error("another member may lack this member's data", &fields);
        }
        verdict == Some(true)
    }
}

/// Compares the keys at this member's revision; `None` if a hash is unavailable. A later compaction proves nothing, because
/// an old backup that was restored with `--bump-revision` has one too.
async fn has_equal_hash(shared: &Shared, peer: u64) -> Option<bool> {
    let store = shared.published.load().store.clone();
    let (url, _) = repair::surveyor(shared).reach(store.cluster.member(peer)?).await?;
    // The revision of a compaction cannot be requested by its number. Zero stands for the latest revision.
    let revision = Some(store.view.revision()).filter(|it| *it > store.view.compact_revision()).unwrap_or(0);
    match call::hashkv(shared.transport.dialer(), &url, shared.cluster_id, revision, HASH_TIMEOUT).await {
        Ok(PeerHash { hash, compact_revision, .. }) => {
            let own = local_hash(shared, revision).await.ok()?;
            Some((hash, compact_revision) == (own.hash, own.compact_revision))
        }
        Err(HashError::Compacted | HashError::FutureRevision) => Some(false),
        Err(_) => None,
    }
}
