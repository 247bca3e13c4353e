//! The command line of `cargo xtask conformance`.

use std::fmt;
use std::path::PathBuf;

use super::project::Project;
use super::suites::{Suite, Test};
use crate::shell::{Doing, Failure, Result};

pub(super) const USAGE: &str = "\
usage: cargo xtask conformance [OPTIONS] [NAME...]

Runs etcd's own test suites, and Kubernetes' storage and integration tests, on Mainstay and on upstream etcd.
Without NAME and --side, it also writes each project's totals in README.md and its page:
docs/reference/conformance.md for etcd, and docs/reference/kubernetes-tests.md for Kubernetes.
Results are kept, so a second call resumes the run.

  NAME             a suite (e2e, storage-cacher), a test (e2e/TestGateway), or a part of test names (Downgrade)
  --project NAME   build and run only the tests of `etcd` or only those of `kubernetes`
  --binaries DIR   test etcd, etcdctl and etcdutl in DIR instead of a release build of this tree
  --side SIDE      run only `mainstay` or only `upstream`
  -j, --jobs N     run N tests at a time (default: 2)
  --retries N      repeat a failed test alone, up to N times (default: 2); robustness tests are never repeated
  --fresh          discard the stored results of the selected tests
  --list           print the selected tests without running them
";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    Mainstay,
    Upstream,
}

impl fmt::Display for Side {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Side::Mainstay => "Mainstay",
            Side::Upstream => "Upstream etcd",
        })
    }
}

#[derive(Debug, Default)]
pub(super) struct Options {
    pub(super) binaries: Option<PathBuf>,
    pub(super) jobs: usize,
    pub(super) retries: u32,
    pub(super) fresh: bool,
    pub(super) list: bool,
    project: Option<Project>,
    side: Option<Side>,
    names: Vec<String>,
}

impl Options {
    pub(super) fn parse(arguments: &[String]) -> Result<Options> {
        let mut options = Options { jobs: 2, retries: 2, ..Options::default() };
        let mut arguments = arguments.iter();
        while let Some(argument) = arguments.next() {
            let mut value =
                || arguments.next().ok_or_else(|| Failure::new(format!("{argument} needs a value")));
            match argument.as_str() {
                "--binaries" => options.binaries = Some(value()?.into()),
                "-j" | "--jobs" => {
                    options.jobs = value()?.parse::<std::num::NonZeroUsize>().doing(argument)?.get();
                }
                "--retries" => options.retries = value()?.parse().doing(argument)?,
                "--fresh" => options.fresh = true,
                "--list" => options.list = true,
                "--project" => {
                    let name = value()?;
                    let project = Project::ALL.into_iter().find(|it| it.name() == name);
                    let unknown = || Failure::new("--project must be `etcd` or `kubernetes`");
                    options.project = Some(project.ok_or_else(unknown)?);
                }
                "--side" => match value()?.as_str() {
                    "mainstay" => options.side = Some(Side::Mainstay),
                    "upstream" => options.side = Some(Side::Upstream),
                    _ => return Err(Failure::new("--side must be `mainstay` or `upstream`")),
                },
                flag if flag.starts_with('-') => {
                    return Err(Failure::new(format!("unknown option {flag}; see --help")));
                }
                name => options.names.push(name.to_owned()),
            }
        }
        Ok(options)
    }

    pub(super) fn includes(&self, side: Side) -> bool {
        self.side.is_none_or(|only| only == side)
    }

    /// The projects that can have a selected test. A build takes long, so the others are left out.
    pub(super) fn projects(&self) -> Vec<Project> {
        if let Some(project) = self.project {
            return vec![project];
        }
        let may_match = |name: &str, project| Suite::of(name).is_none_or(|suite| suite.project() == project);
        let is_needed =
            |project: &Project| self.names.is_empty() || self.names.iter().any(|it| may_match(it, *project));
        Project::ALL.into_iter().filter(is_needed).collect()
    }

    /// Whether every test of the selected projects runs on both servers.
    pub(super) fn is_complete(&self) -> bool {
        self.side.is_none() && self.names.is_empty() && !self.list
    }

    /// The full name of a suite or test selects nothing else, although it may be a part of other names.
    pub(super) fn select(&self, mut tests: Vec<Test>) -> Result<Vec<Test>> {
        let mut selected = Vec::new();
        for name in &self.names {
            let is_named = |test: &Test| test.suite.name() == name || test.to_string() == *name;
            let exact = tests.iter().any(is_named);
            let matches = |test: &&Test| if exact { is_named(test) } else { test.to_string().contains(name) };
            let before = selected.len();
            selected.extend(tests.iter().filter(matches).cloned());
            if selected.len() == before {
                return Err(Failure::new(format!("no test matches `{name}`; --list prints the names")));
            }
        }
        tests.retain(|test| self.names.is_empty() || selected.contains(test));
        Ok(tests)
    }
}

#[cfg(test)]
mod tests {
    use super::super::outcome::tests::test;
    use super::*;

    fn parse(line: &str) -> Result<Options> {
        Options::parse(&line.split_whitespace().map(str::to_owned).collect::<Vec<_>>())
    }

    #[test]
    fn only_a_run_of_entire_projects_is_complete() {
        assert!(parse("--binaries dir -j 4 --fresh").unwrap().is_complete());
        assert!(parse("--project kubernetes").unwrap().is_complete());
        for line in ["e2e", "--side mainstay", "--side upstream", "--list"] {
            assert!(!parse(line).unwrap().is_complete(), "{line}");
        }
    }

    #[test]
    fn a_project_is_built_only_if_a_name_can_match_its_tests() {
        let projects = |line| parse(line).unwrap().projects();
        for line in ["", "Watch", "e2e storage-etcd3"] {
            assert_eq!(projects(line), Project::ALL, "{line}");
        }
        for line in ["--project etcd Watch", "e2e/TestGateway common"] {
            assert_eq!(projects(line), [Project::Etcd], "{line}");
        }
        for line in ["--project kubernetes", "integration-etcd"] {
            assert_eq!(projects(line), [Project::Kubernetes], "{line}");
        }
    }

    #[test]
    fn invalid_options_are_rejected() {
        for line in ["-j 0", "-j", "--retries many", "--side both", "--project both", "--quick"] {
            assert!(parse(line).is_err(), "{line}");
        }
    }

    #[test]
    fn names_select_suites_tests_or_parts_of_names() {
        let select = |line| {
            let all = ["common/TestPut", "e2e/TestPut", "e2e/TestPutTLS"].map(test).to_vec();
            let selected = parse(line).unwrap().select(all)?;
            Ok::<_, Failure>(selected.iter().map(Test::to_string).collect::<Vec<_>>().join(" "))
        };
        assert_eq!(select("").unwrap(), "common/TestPut e2e/TestPut e2e/TestPutTLS");
        assert_eq!(select("e2e TLS").unwrap(), "e2e/TestPut e2e/TestPutTLS");
        assert_eq!(select("e2e/TestPut").unwrap(), "e2e/TestPut");
        assert_eq!(select("TLS common").unwrap(), "common/TestPut e2e/TestPutTLS");
        assert!(select("e2e Get").is_err());
    }
}
