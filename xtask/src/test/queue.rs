//! Runs suites in parallel, about one for each CPU and the longest first.

use std::cmp::Reverse;
use std::time::{Duration, Instant};

use super::catalog::Suite;
use super::job::{Environment, Job};
use super::report::{Outcome, Summary};
use super::select::{Pattern, covers};
use super::sets::{CLOCKLESS, DEFAULT_SECONDS, EXCLUSIVE, MOSTLY_IDLE, SECONDS};
use crate::shell::{Background, Finished, Result};

/// An ordinary suite occupies this many slots, and a mostly idle one occupies one.
const SLOTS_PER_CPU: usize = 2;
/// Members start more threads on a larger machine, and all of them sync to one disk, so further CPUs add no slots.
const CPUS_MAX: usize = 6;
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// After this long without output, the running suites are named.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(60);

fn is_exclusive(suite: &Suite) -> bool {
    covers(EXCLUSIVE, suite) && !covers(CLOCKLESS, suite)
}

/// Decides which suite starts next.
struct Schedule {
    capacity: usize,
    used: usize,
}

impl Schedule {
    /// The odd slot fits only a mostly idle suite, which then runs without displacing a busy one.
    fn new(cpus: usize) -> Schedule {
        Schedule { capacity: cpus.min(CPUS_MAX) * SLOTS_PER_CPU + 1, used: 0 }
    }

    /// Exclusive suites come first, because later the slots are never all free at once. Mostly idle suites come last, so
    /// they take only the slots that no other suite can use.
    fn order(suite: &Suite) -> impl Ord + use<> {
        let known = SECONDS.iter().find(|(pattern, _)| Pattern(pattern).names(suite));
        Reverse((
            is_exclusive(suite),
            !covers(MOSTLY_IDLE, suite),
            known.map_or(DEFAULT_SECONDS, |(_, seconds)| *seconds),
        ))
    }

    fn slots(&self, suite: &Suite) -> usize {
        match suite {
            _ if is_exclusive(suite) => self.capacity,
            _ if covers(MOSTLY_IDLE, suite) => 1,
            _ => SLOTS_PER_CPU,
        }
    }

    /// Occupies the slots of a suite if it can start now.
    fn admit(&mut self, suite: &Suite) -> bool {
        let can_start = self.used + self.slots(suite) <= self.capacity;
        if can_start {
            self.used += self.slots(suite);
        }
        can_start
    }

    fn finish(&mut self, suite: &Suite) {
        self.used -= self.slots(suite);
    }
}

struct Running {
    job: Job,
    process: Result<Background>,
    started: Instant,
}

/// The result of a process, once it has exited or has failed to start.
fn poll(process: &mut Result<Background>) -> Option<Finished> {
    let failed = |why| Some(Finished { failure: Some(why), ..Finished::default() });
    match process {
        Ok(process) => process.poll().unwrap_or_else(|error| failed(error.to_string())),
        Err(error) => failed(error.to_string()),
    }
}

pub(super) fn run(mut waiting: Vec<Job>, environment: &Environment, summary: &mut Summary) {
    let mut schedule = Schedule::new(std::thread::available_parallelism().map_or(1, usize::from));
    waiting.sort_by_key(|job| Schedule::order(&job.suite));
    let mut running = Vec::new();
    let mut last_output = Instant::now();
    while !waiting.is_empty() || !running.is_empty() {
        for job in waiting.extract_if(.., |job| schedule.admit(&job.suite)) {
            running.push(Running { process: job.command(environment).spawn(), job, started: Instant::now() });
        }
        std::thread::sleep(POLL_INTERVAL);
        running.retain_mut(|Running { job, process, started }| {
            let Some(finished) = poll(process) else { return true };
            let outcome = Outcome::parse(&finished, job.tests.len());
            print!("{}", outcome.render(&job.suite, started.elapsed()));
            summary.add(&job.suite, outcome);
            schedule.finish(&job.suite);
            last_output = Instant::now();
            false
        });
        if last_output.elapsed() > PROGRESS_INTERVAL {
            let names: Vec<String> = running.iter().map(|running| running.job.suite.to_string()).collect();
            println!("still running: {}", names.join(", "));
            last_output = Instant::now();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shell::Cmd;

    fn suite(label: &str) -> Suite {
        let (package, name) = label.split_once('/').unwrap();
        Suite { package: package.into(), name: name.into() }
    }

    #[test]
    fn unit_tests_come_first_and_then_the_longest_busy_suites() {
        let mut labels = ["parity/peers", "e2e/new", "e2e/cluster", "wal/unit", "e2e/damage"];
        labels.sort_by_key(|label| Schedule::order(&suite(label)));
        assert_eq!(labels, ["wal/unit", "e2e/damage", "e2e/cluster", "e2e/new", "parity/peers"]);
    }

    #[test]
    fn an_idle_suite_runs_beside_one_busy_suite_per_cpu() {
        let mut schedule = Schedule::new(2);
        let labels = ["e2e/damage", "e2e/cluster", "e2e/new", "e2e/locks", "e2e/minority"];
        assert_eq!(labels.map(|label| schedule.admit(&suite(label))), [true, true, false, true, false]);
        schedule.finish(&suite("e2e/damage"));
        let labels = ["e2e/minority", "e2e/h2spec", "e2e/top"];
        assert_eq!(labels.map(|label| schedule.admit(&suite(label))), [true, true, false]);
    }

    #[test]
    fn unit_tests_run_alone() {
        let mut schedule = Schedule::new(2);
        let labels = ["wal/unit", "client/unit", "e2e/locks"];
        assert_eq!(labels.map(|label| schedule.admit(&suite(label))), [true, false, false]);
    }

    #[test]
    fn a_large_machine_runs_a_bounded_number_of_suites() {
        for (cpus, suites) in [(1, 1), (4, 4), (16, 6), (128, 6)] {
            let mut schedule = Schedule::new(cpus);
            assert_eq!((0..200).filter(|_| schedule.admit(&suite("e2e/new"))).count(), suites);
        }
    }

    #[test]
    fn a_process_reports_its_output_and_why_it_failed() {
        let mut process = Cmd::new("sh").args(["-c", "echo out; echo err >&2; exit 3"]).spawn();
        let finished = std::iter::repeat_with(|| poll(&mut process)).flatten().next().unwrap();
        assert_eq!((finished.stdout.as_str(), finished.stderr.as_str()), ("out\n", "err\n"));
        assert_eq!(finished.failure.as_deref(), Some("exit status: 3"));
        assert!(poll(&mut Cmd::new("/no/such/binary").spawn()).unwrap().failure.is_some());
    }
}
