//! The supervisor's requests to the disk and to the peers. Each returns its result as an input.

use std::sync::Arc;

use etcdserver::membership::Member;
use etcdserver::repair::archive::Archive;
use etcdserver::repair::diagnosis::wal_can_rebuild;
use etcdserver::supervisor::{HashOutcome, Input, Inspection, Loss, Topic};
use futures_util::future::join_all;
use mvcc::HashKv;
use rafthttp::call::{self, HashError, PeerHash};
use rafthttp::survey::{HASH_TIMEOUT, local_hash};

use crate::member::handle::Shared;
use crate::member::repair::surveyor;

/// Runs a check that may wait for the disk.
async fn on_worker<T: Send + 'static>(
    shared: Arc<Shared>,
    check: impl FnOnce(&Shared) -> T + Send + 'static,
) -> T {
    let checked = tokio::task::spawn_blocking(move || check(&shared)).await;
    checked.expect("a panic ends the process, and the runtime outlives the supervisor")
}

pub(super) async fn inspect_files(shared: Arc<Shared>) -> Input {
    let inspect = |shared: &Shared| {
        let Some(path) = shared.files.first_loss() else { return Inspection::Intact };
        let classify = |lost: Vec<_>| Loss::of(&lost, &*shared.disk, &shared.core, shared.now());
        Inspection::Lost {
            path: path.to_owned(),
            loss: shared.files.lost_files().map_or(Loss::Unknown, classify),
        }
    };
    Input::Inspected(on_worker(shared, inspect).await)
}

pub(super) async fn check_wal(shared: Arc<Shared>, topic: Topic) -> Input {
    let check = move |shared: &Shared| {
        let live = shared.published.load().store.clone();
        wal_can_rebuild(&*shared.disk, &shared.core, topic, &live).map_err(|it| it.to_string())
    };
    Input::WalChecked(topic, on_worker(shared, check).await)
}

pub(super) async fn check_archive(shared: Arc<Shared>) -> Input {
    let check = |shared: &Shared| {
        Archive::of(&*shared.disk, &shared.core).allows_repair(shared.now()).map_err(|it| it.to_string())
    };
    Input::ArchiveChecked(on_worker(shared, check).await)
}

pub(super) async fn poll_peers(shared: Arc<Shared>, topic: Topic) -> Input {
    let (cluster, surveyor) = (shared.published.load().store.cluster.clone(), surveyor(&shared));
    let others = cluster.members().filter(|member| member.id != shared.member_id);
    let polls = others.map(async |member| Some((member.id, surveyor.reach(member).await?.1)));
    Input::Polled(topic, join_all(polls).await.into_iter().flatten().collect())
}

pub(super) async fn compare(shared: Arc<Shared>) -> Input {
    let cluster = shared.published.load().store.cluster.clone();
    let members: Vec<Member> = cluster.members().cloned().collect();
    Input::Compared(surveyor(&shared).survey(&members, cluster.conf_state().voters.len()).await.comparison)
}

pub(super) async fn hash(shared: Arc<Shared>, peer: u64, revision: i64) -> Input {
    Input::Hashed(peer, hash_both(&shared, peer, revision).await.unwrap_or(HashOutcome::Unavailable))
}

/// `None` if a hash is unavailable. The member that has failed to compute it has logged why.
async fn hash_both(shared: &Shared, peer: u64, revision: i64) -> Option<HashOutcome> {
    let cluster = shared.published.load().store.cluster.clone();
    let (url, _) = surveyor(shared).reach(cluster.member(peer)?).await?;
    let plain =
        |PeerHash { hash, compact_revision, revision, .. }| HashKv { hash, compact_revision, revision };
    match call::hashkv(shared.transport.dialer(), &url, shared.cluster_id, revision, HASH_TIMEOUT).await {
        Ok(peer) => {
            let own = local_hash(shared, revision).await.ok()?;
            Some(HashOutcome::Hashes { own: plain(own), peer: plain(peer) })
        }
        Err(HashError::Compacted) => Some(HashOutcome::Compacted),
        Err(HashError::FutureRevision) => Some(HashOutcome::FutureRevision),
        Err(_) => None,
    }
}
