//! Builds etcd's test suites from their Go module, and lists their tests.

use std::fmt;
use std::path::{Path, PathBuf};

use super::UPSTREAM;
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
}

impl Suite {
    pub(super) const ALL: [Suite; 3] = [Suite::Common, Suite::E2e, Suite::Robustness];

    pub(super) fn name(self) -> &'static str {
        match self {
            Suite::Common => "common",
            Suite::E2e => "e2e",
            Suite::Robustness => "robustness",
        }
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

/// The directory with a test binary for each suite, and with the certificates that they use.
pub(super) struct Suites(PathBuf);

impl Suites {
    /// Builds them unless they are cached. As with the peers, a directory with the final name is complete.
    pub(super) fn build() -> Result<Suites> {
        let dir = peers::folder(&format!("suites-{UPSTREAM}"))?;
        if dir.exists() {
            return Ok(Suites(dir));
        }
        peers::need_go().doing("building etcd's test suites needs Go 1.26 or newer")?;
        eprintln!("building the test suites of etcd {UPSTREAM}; this happens once and takes a few minutes");
        let partial = peers::folder(&format!("suites-{UPSTREAM}.partial-{}", std::process::id()))?;
        std::fs::create_dir_all(&partial).doing(partial.display())?;
        std::fs::write(partial.join("go.mod"), "module suites\n\ngo 1.26\n").doing("go.mod")?;
        let go = || {
            Cmd::new("go").dir(&partial).env("GOFLAGS", "-mod=mod -buildvcs=false").env("CGO_ENABLED", "0")
        };
        let package = |suite: Suite| format!("{MODULE}/{}", suite.name());
        go().args(["get", "-t"])
            .args(Suite::ALL.map(|it| format!("{}@v{UPSTREAM}", package(it))))
            .output()?;
        for suite in Suite::ALL {
            // The tag makes `common` start binaries instead of embedding upstream's server.
            let tags = if suite == Suite::Common { "-tags=e2e" } else { "-tags=" };
            go().args(["test", "-c", "-vet=off", tags, "-o", suite.name(), &package(suite)]).output()?;
        }
        let source = go().args(["list", "-m", "-f", "{{.Dir}}", MODULE]).output()?;
        let fixtures = Path::new(source.trim_end()).join("fixtures");
        Cmd::new("cp").args(["-R", "--no-preserve=mode"]).args([&fixtures, &partial]).output()?;
        std::fs::rename(&partial, &dir).doing(dir.display())?;
        Ok(Suites(dir))
    }

    pub(super) fn binary(&self, suite: Suite) -> PathBuf {
        self.0.join(suite.name())
    }

    pub(super) fn fixtures(&self) -> PathBuf {
        self.0.join("fixtures")
    }

    pub(super) fn list(&self) -> Result<Vec<Test>> {
        let mut tests = Vec::new();
        for suite in Suite::ALL {
            let listed =
                Cmd::new(self.binary(suite)).args(["-test.list=."]).dir(&self.fixtures()).output()?;
            let names: Vec<_> =
                listed.lines().filter(|it| it.starts_with("Test")).flat_map(scenarios).collect();
            if names.is_empty() {
                return Err(Failure::new(format!("the suite {} lists no tests", suite.name())));
            }
            tests.extend(names.into_iter().map(|name| Test { suite, name }));
        }
        Ok(tests)
    }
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
