//! Snapshots on disk, and the order in which their parts must become durable.
//!
//! A snapshot at index i means that everything up to i is in the database, so the log before it is not
//! needed. Hence the steps:
//!
//! 1. The database durably commits a state at or above i. This is a forced commit of everything that is
//!    applied.
//! 2. The `.snap` file is written and synced. It does not count without a record in the log.
//! 3. The record is written to the log and synced. From here on a restart begins at i.
//! 4. The log segments before i are unlocked, so that old files may be purged.
//!
//! For a snapshot from the leader, step 1 means that its database file is durable under its preliminary name
//! (`<index>.snap.db`) before raft sees the message. Steps 2 and 3 come before the entries of the same write.
//! Only then does the file replace the database. If a crash interrupts this, `bootstrap.rs` finishes it.
//!
//! The log lane calls the functions here, except [`purge`].
//! [`RaftEffect::SnapshotDue`](crate::effect::RaftEffect) starts a snapshot and
//! [`RaftInput::SnapshotSaved`](crate::effect::RaftInput) ends it. Only one is under way at a time.

use std::path::Path;

use api::{raftpb, walpb};
use disk::Disk;
use wal::Wal;

use crate::effect::Append;
use crate::membership::{Cluster, V2Membership};
use planted::Fault;

/// A snapshot to be recorded, as plain values. It describes a committed batch, and the log lane writes it
/// after that commit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalSnapshot {
    /// The consistent index of the committed state.
    pub index: u64,
    /// The term of that entry.
    pub term: u64,
    /// Membership at that index, in the form of the v2 store.
    file: raftpb::Snapshot,
}

impl LocalSnapshot {
    /// The snapshot of a member with this membership that has applied the entry `index` of `term`.
    pub fn new(cluster: &Cluster, index: u64, term: u64) -> LocalSnapshot {
        assert!(index > 0, "nothing is applied yet");
        let index = index + u64::from(Fault::RecordAhead.is_on());
        LocalSnapshot { index, term, file: contents(cluster, index, term) }
    }
}

/// The contents of a `.snap` file. A snapshot message to a follower carries the same beside the database.
pub fn contents(cluster: &Cluster, index: u64, term: u64) -> raftpb::Snapshot {
    raftpb::Snapshot {
        data: Some(V2Membership::of(cluster).render()),
        metadata: Some(raftpb::SnapshotMetadata {
            conf_state: Some(cluster.conf_state()),
            index: Some(index),
            term: Some(term),
        }),
    }
}

/// Carries out steps 2 to 4. Step 1 must have happened: the database durably holds `snapshot.index`. Does nothing if
/// the log has a newer snapshot by now, which the leader has sent.
pub fn save(
    disk: &dyn Disk,
    snap_dir: &Path,
    wal: &mut Wal,
    snapshot: &LocalSnapshot,
) -> Result<(), wal::Error> {
    // Etcd 3.7 starts at the last record, and the log does not go on from an older one.
    if wal.newest_snapshot() >= snapshot.index {
        return Ok(());
    }
    wal::snap::save(disk, snap_dir, &snapshot.file)?;
    // Everything applied is committed, but the log may not say so yet: a commit index alone is not synced,
    // and waits behind writes that find no space. Without this line the new record did not count, and the
    // older ones that did count were purged. The simulator found that.
    wal.raise_commit(snapshot.index)?;
    wal.save_snapshot(&record(&snapshot.file))?;
    wal.release_to(snapshot.index);
    Ok(())
}

/// Removes the oldest `.snap` files and received databases until `max` of each are left (0 keeps all). Returns the
/// names removed.
///
/// This may run beside [`save`], between its steps: until step 3 is done, the newest file does not count. So the one
/// of the newest record in the log (`recorded`) stays, and all after it. So does what is above `applied`: it may still
/// have to be installed.
pub fn purge(
    disk: &dyn Disk,
    snap_dir: &Path,
    max: usize,
    (applied, recorded): (u64, u64),
) -> Result<Vec<String>, wal::Error> {
    wal::snap::purge(disk, snap_dir, max, applied.min(recorded.saturating_sub(1)))
}

/// Carries out steps 2 and 3 for a snapshot from the leader. Its database is complete under its preliminary
/// name.
pub fn save_received(
    disk: &dyn Disk,
    snap_dir: &Path,
    wal: &mut Wal,
    snapshot: &raftpb::Snapshot,
) -> Result<(), wal::Error> {
    wal::snap::save(disk, snap_dir, snapshot)?;
    // No segment is released yet: the record only counts once the hard state that follows it is written.
    wal.save_snapshot(&record(snapshot))
}

