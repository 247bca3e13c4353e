//! The test suites of the workspace, found without compiling anything.
//!
//! The unit tests of a package are the suite `PACKAGE/unit`. Each private module of a `tests/main.rs` or `quick/main.rs` is a
//! suite. Any other integration test is one suite, named after its target.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::cargo_json::{self, Kind, Target};
use crate::shell::{Cmd, Doing, Result};

/// Tests that run together in one process.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Suite {
    pub(super) package: String,
    pub(super) name: String,
}

impl fmt::Display for Suite {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.package, self.name)
    }
}

impl Target {
    /// Whether each module of this target is a suite.
    pub(super) fn has_module_suites(&self) -> bool {
        self.kind == Kind::Test
            && ["tests/main.rs", "quick/main.rs"]
                .iter()
                .any(|root| self.root_file == self.package_dir.join(root))
    }

    /// The suite of a test of this target, and the test's name within that suite.
    pub(super) fn locate<'a>(&self, test: &'a str) -> (Suite, &'a str) {
        let (name, within) = match test.split_once("::") {
            Some(parts) if self.has_module_suites() => parts,
            _ if self.kind == Kind::Test => (self.name.as_str(), test),
            _ => ("unit", test),
        };
        (Suite { package: self.package.clone(), name: name.to_owned() }, within)
    }

    fn suites(&self) -> Result<Vec<Suite>> {
        if !self.is_tested {
            return Ok(Vec::new());
        }
        if !self.has_module_suites() {
            return Ok(vec![self.locate("").0]);
        }
        let text = std::fs::read_to_string(&self.root_file).doing(self.root_file.display())?;
        let private = modules(&text).filter(|name| text.contains(&format!("\nmod {name};")));
        Ok(private.map(|name| Suite { package: self.package.clone(), name: name.to_owned() }).collect())
    }
}

/// The modules that a source file loads from other files.
pub(super) fn modules(source: &str) -> impl Iterator<Item = &str> {
    source.lines().filter_map(|line| {
        let (visibility, name) = line.strip_suffix(';')?.split_once("mod ")?;
        (visibility.is_empty() || visibility.starts_with("pub")).then_some(name)
    })
}

/// Every target of the workspace with its suites.
pub(super) struct Catalog {
    pub(super) targets: Vec<(Target, Vec<Suite>)>,
}

impl Catalog {
    pub(super) fn load() -> Result<Catalog> {
        let metadata = Cmd::cargo(["metadata", "--no-deps", "--format-version=1"]).output()?;
        let with_suites = |target: Target| target.suites().map(|suites| (target, suites));
        Ok(Catalog {
            targets: cargo_json::targets(&metadata).into_iter().map(with_suites).collect::<Result<_>>()?,
        })
    }

    pub(super) fn suites(&self) -> impl Iterator<Item = &Suite> {
        self.targets.iter().flat_map(|(_, suites)| suites)
    }

    /// One line for each package, with its suites.
    pub(super) fn names(&self) -> String {
        let mut packages: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
        for suite in self.suites() {
            packages.entry(&suite.package).or_default().insert(&suite.name);
        }
        let line = |(package, names)| format!("{package}: {}\n", Vec::from_iter(names).join(" "));
        packages.into_iter().map(line).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_real_declarations_are_modules() {
        let source = "mod a;\npub(crate) mod b;\n// mod c;\nmod d {\n}\nuse mod_e::f;\n";
        assert_eq!(Vec::from_iter(modules(source)), ["a", "b"]);
    }

    #[test]
    fn tests_are_assigned_to_suites() {
        let catalog = Catalog::load().unwrap();
        let locate = |package: &str, kind, test| {
            let mut targets = catalog.targets.iter().map(|(target, _)| target);
            let (suite, within) =
                targets.find(|t| t.package == package && t.kind == kind).unwrap().locate(test);
            format!("{suite} {within}")
        };
        assert_eq!(locate("e2e", Kind::Test, "backup::history::a"), "e2e/backup history::a");
        assert_eq!(locate("e2e", Kind::Test, "outside_any_module"), "e2e/e2e outside_any_module");
        assert_eq!(locate("wal", Kind::Test, "go_reads::a"), "wal/vectors go_reads::a");
        assert_eq!(locate("wal", Kind::Lib, "tests::a"), "wal/unit tests::a");
        assert!(catalog.names().contains("\nwal: unit vectors\n"));
    }
}
