//! Builds the test binaries of the selected suites, and the server and tools if those suites start them.
//!
//! Cargo enables the features of all *selected* packages, and compiles a dependency again when its features change. So
//! these commands select as many packages as possible, and name the targets to build. Then all selections share their
//! dependencies.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use super::cargo_json::{self, Executable, Kind, Target};
use super::catalog::Catalog;
use super::select::{Selection, covers};
use super::sets::{IN_PROCESS, NEEDS_BINARIES};
use crate::dist::PROGRAMS;
use crate::shell::{Cmd, Failure, Result};

/// Outside the quick set, suites put the server under load and limit its response time, so it must not be unoptimized.
/// No other crate depends on these two, so nothing else is compiled again.
pub(crate) const OPTIMIZED_BINARIES: [&str; 2] =
    ["--config=profile.dev.package.etcd.opt-level=1", "--config=profile.dev.package.etcdctl.opt-level=1"];

/// Cargo's flags for the binaries of the quick set. A run that continues with other sets compiles the server only once
/// if it sets `MAINSTAY_OPTIMIZE=1`.
pub(crate) fn quick_build_flags() -> &'static [&'static str] {
    if std::env::var_os("MAINSTAY_OPTIMIZE").is_some_and(|value| value == "1") {
        &OPTIMIZED_BINARIES
    } else {
        &[]
    }
}

pub(super) struct Built {
    pub(super) binaries: Vec<Executable>,
    /// The directory of `etcd`, `etcdctl` and `etcdutl`, if they were built.
    pub(super) server_dir: Option<PathBuf>,
}

pub(super) fn build(catalog: &Catalog, selection: &Selection) -> Result<Built> {
    let plan = BuildPlan::new(catalog, selection);
    let mut executables = Vec::new();
    let mut integration_tests = plan.integration_tests();
    if let Some(arguments) = &mut integration_tests {
        let flags =
            if matches!(selection, Selection::Quick) { quick_build_flags() } else { &OPTIMIZED_BINARIES };
        arguments.extend(flags.iter().map(ToString::to_string));
    }
    for arguments in [integration_tests, plan.unit_tests(catalog)].into_iter().flatten() {
        let cargo = Cmd::cargo([]).args(arguments).args(["--message-format=json-render-diagnostics"]);
        executables.extend(cargo.output_with_progress()?.lines().filter_map(cargo_json::executable));
    }
    let server = executables.iter().find(|e| plan.needs_binaries && !e.is_test && e.target.name == "etcd");
    let server_dir = server.and_then(|server| server.path.parent()).map(Path::to_owned);
    executables.retain(|executable| executable.is_test && plan.targets.contains(&&executable.target));
    match plan.targets.iter().find(|target| !executables.iter().any(|e| e.target == ***target)) {
        Some(target) => Err(Failure::new(format!("cargo built no tests for {}", target.root_file.display()))),
        None => Ok(Built { binaries: executables, server_dir }),
    }
}

struct BuildPlan<'a> {
    targets: Vec<&'a Target>,
    needs_binaries: bool,
}

impl<'a> BuildPlan<'a> {
    fn new(catalog: &'a Catalog, selection: &Selection) -> BuildPlan<'a> {
        let needed = catalog.targets.iter().filter(|(_, suites)| suites.iter().any(|s| selection.needs(s)));
        BuildPlan {
            targets: needed.map(|(target, _)| target).collect(),
            needs_binaries: catalog
                .suites()
                .any(|s| selection.needs(s) && covers(NEEDS_BINARIES, s) && !covers(IN_PROCESS, s)),
        }
    }

    fn flags(&self, kind: Kind, flag: &str) -> BTreeSet<String> {
        self.targets.iter().filter(|t| t.kind == kind).map(|t| format!("{flag}={}", t.name)).collect()
    }

    /// The arguments of cargo, unless there is nothing to build.
    fn integration_tests(&self) -> Option<Vec<String>> {
        let tests = self.flags(Kind::Test, "--test");
        if tests.is_empty() {
            return None;
        }
        let mut arguments = vec!["build".to_owned(), "--workspace".to_owned()];
        arguments.extend(tests);
        if self.needs_binaries {
            arguments.extend(PROGRAMS.map(|name| format!("--bin={name}")));
        }
        Some(arguments)
    }

    fn unit_tests(&self, catalog: &Catalog) -> Option<Vec<String>> {
        let mut flags = self.flags(Kind::Bin, "--bin");
        if self.targets.iter().any(|target| target.kind == Kind::Lib) {
            flags.insert("--lib".to_owned());
            // `--lib` takes no name, so the other libraries must be excluded. The packages without a library remain,
            // and they depend on nearly everything.
            let libraries = catalog.targets.iter().map(|(t, _)| t).filter(|t| t.kind == Kind::Lib);
            flags.extend(
                libraries.filter(|t| !self.targets.contains(t)).map(|t| format!("--exclude={}", t.package)),
            );
        }
        let command = ["test", "--no-run", "--workspace"].map(str::to_owned);
        (!flags.is_empty()).then(|| command.into_iter().chain(flags).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn commands(selection: &Selection) -> [String; 2] {
        let catalog = Catalog::load().unwrap();
        let plan = BuildPlan::new(&catalog, selection);
        [plan.integration_tests(), plan.unit_tests(&catalog)].map(|words| words.unwrap_or_default().join(" "))
    }

    #[test]
    fn a_name_builds_only_what_it_needs() {
        let named = |name: &str| commands(&Selection::Named(vec![name.to_owned()]));
        assert_eq!(named("faults"), ["build --workspace --test=quick", ""]);
        assert_eq!(
            named("cluster::any"),
            ["build --workspace --test=quick --bin=etcd --bin=etcdctl --bin=etcdutl", ""]
        );
        let [integration, unit] = named("gotext");
        assert_eq!(integration, "");
        assert!(unit.ends_with("--lib") && unit.contains("--exclude=wal"), "{unit}");
        assert!(!unit.contains("gotext") && !unit.contains("--bin"), "{unit}");
    }

    /// The README's second command compiled the server again, because tests enabled further features.
    #[test]
    fn the_tests_reuse_the_build_of_the_server() {
        let features = |selection: &[&str]| -> BTreeSet<String> {
            let tree = Cmd::cargo(["tree", "--prefix=none", "--format={p} {f}"]).args(selection).output();
            tree.unwrap().lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
        };
        let (built, tested) = (features(&["--edges=no-dev"]), features(&["--workspace"]));
        assert!(built.iter().any(|line| line.starts_with("etcdserver ")), "{built:?}");
        let compiled_twice: Vec<&String> = built.difference(&tested).collect();
        assert!(compiled_twice.is_empty(), "enable the tests' features in Cargo.toml: {compiled_twice:#?}");
    }

    #[test]
    fn the_quick_set_builds_no_development_tools() {
        let [integration, unit] = commands(&Selection::Quick);
        assert!(!integration.contains("parity") && !integration.contains("replay"), "{integration}");
        assert!(!integration.contains("--test=e2e"), "{integration}");
        assert!(unit.contains("--exclude=parity") && unit.contains("--exclude=fuzz"), "{unit}");
        assert!(!unit.contains("bench") && !unit.contains("codegen"), "{unit}");
    }
}
