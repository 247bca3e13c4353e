//! `cargo xtask conformance`: runs etcd's own test suites on Mainstay and on upstream etcd.
//!
//! `suites` builds and lists the tests, `sandbox` runs one, `outcome` reads its log, and `store` keeps the result.
//! `expected` decides whether the command fails, and `page` writes the report. See docs/internals/conformance.md.

mod expected;
mod options;
mod outcome;
mod page;
pub(crate) mod sandbox;
mod store;
mod suites;

use std::path::{Path, PathBuf};
use std::sync::Mutex;

use crate::dist::PROGRAMS;
use crate::peers;
use crate::shell::{Cmd, Doing, Failure, Result, root, target_dir};
use expected::Expected;
use options::{Options, Side};
use outcome::{Record, Tally, Verdict};
use sandbox::Sandbox;
use store::Store;
use suites::{Suite, Suites, Test};

/// The release that the suites and upstream's binaries come from.
const UPSTREAM: &str = "3.7.5";
/// The other member of tests with upgrades, downgrades and mixed clusters.
const LAST_RELEASE: &str = "3.6.18";
const PAGE: &str = "docs/reference/conformance.md";

/// The results of one server.
struct Results {
    /// The output of `etcd --version`.
    version: String,
    records: Vec<Record>,
}

pub(crate) fn run(arguments: &[String]) -> Result<()> {
    if arguments.iter().any(|argument| argument == "--help" || argument == "-h") {
        print!("{}", options::USAGE);
        return Ok(());
    }
    let options = Options::parse(arguments)?;
    let expected = Expected::parse(&read(expected::FILE)?)?;
    if options.is_complete() {
        // A missing line should not be found only after hours.
        page::replace_totals(&read("README.md")?, "")?;
    }
    let sandbox = Sandbox::new()?;
    let suites = Suites::build()?;
    let all = suites.list()?;
    expected.check_names(&all)?;
    let tests = options.select(all)?;
    if options.list {
        tests.iter().for_each(|test| println!("{test}"));
        return Ok(());
    }

    let runner = Runner { options: &options, sandbox, suites };
    let run = |side| options.includes(side).then(|| runner.run_side(side, &tests)).transpose();
    let (ours, upstream) = (run(Side::Mainstay)?, run(Side::Upstream)?);
    let Some(ours) = ours else { return Ok(()) };
    if let Some(upstream) = upstream.as_ref().filter(|_| options.is_complete()) {
        let report = page::Report { ours: &ours, upstream, expected: &expected, retries: options.retries };
        write(PAGE, &report.page())?;
        write("README.md", &page::replace_totals(&read("README.md")?, &report.totals())?)?;
        println!("wrote {PAGE} and the totals in README.md");
    }
    for name in expected.passed(&ours.records) {
        println!("{name} passed, although {} lists it", expected::FILE);
    }
    let unexpected = expected.unexpected(&ours.records, upstream.as_ref().map_or(&[], |it| &it.records));
    if unexpected.is_empty() {
        return Ok(());
    }
    Err(Failure::new(format!("{} does not list:\n  {}", expected::FILE, unexpected.join("\n  "))))
}

fn read(path: &str) -> Result<String> {
    std::fs::read_to_string(root().join(path)).doing(path)
}

fn write(path: &str, text: &str) -> Result<()> {
    std::fs::write(root().join(path), text).doing(path)
}

struct Runner<'a> {
    options: &'a Options,
    sandbox: Sandbox,
    suites: Suites,
}

impl Runner<'_> {
    fn binaries(&self, side: Side) -> Result<PathBuf> {
        match (side, &self.options.binaries) {
            (Side::Upstream, _) => peers::ensure(UPSTREAM).and_then(|()| peers::folder(UPSTREAM)),
            (Side::Mainstay, Some(dir)) => std::path::absolute(dir).doing(dir.display()),
            (Side::Mainstay, None) => {
                let programs = PROGRAMS.iter().map(|name| format!("--bin={name}"));
                Cmd::cargo(["build", "--release", "--workspace"]).args(programs).run()?;
                Ok(target_dir().join("release"))
            }
        }
    }

    fn run_side(&self, side: Side, tests: &[Test]) -> Result<Results> {
        peers::ensure(LAST_RELEASE)?;
        let last_release = peers::folder(LAST_RELEASE)?.join("etcd");
        let store = Store::open(&self.binaries(side)?, &last_release)?;
        let version = version(&store.binaries())?;
        println!("{side}: {} tests, with results and logs in {}", tests.len(), store.dir().display());
        if self.options.fresh {
            tests.iter().try_for_each(|test| store.forget(test))?;
        }
        // The robustness tests fail below a minimum of requests per second, so each runs alone.
        let (alone, parallel): (Vec<_>, Vec<_>) = tests.iter().partition(|it| it.suite == Suite::Robustness);
        self.first_attempts(&store, &parallel, self.options.jobs)?;
        self.first_attempts(&store, &alone, 1)?;

        let mut records = Vec::new();
        for test in tests {
            let mut record =
                Record { test: test.clone(), attempts: 1, cases: self.attempt(&store, test, 1)? };
            while record.may_retry(self.options.retries) {
                record.attempts += 1;
                record.cases = self.attempt(&store, test, record.attempts)?;
            }
            records.push(record);
        }
        summarize(side, &records);
        Ok(Results { version, records })
    }

    fn first_attempts(&self, store: &Store, tests: &[&Test], jobs: usize) -> Result<()> {
        let queue = Mutex::new(tests.iter());
        let next = || queue.lock().expect("no worker panics with the lock").next();
        let work = || std::iter::from_fn(next).try_for_each(|test| self.attempt(store, test, 1).map(drop));
        std::thread::scope(|scope| {
            let workers: Vec<_> = (0..jobs).map(|_| scope.spawn(work)).collect();
            workers.into_iter().try_for_each(|worker| worker.join().expect("a worker has panicked"))
        })
    }

    /// Returns the stored result of this attempt, or else runs it.
    fn attempt(&self, store: &Store, test: &Test, attempt: u32) -> Result<Vec<outcome::Case>> {
        if let Some(cases) = store.load(test, attempt)? {
            return Ok(cases);
        }
        let started = std::time::Instant::now();
        let evidence = store.evidence(test, attempt)?;
        let cases = self.sandbox.run(&self.suites, test, &store.binaries(), &evidence)?;
        store.save(test, attempt, &cases)?;
        let again = if attempt > 1 { format!(" (attempt {attempt})") } else { String::new() };
        println!("{:<4} {:>4} s  {test}{again}", Verdict::of(&cases).name(), started.elapsed().as_secs());
        Ok(cases)
    }
}

/// The suites compare the version of the server with their own.
fn version(binaries: &Path) -> Result<String> {
    let version = Cmd::new(binaries.join("etcd")).args(["--version"]).output()?;
    match version.lines().next() {
        Some(line) if line == format!("etcd Version: {UPSTREAM}") => Ok(version),
        line => Err(Failure::new(format!(
            "the suites need etcd {UPSTREAM}, but `etcd --version` prints {line:?}"
        ))),
    }
}

fn summarize(side: Side, records: &[Record]) {
    for record in records {
        for case in record.with(Verdict::Fail) {
            println!("{side} failed {}: {}", record.name_of(case), case.message);
        }
        if record.passed_on_retry() {
            println!("{side} passed {} only at attempt {}", record.test, record.attempts);
        }
    }
    println!("{side}: tests: {}; cases: {}", Tally::of_tests(records), Tally::of_cases(records));
}
