//! Tests of the zeros that are written ahead of the log: when, how many at a time, and beside the log's own writes.

use super::*;

#[test]
fn no_zeros_are_written_ahead_of_large_runs() {
    let disk = MemDisk::new();
    let options = Options { segment_bytes: 40 << 20, sync: true };
    let mut wal = Wal::create_with(&handle(&disk), dir(), METADATA, options).unwrap();
    wal.prepare_next().unwrap().run().unwrap();
    for index in 1..=12 {
        fill(&mut wal, index, index, 1 << 20);
        assert_eq!(wal.prepare_next().is_none(), index >= 5, "five runs raise the average: run {index}");
    }
    let has_job = |index| {
        fill(&mut wal, index, index, 100);
        wal.prepare_next().is_some()
    };
    assert!((13..40).any(has_job), "small runs need the zeros again");
}

/// Regression: tens of thousands of small updates per second were written to the WAL's device twice.
#[test]
fn no_zeros_are_written_ahead_of_long_runs_of_small_entries() {
    for (entries, has_jobs) in [(40, true), (200, false)] {
        let options = Options { segment_bytes: 40 << 20, sync: true };
        let mut wal = Wal::create_with(&handle(&MemDisk::new()), dir(), METADATA, options).unwrap();
        let mut runs = (0..120).map(|run| {
            fill(&mut wal, entries * run + 1, entries * (run + 1), 700);
            wal.prepare_next().map(|job| job.run().unwrap()).is_some()
        });
        runs.nth(20);
        assert_eq!(runs.any(|has_job| has_job), has_jobs, "{entries} entries per sync");
    }
}

/// Values of the size of a Pod were written to the WAL's device twice.
#[test]
fn no_zeros_are_written_ahead_of_large_entries() {
    for (size, has_job) in [(4_000, true), (15_000, false)] {
        let options = Options { segment_bytes: 40 << 20, sync: true };
        let mut wal = Wal::create_with(&handle(&MemDisk::new()), dir(), METADATA, options).unwrap();
        wal.prepare_next().unwrap().run().unwrap();
        fill(&mut wal, 1, 300, size);
        assert_eq!(wal.prepare_next().is_some(), has_job);
    }
}

/// Regression: zeros were written 8 or 16 MiB at a time, by all members at once.
#[test]
fn zeros_are_written_in_small_bursts_also_across_segments() {
    let disk = MemDisk::new();
    let options = Options { segment_bytes: 10_000_000, sync: true };
    let mut wal = Wal::create_with(&handle(&disk), dir(), METADATA, options).unwrap();
    wal.prepare_next().unwrap().run().unwrap();
    let mut bursts = Vec::new();
    for run in 0..480 {
        fill(&mut wal, 10 * run + 1, 10 * run + 10, 5_000);
        if let Some(mut job) = wal.prepare_next() {
            bursts.push((0..100).take_while(|_| job.step().unwrap()).count());
        }
    }
    assert_eq!(wal.segments().count(), 3);
    // A mebibyte takes four writes and a sync, and one more of each where it spans two segments.
    assert!(bursts.len() >= 20 && bursts.iter().all(|steps| *steps <= 7), "{bursts:?}");
}

/// Regression: the first small entries after large ones waited while every member filled the whole window.
#[test]
fn zeros_resume_gradually_after_large_entries() {
    let options = Options { segment_bytes: 40 << 20, sync: true };
    let mut wal = Wal::create_with(&handle(&MemDisk::new()), dir(), METADATA, options).unwrap();
    wal.prepare_next().unwrap().run().unwrap();
    let mut bursts = Vec::new();
    for index in 1..=2_600 {
        fill(&mut wal, index, index, if index <= 600 { 15_000 } else { 2_000 });
        if let Some(mut job) = wal.prepare_next() {
            bursts.push((0..100).take_while(|_| job.step().unwrap()).count());
        }
    }
    // Seven moves cover the small entries and the reopened window. Each takes four writes and a sync.
    assert!(bursts.len() >= 7 && bursts.iter().all(|steps| *steps <= 5), "{bursts:?}");
}

#[test]
fn the_job_writes_zeros_ahead_of_the_log() {
    let disk = MemDisk::new();
    let options = Options { segment_bytes: 40 << 20, sync: true };
    let mut wal = Wal::create_with(&handle(&disk), dir(), METADATA, options).unwrap();
    let job = wal.prepare_next().expect("a new log has nothing ahead");
    assert!(wal.prepare_next().is_none(), "one job at a time");
    job.run().unwrap();
    assert!(wal.prepare_next().is_none(), "nothing left to do");
    assert_eq!(names(&disk), ["0000000000000000-0000000000000000.wal", "1.tmp"]);
    assert_eq!(disk.metadata(&dir().join("1.tmp")).unwrap().unwrap().len, 40 << 20);

    fill(&mut wal, 1, 9, 1 << 20);
    let mut job = wal.prepare_next().expect("the window has moved");
    assert!(job.step().unwrap());
    // The log overtakes the job, which then continues after the log's end.
    fill(&mut wal, 10, 30, 1 << 20);
    assert!(job.step().unwrap());
    fill(&mut wal, 31, 50, 1 << 20);
    job.run().unwrap();
    assert_eq!(wal.segments().count(), 2);
    assert!(names(&disk).contains(&"0.tmp".to_owned()), "the names of prepared segments take turns");
    drop(wal);
    let (_, replay) = Wal::open_with(&handle(&disk), dir(), &beginning(), options).unwrap();
    assert_eq!(indexes(&replay), (1..=50).collect::<Vec<_>>());
    assert_eq!(crate::verify(&disk, dir()).unwrap().problems, []);
    assert!(!names(&disk).contains(&"0.tmp".to_owned()), "what a process before prepared is not trusted");
}

#[test]
fn the_job_and_the_log_write_concurrently() {
    let disk = MemDisk::new();
    let options = Options { segment_bytes: 3 << 20, sync: true };
    let mut wal = Wal::create_with(&handle(&disk), dir(), METADATA, options).unwrap();
    std::thread::scope(|scope| {
        let mut running = None;
        for index in 1..=300 {
            if let Some(job) = wal.prepare_next() {
                running = Some(scope.spawn(|| job.run()));
            }
            fill(&mut wal, index, index, 100_000);
        }
        running.expect("a job ran").join().unwrap().unwrap();
    });
    drop(wal);
    let (_, replay) = Wal::open_with(&handle(&disk), dir(), &beginning(), options).unwrap();
    assert_eq!(replay.entries.len(), 300);
    assert_eq!(crate::verify(&disk, dir()).unwrap().problems, []);
}
