//! Names the suites and their tests, caches their builds, and builds etcd's suites from their Go module.

use std::fmt;
use std::path::{Path, PathBuf};

use super::UPSTREAM;
use super::kubernetes::{self, Package};
use super::project::Project;
use crate::peers;
use crate::shell::{Cmd, Doing, Failure, Result};

const MODULE: &str = "go.etcd.io/etcd/tests/v3";

pub(super) const EXPLORATORY: &str = "TestRobustnessExploratory";
const REGRESSION: &str = "TestRobustnessRegression";

/// The robustness scenarios are subtests, which Go cannot list. These are those of `robustness/scenarios/scenarios.go`.
const TRAFFIC: [&str; 4] =
    ["EtcdHighTraffic", "EtcdTrafficDeleteLeases", "KubernetesHighTraffic", "KubernetesLowTraffic"];
const REGRESSIONS: [u32; 10] = [13766, 14370, 14685, 15220, 15271, 17529, 17780, 18089, 19179, 20221];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Suite {
    Common,
    E2e,
    Robustness,
    Kubernetes(&'static Package),
}

impl Suite {
    /// The suite of a full name, such as `e2e` or `e2e/TestGateway`.
    pub(super) fn of(name: &str) -> Option<Suite> {
        let suite = name.split_once('/').map_or(name, |(suite, _)| suite);
        Project::ALL.into_iter().flat_map(Project::suites).find(|it| it.name() == suite)
    }

    pub(super) fn project(self) -> Project {
        match self {
            Suite::Common | Suite::E2e | Suite::Robustness => Project::Etcd,
            Suite::Kubernetes(_) => Project::Kubernetes,
        }
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Suite::Common => "common",
            Suite::E2e => "e2e",
            Suite::Robustness => "robustness",
            Suite::Kubernetes(package) => package.suite,
        }
    }

    /// The tests in the output of `-test.list`.
    pub(super) fn tests(self, listed: &str) -> Result<Vec<Test>> {
        let names = listed.lines().filter(|it| it.starts_with("Test")).flat_map(scenarios);
        let tests: Vec<_> = names.map(|name| Test { suite: self, name }).collect();
        if tests.is_empty() {
            return Err(Failure::new(format!("the suite {} lists no tests", self.name())));
        }
        Ok(tests)
    }
}

/// What runs in one process: a Go test function, or one scenario of the robustness suite.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Test {
    pub(super) suite: Suite,
    pub(super) name: String,
}

impl fmt::Display for Test {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.suite.name(), self.name)
    }
}

/// The directory with a test binary for each suite of a project, and with the files that they read.
pub(super) struct Suites(PathBuf);

impl Suites {
    /// Builds them unless they are cached. As with the peers, a directory with the final name is complete.
    pub(super) fn build(project: Project) -> Result<Suites> {
        let name = match project {
            Project::Etcd => format!("suites-{UPSTREAM}"),
            Project::Kubernetes => kubernetes::build_name()?,
        };
        let dir = peers::folder(&name)?;
        if dir.exists() {
            return Ok(Suites(dir));
        }
        let partial = peers::folder(&format!("{name}.partial-{}", std::process::id()))?;
        match project {
            Project::Etcd => build_etcd(&partial)?,
            Project::Kubernetes => kubernetes::build(&partial)?,
        }
        std::fs::rename(&partial, &dir).doing(dir.display())?;
        Ok(Suites(dir))
    }

    pub(super) fn binary(&self, suite: Suite) -> PathBuf {
        self.0.join(suite.name())
    }

    pub(super) fn fixtures(&self) -> PathBuf {
        self.0.join("fixtures")
    }
}

fn build_etcd(dir: &Path) -> Result<()> {
    peers::need_go().doing("building etcd's test suites needs Go 1.26 or newer")?;
    eprintln!("building the test suites of etcd {UPSTREAM}; this happens once and takes a few minutes");
    std::fs::create_dir_all(dir).doing(dir.display())?;
    std::fs::write(dir.join("go.mod"), "module suites\n\ngo 1.26\n").doing("go.mod")?;
    let go = || Cmd::new("go").dir(dir).env("GOFLAGS", "-mod=mod -buildvcs=false").env("CGO_ENABLED", "0");
    let package = |suite: Suite| format!("{MODULE}/{}", suite.name());
    let suites = Project::Etcd.suites();
    go().args(["get", "-t"])
        .args(suites.iter().map(|it| format!("{}@v{UPSTREAM}", package(*it))))
        .output()?;
    for suite in suites {
        // The tag makes `common` start binaries instead of embedding upstream's server.
        let tags = if suite == Suite::Common { "-tags=e2e" } else { "-tags=" };
        go().args(["test", "-c", "-vet=off", tags, "-o", suite.name(), &package(suite)]).output()?;
    }
    let source = go().args(["list", "-m", "-f", "{{.Dir}}", MODULE]).output()?;
    let fixtures = Path::new(source.trim_end()).join("fixtures");
    Cmd::new("cp").args(["-R", "--no-preserve=mode"]).args([&fixtures, dir]).output().map(drop)
}

fn scenarios(function: &str) -> Vec<String> {
    match function {
        EXPLORATORY => TRAFFIC
            .iter()
            .flat_map(|traffic| [1, 3].map(|size| format!("{function}/{traffic}/ClusterOfSize{size}")))
            .collect(),
        REGRESSION => REGRESSIONS.iter().map(|issue| format!("{function}/Issue{issue}")).collect(),
        _ => vec![function.to_owned()],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_suite_is_found_by_its_own_name() {
        for project in Project::ALL {
            for suite in project.suites() {
                assert_eq!(Suite::of(&format!("{}/TestA/x", suite.name())), Some(suite));
                assert_eq!(Suite::of(suite.name()).map(Suite::project), Some(project));
            }
        }
        assert_eq!(Suite::of("storage"), None);
    }

    #[test]
    fn a_list_has_only_tests_and_at_least_one() {
        let tests = Suite::E2e.tests("TestA\nBenchmarkB\nFuzzC\n").unwrap();
        assert_eq!(tests, [Test { suite: Suite::E2e, name: "TestA".to_owned() }]);
        assert!(Suite::E2e.tests("BenchmarkB\n").is_err());
    }
}
