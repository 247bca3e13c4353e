//! Removes the WAL segments and snapshots beyond `--max-wals` and `--max-snapshots`.
//!
//! A file system that is mounted with `discard` tells the device about freed blocks at once, and syncs wait behind
//! those requests. So segments are removed one at a time. Truncating them in smaller steps would also damage hard
//! links to them, and copies that are in progress.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use disk::Disk;
use etcdserver::snapshot;
use tokio::time::{Instant, MissedTickBehavior, interval_at};
use wal::Purge;
use wal::segment::SegmentName;

use crate::member::handle::Shared;

/// Time between two searches for old files, as in etcd.
pub(crate) const INTERVAL: Duration = Duration::from_secs(30);
/// The longest pause between the removal of two segments.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Limits the sum of the pauses, so that segments are removed faster than they were written.
const PAUSES_MAX: Duration = Duration::from_secs(20);
/// With less free space, there are no pauses.
const FREE_BYTES_MIN: u64 = 8 * wal::SEGMENT_BYTES;

/// Purges at once, as etcd does, and then at every interval.
pub(crate) async fn run(shared: Arc<Shared>) {
    // A quorum hides the pauses of one disk only if members that started together do not keep in step.
    let offset = Duration::from_millis(shared.core.seed % PAUSE_MAX.as_millis() as u64);
    let mut ticks = interval_at(Instant::now() + INTERVAL - offset, INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let shared = shared.clone();
        if tokio::task::spawn_blocking(move || purge(&shared)).await.is_err() {
            return;
        }
        ticks.tick().await;
    }
}

fn purge(shared: &Shared) {
    let keep = |max: u64| usize::try_from(max).unwrap_or(usize::MAX);
    let log_purged = |dir: &Path, name: &str| {
        shared.logger.info("purged", &[("path", dir.join(name).display().to_string().into())]);
    };
    let (disk, wal_dir, snap_dir) = (&*shared.disk, shared.core.wal_path(), shared.core.snap_dir());
    let applied = shared.published.load().store.applied;
    let recorded = shared.snapshot_recorded.load(Ordering::Acquire);
    let snapshots = snapshot::purge(disk, &snap_dir, keep(shared.config.max_snapshots), (applied, recorded))
        .map(|names| names.iter().for_each(|name| log_purged(&snap_dir, name)));
    let segments = purge_segments(disk, &wal_dir, keep(shared.config.max_wals), recorded, |name, pause| {
        log_purged(&wal_dir, &name.to_string());
        std::thread::sleep(pause);
    });
    for error in [snapshots, segments].into_iter().filter_map(Result::err) {
        shared.logger.warn("failed to purge files", &[("error", error.to_string().into())]);
    }
}

/// Removes the surplus segments, and calls `after_removal` with each and the time to wait before the next one.
fn purge_segments(
    disk: &dyn Disk,
    dir: &Path,
    max: usize,
    snapshot_index: u64,
    mut after_removal: impl FnMut(SegmentName, Duration),
) -> wal::Result<()> {
    let mut purge = Purge::plan(disk, dir, max, snapshot_index)?;
    let pause = (PAUSES_MAX / u32::try_from(purge.remaining().max(1)).unwrap_or(u32::MAX)).min(PAUSE_MAX);
    let mut outcome = Ok(());
    while let Some(name) = purge.remove_next()? {
        // A WAL that may be running out of space needs it more than it needs fast syncs.
        let free_bytes = disk.free_bytes(dir).unwrap_or_else(|error| {
            outcome = Err(error.into());
            0
        });
        let should_pause = purge.remaining() > 0 && free_bytes >= FREE_BYTES_MIN;
        after_removal(name, if should_pause { pause } else { Duration::ZERO });
    }
    outcome
}

#[cfg(test)]
mod tests {
    use disk::mem::MemDisk;
    use disk::{File, LockKind, OpenMode};

    use super::*;

    const DIR: &str = "/wal";

