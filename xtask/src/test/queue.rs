//! Runs suites in parallel, about one for each CPU and the longest first.
//!
//! If a suite tests the release artifacts, `cargo xtask dist` runs beside the others at the lowest priority. It uses the
//! CPU time that they leave idle, and that suite starts when it has finished.

use std::cmp::Reverse;
use std::time::{Duration, Instant};

use super::catalog::Suite;
use super::job::{Environment, Job};
use super::report::{Outcome, Summary};
use super::select::{Pattern, covers};
use super::sets::{CLOCKLESS, DEFAULT_SECONDS, EXCLUSIVE, MOSTLY_IDLE, NEEDS_RELEASE, SECONDS};
use crate::shell::{Background, Cmd, Doing, Finished, Result};

/// An ordinary suite occupies this many slots, and a mostly idle one occupies one.
const SLOTS_PER_CPU: usize = 2;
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
    is_release_built: bool,
}

impl Schedule {
    /// Exclusive suites come first, because later the slots are never all free at once.
    fn order(suite: &Suite) -> impl Ord + use<> {
        let known = SECONDS.iter().find(|(pattern, _)| Pattern(pattern).names(suite));
        Reverse((is_exclusive(suite), known.map_or(DEFAULT_SECONDS, |(_, seconds)| *seconds)))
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
        let is_ready = self.is_release_built || !covers(NEEDS_RELEASE, suite);
        let can_start = is_ready && self.used + self.slots(suite) <= self.capacity;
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

fn start_release_build() -> Result<Background> {
    eprintln!(
        "building the release artifacts in the background (cargo xtask dist); this takes several minutes"
    );
    let xtask = std::env::current_exe().doing("the path of xtask")?;
    Cmd::new("nice").args(["-n", "19"]).args([xtask]).args(["dist"]).spawn()
}

pub(super) fn run(mut waiting: Vec<Job>, environment: &Environment) -> Summary {
    let cpus = std::thread::available_parallelism().map_or(1, usize::from);
    let is_release_built = std::env::var_os(super::DIST_DIR).is_some();
    let mut schedule = Schedule { capacity: cpus * SLOTS_PER_CPU, used: 0, is_release_built };
    waiting.sort_by_key(|job| Schedule::order(&job.suite));
    let needs_release = |job: &Job| !is_release_built && covers(NEEDS_RELEASE, &job.suite);
    let mut release_build = waiting.iter().any(needs_release).then(start_release_build);
    let (mut running, mut summary) = (Vec::new(), Summary::default());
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
        if let Some(finished) = release_build.as_mut().and_then(poll) {
            release_build = None;
            schedule.is_release_built = finished.failure.is_none();
            println!("cargo xtask dist:\n{}{}", finished.stderr, finished.stdout);
            if let Some(why) = finished.failure {
                for job in waiting.extract_if(.., |job| needs_release(job)) {
                    summary.add(&job.suite, Outcome::not_run(format!("cargo xtask dist failed: {why}")));
                }
            }
        }
        if last_output.elapsed() > PROGRESS_INTERVAL {
            let suites = running.iter().map(|running| running.job.suite.to_string());
            let names: Vec<String> = suites.chain(release_build.iter().map(|_| "dist".to_owned())).collect();
            println!("still running: {}", names.join(", "));
            last_output = Instant::now();
        }
    }
    summary
}

#[cfg(test)]
mod tests {
    use super::*;

    fn suite(label: &str) -> Suite {
        let (package, name) = label.split_once('/').unwrap();
        Suite { package: package.into(), name: name.into() }
    }

    fn two_cpus() -> Schedule {
        Schedule { capacity: 2 * SLOTS_PER_CPU, used: 0, is_release_built: false }
    }

    #[test]
    fn unit_tests_come_first_and_then_the_longest_suites() {
        let mut labels = ["e2e/new", "e2e/cluster", "wal/unit", "e2e/damage"];
        labels.sort_by_key(|label| Schedule::order(&suite(label)));
        assert_eq!(labels, ["wal/unit", "e2e/damage", "e2e/cluster", "e2e/new"]);
    }

    #[test]
    fn two_idle_suites_take_the_place_of_one_busy_suite() {
        let mut schedule = two_cpus();
        let labels = ["e2e/damage", "e2e/locks", "e2e/cluster", "e2e/minority", "e2e/h2spec"];
        assert_eq!(labels.map(|label| schedule.admit(&suite(label))), [true, true, false, true, false]);
        schedule.finish(&suite("e2e/damage"));
        assert!(schedule.admit(&suite("e2e/cluster")));
    }

    #[test]
    fn unit_tests_run_alone() {
        let mut schedule = two_cpus();
        let labels = ["wal/unit", "client/unit", "e2e/locks"];
        assert_eq!(labels.map(|label| schedule.admit(&suite(label))), [true, false, false]);
    }

    #[test]
    fn suites_that_test_the_release_wait_for_it() {
        let mut schedule = two_cpus();
        assert!(!schedule.admit(&suite("e2e/tarball")));
        schedule.is_release_built = true;
        assert!(schedule.admit(&suite("e2e/tarball")));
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
