//! Removes received databases that raft has not taken.
//!
//! A leader may be replaced while it sends its database, and send it to the end all the same. Raft takes no snapshot
//! of a former term, so the file would stay, and the database of the next leader might never find room beside it. A
//! process that was killed before raft heard of a snapshot leaves such a file, too.
//!
//! It is removed when a member has a database at least as new to offer, and not before: it could be the newest copy
//! that is left of a cluster.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use telemetry::logging::Logger;

use super::snapshot::{Place, RECEIVED_MAX};

/// Which received databases are still needed.
#[derive(Debug, Default)]
pub(super) struct Received {
    known: Mutex<Known>,
    /// Held while files are removed. One that arrived under the same name meanwhile would go, too.
    removal: tokio::sync::Mutex<()>,
}

/// Databases of this process, by the indexes of their snapshots.
#[derive(Clone, Debug, Default)]
struct Known {
    /// Those on their way here or to raft. The same index can be sent more than once.
    undecided: Vec<u64>,
    /// Those that raft has taken: in use once this member has applied as much.
    taken: BTreeSet<u64>,
}

impl Received {
    /// Notes that the database of the snapshot at `index` is coming, and removes those that it makes useless. Returns
    /// false if too many wait to be installed.
    pub(super) async fn begin(&self, place: &Place, index: u64, logger: &Logger) -> bool {
        let _alone = self.removal.lock().await;
        let (known, at) = (self.known.lock().clone(), place.clone());
        let removed = tokio::task::spawn_blocking(move || known.remove_useless(&at, index)).await;
        match removed {
            Ok(Ok(names)) => {
                for name in names {
                    let path = place.dir.join(name).display().to_string();
                    logger.info("found orphaned .snap.db file; deleting", &[("path", path.into())]);
                }
            }
            Ok(Err(error)) => {
                let fields = [("error", error.to_string().into())];
                logger.warn("failed to remove orphaned .snap.db file", &fields);
            }
            // The process ends.
            Err(_) => return false,
        }
        self.known.lock().add(index, place.applied)
    }

    /// Notes whether raft has taken the snapshot at `index`. It has not if its database did not arrive.
    pub(super) fn decided(&self, index: u64, is_taken: bool) {
        let mut known = self.known.lock();
        if let Some(at) = known.undecided.iter().position(|undecided| *undecided == index) {
            known.undecided.swap_remove(at);
        }
        if is_taken {
            known.taken.insert(index);
        }
    }
}

impl Known {
    fn add(&mut self, index: u64, applied: u64) -> bool {
        let all = self.undecided.iter().chain(&self.taken).copied();
        let waiting: BTreeSet<u64> = all.filter(|waiting| *waiting > applied).collect();
        let has_room = waiting.len() < RECEIVED_MAX || waiting.contains(&index);
        if has_room {
            self.undecided.push(index);
        }
        let Known { undecided, taken } = self;
        taken.retain(|taken| *taken > applied || undecided.contains(taken));
        has_room
    }

    /// Removes databases up to the snapshot at `index` that neither raft nor a later start needs. Returns their names.
    fn remove_useless(&self, place: &Place, index: u64) -> wal::Result<Vec<String>> {
        let mut useless = wal::snap::received_dbs(&*place.disk, &place.dir)?;
        useless.retain(|at| {
            let is_installed = *at <= place.applied;
            *at <= index && !self.undecided.contains(at) && (is_installed || !self.taken.contains(at))
        });
        // Of those that raft has taken, only what came once more after it was installed is left here.
        let is_unknown = |at: &u64| !self.taken.contains(at);
        if useless.iter().any(is_unknown) {
            // The log may name a snapshot that an earlier process had no time to install. It counts once the log has
            // gone on that far, and until the database has followed, a start needs the file.
            let recorded = wal::recorded_snapshots(&*place.disk, &place.log)?;
            useless.retain(|at| !is_unknown(at) || !recorded.contains(at));
        }
        wal::snap::remove_dbs(&*place.disk, &place.dir, &useless)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use api::{raftpb, walpb};
    use disk::Disk;
    use disk::mem::MemDisk;

    use super::*;

    #[test]
    fn a_database_from_an_earlier_process_stays_if_the_wal_names_it_or_it_is_newer() {
        let disk: Arc<dyn Disk> = Arc::new(MemDisk::new());
        let place = Place { disk, dir: "/snap".into(), log: "/wal".into(), applied: 5, length: None };
        place.disk.create_dir_all(&place.dir, 0o700).unwrap();
        for index in [10, 20, 30, 40] {
            wal::snap::ReceivedDb::create(&*place.disk, &place.dir).unwrap().finish(index).unwrap();
        }
        let conf_state = Some(raftpb::ConfState::default());
        let record = walpb::Snapshot { index: Some(20), term: Some(1), conf_state };
        wal::Wal::create(&place.disk, &place.log, b"").unwrap().save_snapshot(&record).unwrap();

        let removed = Known::default().remove_useless(&place, 30).unwrap();
        assert_eq!(removed, [10, 30].map(wal::snap::db_file_name));
        assert_eq!(wal::snap::received_dbs(&*place.disk, &place.dir).unwrap(), [20, 40]);
    }
}
