//! The part of the simulator that every test run includes: fixed seeds, a few that `PROPERTY_SEED` selects, and one run
//! that is repeated.

/// Seeds that once failed, each with its story. What a seed leads to changes with the product's behaviour, so
/// the rule behind each story also has a test or a planted fault.
const STORIES: &[(u64, &str)] = &[
    (
        4,
        "reconciling a directory with a 3.5 past replayed membership changes without the rules: a learner that had \
         been refused, one too many, was a member after the restart",
    ),
    (
        9,
        "a revoke that waited for a leadership transfer to end was still there when the member led again, two terms \
         later, and ended a lease that had been renewed meanwhile",
    ),
    (
        17,
        "verify took the head of a log whose first segments were purged for damage: commit index behind the end",
    ),
    (
        110,
        "the leader of two removed itself with more entries in its log than the other, and stepped down before the \
         other knew that the removal was committed: it needed a vote that it could not get any more",
    ),
    (143, "after a failed sync the page cache holds what the disk does not: the machine has to go, too"),
    (212, "the same with a segment in between: the chain of checksums broke"),
    (
        145,
        "the checker for flapping counted a request to take over whose sender was removed, which is dropped unread",
    ),
    (
        3,
        "with a full log, and with the power going before a bare commit index was synced, the database was ahead of the \
         commit index in the log: the snapshot record written after the next start did not count, and those that did \
         were purged with their segments",
    ),
    (
        229,
        "a lone voter with a learner led a term that was not durable, and sent entries of it; after a power cut it led \
         the same term once more, with other entries, which the learner took for those that it had",
    ),
    (1035, "the checker for leases did not expect a transfer by priority, which starts their time again"),
    (
        1715,
        "a member whose log waited for room had taken a snapshot and was sent several more; the purge removed the database \
         of the one it had taken",
    ),
    (
        2682,
        "a member without space for the leader's database counted outdated voters, and raised NOSPACE for all",
    ),
    (5872, "the checker for space counted the time until a client compacted"),
    (
        8573,
        "a removal left no quorum without initial members that had never run, and the operator did not start them",
    ),
    (
        10018,
        "with the disks of a minority full, writes went on as fast as clients asked, which was less than was wanted of them",
    ),
    (
        10926,
        "the leader was the only voter, and behind with applying; its learner applied its own promotion first and answered a \
         client from a state that the leader's clients could not see yet",
    ),
    (
        10990,
        "a transaction deleted, created and deleted a key, and was compacted at: one deletion is left, which the \
         watchers' checker took for the first of the two, and missed the other; and a learner did not notice a transfer \
         of leadership, so it failed a write that the former leader was still passing on",
    ),
    (9038, "a leader elected again with its own removal still uncommitted went on proposing behind it"),
    (
        200054,
        "without pre-vote, a member that was cut off from the leader alone was brought back by the end of all faults, and \
         its higher term deposed the leader: the checker took that for the vote of members that still heard the leader",
    ),
    (
        530078,
        "the checker for room took for an alarm without a reason one that was on its way already, and one by a member whose \
         neighbour was busy for a moment when it was asked about its disk",
    ),
    (
        555165,
        "requests that were on their way together added a seventeenth member, for which the simulator had no place, and \
         the checker waited for it to start",
    ),
    (
        21746,
        "with a history of five times the quota, page overhead counted as live data, so nothing was compacted",
    ),
];

/// Seeds with settings that the others lack: seven members, no pre-vote, directories of 3.5, no faults, autopilot, and
/// each of the hardships (`Settings::add_hardship`). They cover both settings of `--fast-failover`.
const FIXED: &[u64] = &[2, 7, 11, 14, 15, 27, 96];

/// New seeds in each run.
const NEW: u64 = 2;

fn check(seeds: impl Iterator<Item = u64>) -> sim::Counts {
    sim::quiet();
    let mut sum = sim::Counts::default();
    for seed in seeds {
        let report = sim::run(seed);
        if let Some(failure) = &report.failure {
            // The panic hook prints nothing, so the failure is printed here.
            eprintln!("{}", report.last_events);
            eprintln!("seed {seed}: checker {}: {}", failure.checker, failure.text);
            eprintln!("replay it with: cargo xtask sim --seed {seed}");
            std::process::exit(i32::from(failure.checker.exit_code()));
        }
        sum = sum.plus(&report.counts);
    }
    println!("{sum:?}");
    sum
}

#[test]
fn seeds_with_a_story_stay_clean() {
    check(STORIES.iter().map(|(seed, _)| *seed));
}

#[test]
fn fixed_seeds_are_clean() {
    let sum = check(FIXED.iter().copied());
    let fast = FIXED.iter().filter(|seed| sim::Settings::of(**seed).fast_failover).count();
    assert!((1..FIXED.len()).contains(&fast), "a setting of --fast-failover is not covered");
    assert!(sum.rejoins > 0, "no member rejoined");
    assert!(sum.calm > 0, "no request was sent while nothing was wrong");
}

#[test]
fn new_seeds_are_clean() {
    check(property::seeds(1_000..1_000 + NEW));
}

/// The hash covers everything that happens, with its time.
#[test]
fn equal_seeds_give_equal_runs() {
    sim::quiet();
    let [first, again] = [(); 2].map(|()| sim::run(5));
    assert_eq!(first.counts, again.counts);
    assert_ne!(first.counts.trace, sim::run(6).counts.trace);
}

/// These runs are short, so every test run includes many.
#[test]
fn lost_files_cost_no_write_and_each_planted_fault_does() {
    use planted::Fault;
    sim::quiet();
    let first_failure = || (1..=300).find_map(|seed| Some((seed, sim::run_disaster(seed)?)));
    let verify = |is_expected: bool, text: String| {
        // The panic hook prints nothing.
        eprintln!("{text}");
        assert!(is_expected);
    };
    let found = first_failure();
    verify(found.is_none(), format!("without a fault: {found:?}"));
    for fault in [
        Fault::MovedFilesExit,
        Fault::FailureEndsLastCopy,
        Fault::CompactionProvesData,
        Fault::RepairsFromOtherHistory,
        Fault::UsersUnproven,
        Fault::RebuildsBesideOtherHistory,
    ] {
        planted::choose(Some(fault));
        let found = first_failure();
        let is_found = found.as_ref().is_some_and(|(_, it)| it.checker == sim::Checker::Supervisor);
        verify(is_found, format!("{}: {found:?}", fault.name()));
    }
}