/// Carries out an [`Append`]: first a received snapshot, then entries and hard state, then one sync if
/// needed.
pub fn append(disk: &dyn Disk, snap_dir: &Path, wal: &mut Wal, append: &Append) -> Result<(), wal::Error> {
    if let Some(snapshot) = &append.snapshot {
        save_received(disk, snap_dir, wal, snapshot)?;
    }
    wal.append(&append.entries, append.hard_state.as_ref(), append.must_sync)
}

fn record(snapshot: &raftpb::Snapshot) -> walpb::Snapshot {
    let metadata = snapshot.metadata.as_ref();
    walpb::Snapshot {
        index: Some(metadata.map_or(0, raftpb::SnapshotMetadata::index)),
        term: Some(metadata.map_or(0, raftpb::SnapshotMetadata::term)),
        conf_state: Some(metadata.and_then(|m| m.conf_state.clone()).unwrap_or_default()),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use disk::mem::MemDisk;

    use super::*;

    const SNAP: &str = "/data/snap";
    const LOG: &str = "/data/wal";

    /// A disk with an empty directory for snapshots, and a new log on it.
    fn member() -> (Arc<dyn Disk>, Wal) {
        let disk: Arc<dyn Disk> = Arc::new(MemDisk::new());
        disk::create_dir_durable(&*disk, Path::new(SNAP), 0o700).unwrap();
        let options = wal::Options { segment_bytes: 4096, sync: true };
        let log = Wal::create_with(&disk, Path::new(LOG), b"", options).unwrap();
        (disk, log)
    }

    /// A member was still making a snapshot of its own when the leader sent a newer one. The record of the older one
    /// came last, and etcd 3.7.4 could not start on the directory any more.
    #[test]
    fn a_newer_snapshot_of_the_leader_stays_the_last_one() {
        let (disk, mut log) = member();
        let snap_dir = Path::new(SNAP);
        let cluster = Cluster::new(1, 2);
        save(&*disk, snap_dir, &mut log, &LocalSnapshot::new(&cluster, 2, 1)).unwrap();
        save_received(&*disk, snap_dir, &mut log, &contents(&cluster, 9, 2)).unwrap();
        save(&*disk, snap_dir, &mut log, &LocalSnapshot::new(&cluster, 3, 1)).unwrap();
        log.raise_commit(9).unwrap();
        let records = wal::snapshot_records(&*disk, Path::new(LOG)).unwrap();
        assert_eq!(records.iter().map(walpb::Snapshot::index).collect::<Vec<_>>(), [0, 2, 9]);
    }

    /// With `--max-snapshots 1` the only file that counted was removed while the next snapshot waited for room in the
    /// log. Etcd 3.5 and 3.6 could not start on the directory then.
    #[test]
    fn the_snapshot_that_counts_stays_until_the_next_one_does() {
        let (disk, mut log) = member();
        let snap_dir = Path::new(SNAP);
        let cluster = Cluster::new(1, 2);
        save(&*disk, snap_dir, &mut log, &LocalSnapshot::new(&cluster, 2, 1)).unwrap();
        // As far as step 2.
        wal::snap::save(&*disk, snap_dir, &contents(&cluster, 5, 1)).unwrap();
        let purged = |log: &Wal| purge(&*disk, snap_dir, 1, (5, log.counting_snapshot().unwrap())).unwrap();
        assert_eq!(purged(&log), [""; 0]);
        save(&*disk, snap_dir, &mut log, &LocalSnapshot::new(&cluster, 5, 1)).unwrap();
        assert_eq!(purged(&log), ["0000000000000001-0000000000000002.snap"]);
    }

    /// The log had room for the record of a snapshot of the leader, but not for the hard state behind it. It was taken
    /// for the one that a start needs, and the one before it was removed.
    #[test]
    fn a_snapshot_of_the_leader_counts_with_its_hard_state() {
        let (disk, mut log) = member();
        let snap_dir = Path::new(SNAP);
        let cluster = Cluster::new(1, 2);
        save(&*disk, snap_dir, &mut log, &LocalSnapshot::new(&cluster, 2, 1)).unwrap();
        assert_eq!(log.counting_snapshot(), Some(2));
        save_received(&*disk, snap_dir, &mut log, &contents(&cluster, 9, 2)).unwrap();
        assert_eq!((log.newest_snapshot(), log.counting_snapshot()), (9, None));
        log.raise_commit(9).unwrap();
        assert_eq!(log.counting_snapshot(), Some(9));
    }
}
