//! The selected tests of one suite, and the process that runs them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::cargo_json::Executable;
use super::catalog::Suite;
use super::select::{Selection, covers};
use super::sets::NIGHTLY;
use crate::shell::{Cmd, Failure, Result, in_ci, target_dir};

/// In CI nobody is there to stop a suite that hangs, and to see which one it is. Nightly tests have their own limits.
const SECONDS_IN_CI: u32 = 900;
/// Tells `harness::ours` where the binaries are.
const BIN_DIR: &str = "MAINSTAY_BIN_DIR";
/// How many tests of a suite run at once. Libtest's default is one per CPU, which would be multiplied by the number of
/// suites that run in parallel.
const TESTS_PER_SUITE: usize = 2;
const TEST_THREADS: &str = "RUST_TEST_THREADS";

/// The variables that all test processes get.
pub(super) struct Environment(Vec<(&'static str, String)>);

impl Environment {
    pub(super) fn new(selection: &Selection, server_dir: Option<&Path>) -> Environment {
        // Makes `harness::skip` write to the captured output, which libtest attributes to a test.
        let mut variables = vec![("MAINSTAY_TEST_RUNNER", "1".to_owned())];
        if std::env::var_os(TEST_THREADS).is_none() {
            variables.push((TEST_THREADS, TESTS_PER_SUITE.to_string()));
        }
        match (std::env::var_os(BIN_DIR), server_dir) {
            (Some(dir), Some(_)) => eprintln!("{BIN_DIR} is set: testing the binaries in {}", dir.display()),
            (None, Some(dir)) => variables.push((BIN_DIR, dir.display().to_string())),
            (_, None) => {}
        }
        if matches!(selection, Selection::Quick) {
            // Hides the upstream releases, so that a test that needs one is noticed on every machine.
            variables.push(("XDG_CACHE_HOME", target_dir().join("no-cache").display().to_string()));
        }
        Environment(variables)
    }

    pub(super) fn use_packages(&mut self, dir: &Path) {
        self.0.push((super::DIST_DIR, dir.display().to_string()));
    }
}

pub(super) struct Job {
    pub(super) suite: Suite,
    /// The full names, as the binary lists them.
    pub(super) tests: Vec<String>,
    binary: PathBuf,
    package_dir: PathBuf,
}

impl Job {
    /// Asks the binaries for their tests, so that each selected test belongs to exactly one job.
    pub(super) fn plan(binaries: &[Executable], selection: &Selection) -> Result<Vec<Job>> {
        let (mut jobs, mut unmatched) = (Vec::new(), selection.required_patterns());
        for Executable { target, path, .. } in binaries {
            let list = Cmd::new(path).args(["--list", "--format=terse"]).output()?;
            let mut suites: BTreeMap<Suite, Vec<String>> = BTreeMap::new();
            for test in list.lines().filter_map(|line| line.strip_suffix(": test")) {
                let (suite, within) = target.locate(test);
                if selection.includes(&suite, within) {
                    unmatched.retain(|pattern| !pattern.matches(&suite, within));
                    suites.entry(suite).or_default().push(test.to_owned());
                }
            }
            for (suite, tests) in suites {
                jobs.push(Job {
                    suite,
                    tests,
                    binary: path.clone(),
                    package_dir: target.package_dir.clone(),
                });
            }
        }
        let Some(pattern) = unmatched.first() else { return Ok(jobs) };
        let source = if matches!(selection, Selection::Named(_)) { "" } else { " in xtask/src/test/sets.rs" };
        Err(Failure::new(format!("no test matches {:?}{source}", pattern.0)))
    }

    /// Runs the tests in the directory of their package, as cargo does.
    pub(super) fn command(&self, environment: &Environment) -> Cmd {
        let mut command = Cmd::new(&self.binary)
            .args(["--show-output", "--exact"])
            .args(&self.tests)
            .dir(&self.package_dir)
            .env("CARGO_MANIFEST_DIR", &self.package_dir.to_string_lossy());
        for (name, value) in &environment.0 {
            command = command.env(name, value);
        }
        if in_ci() && !covers(NIGHTLY, &self.suite) { command.within(SECONDS_IN_CI) } else { command }
    }
}
