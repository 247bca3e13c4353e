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
use wal::segment::SegmentName;

use crate::member::handle::Shared;

/// Time between two searches for old files, as in etcd.
pub(crate) const INTERVAL: Duration = Duration::from_secs(30);
/// The longest pause between the removal of two segments.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Limits the sum of the pauses, so that segments are removed faster than they were written.
const PAUSES_MAX: Duration = Duration::from_secs(20);

/// Runs for as long as the process does.
pub(crate) async fn run(shared: Arc<Shared>) {
    // A quorum hides the pauses of one disk only if members that started together do not keep in step.
    let offset = Duration::from_millis(shared.core.seed % PAUSE_MAX.as_millis() as u64);
    let mut ticks = interval_at(Instant::now() + INTERVAL - offset, INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let shared = shared.clone();
        if tokio::task::spawn_blocking(move || purge(&shared)).await.is_err() {
            return;
        }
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
    let segments = purge_segments(disk, &wal_dir, keep(shared.config.max_wals), |names, pause| {
        names.iter().for_each(|name| log_purged(&wal_dir, name));
        std::thread::sleep(pause);
    });
    for error in [snapshots, segments].into_iter().filter_map(Result::err) {
        shared.logger.warn("failed to purge files", &[("error", error.to_string().into())]);
    }
}

/// Like [`wal::purge`], but calls `after_removal` with each removed name and the time to wait before the next one.
/// Segments that become surplus meanwhile are left for the next search.
fn purge_segments(
    disk: &dyn Disk,
    dir: &Path,
    max: usize,
    mut after_removal: impl FnMut(&[String], Duration),
) -> wal::Result<()> {
    if max == 0 {
        return Ok(());
    }
    let count = || -> wal::Result<usize> {
        Ok(disk.read_dir(dir)?.iter().filter_map(|name| SegmentName::parse(name)).count())
    };
    let surplus = count()?.saturating_sub(max);
    let pause = (PAUSES_MAX / u32::try_from(surplus.max(1)).unwrap_or(u32::MAX)).min(PAUSE_MAX);
    for _ in 0..surplus {
        let removed = wal::purge(disk, dir, count()?.saturating_sub(1).max(max))?;
        if removed.is_empty() {
            break;
        }
        after_removal(&removed, pause);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use disk::mem::MemDisk;
    use disk::{File, LockKind, OpenMode};

    use super::*;

    const DIR: &str = "/wal";

    fn name(sequence: u64) -> String {
        SegmentName { sequence, index: sequence }.to_string()
    }

    fn create(disk: &MemDisk, name: &str) -> Box<dyn File> {
        disk.open(&Path::new(DIR).join(name), OpenMode::Create, 0o600).unwrap()
    }

    fn disk_with(segments: u64) -> MemDisk {
        let disk = MemDisk::new();
        disk.create_dir_all(Path::new(DIR), 0o700).unwrap();
        (0..segments).map(name).chain(["0.tmp".into()]).for_each(|name| drop(create(&disk, &name)));
        disk
    }

    fn removals(disk: &MemDisk, max: usize) -> Vec<(Vec<String>, Duration)> {
        let mut removals = Vec::new();
        purge_segments(disk, Path::new(DIR), max, |names, pause| removals.push((names.to_vec(), pause)))
            .unwrap();
        removals
    }

    /// Regression: removing all at once stalled the syncs on a file system with `discard` for seconds.
    #[test]
    fn segments_are_removed_one_at_a_time() {
        let disk = disk_with(5);
        assert_eq!(removals(&disk, 2), [0, 1, 2].map(|sequence| (vec![name(sequence)], PAUSE_MAX)));
        assert_eq!(disk.read_dir(Path::new(DIR)).unwrap(), ["0.tmp".into(), name(3), name(4)]);
    }

    #[test]
    fn any_number_of_segments_is_removed_before_the_next_search() {
        let removals = removals(&disk_with(205), 5);
        assert_eq!(removals.len(), 200);
        assert!(removals.iter().map(|(_, pause)| *pause).sum::<Duration>() < INTERVAL);
    }

    #[test]
    fn segments_that_are_needed_or_wanted_stay() {
        let disk = disk_with(5);
        assert_eq!((removals(&disk, 0), removals(&disk, 5)), (vec![], vec![]));
        let needed = create(&disk, &name(1));
        assert!(needed.try_lock(LockKind::OpenFileDescription).unwrap());
        assert_eq!(removals(&disk, 1), [(vec![name(0)], PAUSE_MAX)]);
    }

    #[test]
    fn a_growing_wal_does_not_prolong_the_removal() {
        let (disk, mut removed) = (disk_with(4), Vec::new());
        purge_segments(&disk, Path::new(DIR), 2, |names, _| {
            removed.push(names.to_vec());
            create(&disk, &name(3 + removed.len() as u64));
        })
        .unwrap();
        assert_eq!(removed, [[name(0)], [name(1)]]);
    }
}
