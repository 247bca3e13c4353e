//! `cargo xtask conformance`: runs the tests of etcd and of Kubernetes on Mainstay and on upstream etcd.
//!
//! `suites` and `kubernetes` build the tests, `sandbox` runs one, `outcome` reads its log, and `store` keeps the result.
//! `expected` decides whether the command fails, and `page` writes the report. See docs/internals/conformance.md.

mod expected;
mod kubernetes;
mod options;
mod outcome;
mod page;
mod project;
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
use project::Project;
use sandbox::Sandbox;
use store::Store;
use suites::{Suite, Suites, Test};

/// The release that etcd's suites and upstream's binaries come from.
const UPSTREAM: &str = "3.7.5";
/// The other member of tests with upgrades, downgrades and mixed clusters.
const LAST_RELEASE: &str = "3.6.18";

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
    let projects = options.projects();
    if options.is_complete() {
        // A missing line should not be found only after hours.
        let readme = read("README.md")?;
        projects.iter().try_for_each(|project| page::replace_totals(*project, &readme, "").map(drop))?;
    }
    let sandbox = Sandbox::new()?;
    let (mut runners, mut all) = (Vec::new(), Vec::new());
    for project in projects {
        let runner =
            Runner { options: &options, sandbox: &sandbox, project, suites: Suites::build(project)? };
        let tests = runner.list()?;
        expected.check_names(project, &tests)?;
        all.extend(tests);
        runners.push(runner);
    }
    let tests = options.select(all)?;
    if options.list {
        tests.iter().for_each(|test| println!("{test}"));
        return Ok(());
    }

    // Every store gets its copy of the binaries now, so that both projects test the same build.
    let mut runs = Vec::new();
    for runner in &runners {
        let tests: Vec<_> = tests.iter().filter(|it| it.suite.project() == runner.project).cloned().collect();
        if !tests.is_empty() {
            let stores =
                Stores { ours: runner.store(Side::Mainstay)?, upstream: runner.store(Side::Upstream)? };
            runs.push((runner, stores, tests));
        }
    }
    let mut unexpected = Vec::new();
    for (runner, stores, tests) in runs {
        unexpected.extend(runner.run(&stores, &tests, &expected)?);
    }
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

/// The stores of the selected servers.
struct Stores {
    ours: Option<Store>,
    upstream: Option<Store>,
}

/// Runs the tests of one project.
struct Runner<'a> {
    options: &'a Options,
    sandbox: &'a Sandbox,
    project: Project,
    suites: Suites,
}

impl Runner<'_> {
    fn list(&self) -> Result<Vec<Test>> {
        let binaries = self.binaries(Side::Upstream)?;
        let mut tests = Vec::new();
        for suite in self.project.suites() {
            tests.extend(self.sandbox.list(&self.suites, suite, &binaries)?);
        }
        Ok(tests)
    }

    /// Writes the page after a complete run. Returns the names of the unexpected results.
    fn run(&self, stores: &Stores, tests: &[Test], expected: &Expected) -> Result<Vec<String>> {
        let run = |side, store: Option<&Store>| store.map(|it| self.run_side(side, it, tests)).transpose();
        let ours = run(Side::Mainstay, stores.ours.as_ref())?;
        let upstream = run(Side::Upstream, stores.upstream.as_ref())?;
        let Some(ours) = ours else { return Ok(Vec::new()) };
        if let Some(upstream) = upstream.as_ref().filter(|_| self.options.is_complete()) {
            let (project, retries) = (self.project, self.options.retries);
            let report = page::Report { project, ours: &ours, upstream, expected, retries };
            write(project.page(), &report.page())?;
            write("README.md", &page::replace_totals(project, &read("README.md")?, &report.totals())?)?;
            println!("wrote {} and the totals in README.md", project.page());
        }
        for name in expected.passed(&ours.records) {
            println!("{name} passed, although {} lists it", expected::FILE);
        }
        Ok(expected.unexpected(&ours.records, upstream.as_ref().map_or(&[], |it| &it.records)))
    }

    fn store(&self, side: Side) -> Result<Option<Store>> {
        self.options.includes(side).then(|| Store::open(self.project, &self.binaries(side)?)).transpose()
    }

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

    fn run_side(&self, side: Side, store: &Store, tests: &[Test]) -> Result<Results> {
        let version = version(&store.binaries())?;
        println!("{side}: {} tests, with results and logs in {}", tests.len(), store.dir().display());
        if self.options.fresh {
            tests.iter().try_for_each(|test| store.forget(test))?;
        }
        // The robustness tests fail below a minimum of requests per second, so each runs alone.
        let (alone, parallel): (Vec<_>, Vec<_>) = tests.iter().partition(|it| it.suite == Suite::Robustness);
        self.first_attempts(store, &parallel, self.options.jobs)?;
        self.first_attempts(store, &alone, 1)?;

        let mut records = Vec::new();
        for test in tests {
            let mut record = Record { test: test.clone(), attempts: 1, cases: self.attempt(store, test, 1)? };
            while record.may_retry(self.options.retries) {
                record.attempts += 1;
                record.cases = self.attempt(store, test, record.attempts)?;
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