    /// Segment N begins at index 10 N.
    fn name(sequence: u64) -> SegmentName {
        SegmentName { sequence, index: 10 * sequence }
    }

    fn open(disk: &MemDisk, sequence: u64) -> Box<dyn File> {
        disk.open(&Path::new(DIR).join(name(sequence).to_string()), OpenMode::Create, 0o600).unwrap()
    }

    fn disk_with(segments: u64) -> MemDisk {
        let disk = MemDisk::new();
        disk.create_dir_all(Path::new(DIR), 0o700).unwrap();
        (0..segments).for_each(|sequence| drop(open(&disk, sequence)));
        disk
    }

    /// The sequence number of each removed segment, and the pause after it.
    fn removals(disk: &MemDisk, max: usize, snapshot_index: u64) -> Vec<(u64, Duration)> {
        let (dir, mut removals) = (Path::new(DIR), Vec::new());
        let before = disk.read_dir(dir).unwrap();
        purge_segments(disk, dir, max, snapshot_index, |name, pause| {
            removals.push((name.sequence, pause));
            assert_eq!(disk.read_dir(dir).unwrap(), before[removals.len()..]);
        })
        .unwrap();
        assert_eq!(disk.read_dir(dir).unwrap(), before[removals.len()..]);
        removals
    }

    /// Regression: removing all at once stalled the syncs on a file system with `discard` for seconds.
    #[test]
    fn segments_are_removed_one_at_a_time() {
        assert_eq!(removals(&disk_with(5), 2, 1000), [(0, PAUSE_MAX), (1, PAUSE_MAX), (2, Duration::ZERO)]);
    }

    #[test]
    fn any_number_of_segments_is_removed_before_the_next_search() {
        let removals = removals(&disk_with(205), 5, 10_000);
        assert_eq!(removals.len(), 200);
        assert!(removals.iter().map(|(_, pause)| *pause).sum::<Duration>() < INTERVAL);
    }

    #[test]
    fn a_full_disk_gets_its_space_without_pauses() {
        let disk = disk_with(4);
        disk.set_capacity(Some(wal::SEGMENT_BYTES));
        assert_eq!(removals(&disk, 2, 1000), [(0, Duration::ZERO), (1, Duration::ZERO)]);
    }

    /// Regression: a failed `statvfs` ended the purge, and the segment before it was removed without a log message.
    #[test]
    fn unknown_free_space_is_reported_but_does_not_stop_the_purge() {
        let (disk, dir, mut pauses) = (disk_with(5), Path::new(DIR), Vec::new());
        let before = disk.operations();
        Purge::plan(&disk, dir, 1, 1000).unwrap().remove_next().unwrap();
        disk.fail_after(disk.operations() - before + 1, std::io::ErrorKind::Other);
        let error = purge_segments(&disk, dir, 1, 1000, |_, pause| pauses.push(pause)).unwrap_err();
        assert!(error.to_string().contains("statvfs"), "{error}");
        assert_eq!(pauses, [Duration::ZERO, PAUSE_MAX, Duration::ZERO]);
        assert_eq!(disk.read_dir(dir).unwrap(), [name(4).to_string()]);
    }

    #[test]
    fn segments_that_are_locked_or_wanted_stay() {
        let disk = disk_with(5);
        assert_eq!((removals(&disk, 0, 1000), removals(&disk, 5, 1000)), (vec![], vec![]));
        let locked = open(&disk, 1);
        assert!(locked.try_lock(LockKind::OpenFileDescription).unwrap());
        assert_eq!(removals(&disk, 1, 1000), [(0, PAUSE_MAX)]);
    }

    /// Regression: a purge that ran while the member stopped found no locks, and removed what the next start needed.
    #[test]
    fn segments_that_a_start_needs_stay_without_a_lock() {
        for (snapshot_index, removed) in [(0, 0), (10, 0), (11, 1), (25, 2), (30, 2), (1000, 4)] {
            assert_eq!(removals(&disk_with(5), 1, snapshot_index).len(), removed, "at {snapshot_index}");
        }
    }
}
