//! Compactions, hashes, defragmentations and snapshots on a single member, so that kills interrupt them.

use std::sync::Arc;
use std::time::Duration;

use api::etcdserverpb as pb;
use e2e::rpc::Link;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::task::JoinSet;
use tonic::Status;

use super::record::{Hash, Record};

/// Older hashes are dropped.
const HASHES_MAX: usize = 8;

#[derive(Clone, Copy)]
enum Task {
    Compact,
    Hash,
    CopyDatabase,
}

pub(super) fn start(record: &Arc<Record>, random: &mut SmallRng, tasks: &mut JoinSet<()>) {
    for (task, pause_ms) in [(Task::Compact, 60), (Task::Hash, 15), (Task::CopyDatabase, 400)] {
        let (record, link, mut random) =
            (record.clone(), record.link(0), SmallRng::seed_from_u64(random.random()));
        tasks.spawn(async move {
            loop {
                tokio::time::sleep(Duration::from_millis(random.random_range(0..2 * pause_ms))).await;
                let _may_fail = match task {
                    Task::Compact => compact(&record, &link, &mut random).await,
                    Task::Hash => hash(&record, &link, &mut random).await,
                    Task::CopyDatabase if random.random() => {
                        link.call(pb::DefragmentRequest {}).await.map(drop)
                    }
                    Task::CopyDatabase => download_snapshot(&link).await,
                };
            }
        });
    }
}

/// Stays behind the watcher, which must receive every revision.
async fn compact(record: &Record, link: &Link, random: &mut SmallRng) -> Result<(), Status> {
    let revision = record.book.history.lock().last() - random.random_range(15..120);
    if revision > record.state.lock().compacting.max(1) {
        record.state.lock().compacting = revision;
        link.call(pb::CompactionRequest { revision, physical: random.random_ratio(1, 3) }).await?;
        record.state.lock().compacted = revision;
    }
    Ok(())
}

async fn hash(record: &Record, link: &Link, random: &mut SmallRng) -> Result<(), Status> {
    let revision = record.book.history.lock().last() - random.random_range(0..10);
    if revision > record.state.lock().compacting.max(1) {
        let response = link.call(pb::HashKvRequest { revision }).await?;
        let hashes = &mut record.state.lock().hashes;
        hashes.push_front(Hash { revision, compacted: response.compact_revision, value: response.hash });
        hashes.truncate(HASHES_MAX);
    }
    Ok(())
}

pub(super) async fn download_snapshot(link: &Link) -> Result<(), Status> {
    let mut chunks = link.stream(pb::SnapshotRequest {}).await?;
    while chunks.message().await?.is_some() {}
    Ok(())
}
