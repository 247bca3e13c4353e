//! The floors of `crates/server/etcd`: a file uses its own floor and those below, in the order of ARCHITECTURE.md.

use std::collections::BTreeSet;

use super::{Finding, Source};
use crate::shell::{Failure, Result};

const ROOM: &str = "crates/server/etcd/src/";

pub(super) fn check(sources: &[Source]) -> Result<Vec<Finding>> {
    let architecture = sources.iter().find(|s| s.path == "ARCHITECTURE.md");
    let floors = table(&architecture.ok_or_else(|| Failure::new("ARCHITECTURE.md is missing"))?.text);
    let mut findings = Vec::new();
    let mut seen = BTreeSet::new();
    for source in sources.iter().filter(|s| s.path.starts_with(ROOM) && s.is_rust()) {
        let own = module_of(&source.path[ROOM.len()..]);
        seen.insert(own);
        let Some(floor) = floors.iter().position(|name| name == own) else {
            findings.push(Finding::new(&source.path, "has no floor in ARCHITECTURE.md"));
            continue;
        };
        if source.is_test() {
            continue;
        }
        for (at, line) in source.code().lines().enumerate() {
            for used in uses(line) {
                if floors.iter().position(|name| name == used).is_some_and(|other| other < floor) {
                    let what =
                        format!("`{own}` may not use `{used}`, which is a floor above (ARCHITECTURE.md)");
                    findings.push(Finding::new(format!("{}:{}", source.path, at + 1), what));
                }
            }
        }
    }
    let empty = floors.iter().filter(|name| !seen.contains(name.as_str()));
    findings.extend(
        empty.map(|name| Finding::new("ARCHITECTURE.md", format!("nothing is on the floor `{name}`"))),
    );
    Ok(findings)
}

/// The module that a file belongs to: `v3rpc/kv.rs` to `v3rpc`, `main.rs` to `main`.
fn module_of(path: &str) -> &str {
    path.split('/').next().unwrap_or_default().trim_end_matches(".rs")
}

/// What follows `crate::` in a line of code.
fn uses(line: &str) -> impl Iterator<Item = &str> {
    let code = line.split("//").next().unwrap_or_default();
    code.split("crate::").skip(1).map(|rest| {
        let end = rest.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(rest.len());
        &rest[..end]
    })
}

/// The floors from top to bottom, from the rows "| `name` | ..." below the heading "Layers".
fn table(architecture: &str) -> Vec<String> {
    let section = architecture.lines().skip_while(|line| *line != "## Layers").skip(1);
    let rows = section.take_while(|line| !line.starts_with("## "));
    rows.filter_map(|line| Some(line.strip_prefix("| `")?.split_once('`')?.0.to_owned())).collect()
}

#[cfg(test)]
mod tests {
    use super::super::tests::source;
    use super::*;

    const TABLE: &str =
        "## Layers\n\n| floor | what |\n|---|---|\n| `main` | a |\n| `net` | b |\n\n## Rest\n| `c` | d |\n";

    fn findings(main: &str, net: &str) -> Vec<String> {
        let sources = [
            source("ARCHITECTURE.md", TABLE),
            source("crates/server/etcd/src/main.rs", main),
            source("crates/server/etcd/src/net/io.rs", net),
        ];
        check(&sources).unwrap().into_iter().map(|found| found.what).collect()
    }

    #[test]
    fn a_file_uses_its_own_floor_and_those_below() {
        assert_eq!(findings("use crate::net::io;\n", "use crate::net::mod_of;\n// crate::main\n"), [""; 0]);
        assert_eq!(
            findings("", "fn f() {}\n\n#[cfg(test)]\nmod tests {\n    use crate::main::x;\n}\n").len(),
            0
        );
        let found = findings("", "fn f() {\n    crate::main::run()\n}\n");
        assert_eq!(found, ["`net` may not use `main`, which is a floor above (ARCHITECTURE.md)"]);
    }

    #[test]
    fn every_module_has_a_floor_and_every_floor_a_module() {
        let mut sources = vec![source("ARCHITECTURE.md", TABLE), source("crates/server/etcd/src/new.rs", "")];
        let found = check(&sources).unwrap();
        assert_eq!(found.len(), 3, "{found:?}");
        sources.truncate(0);
        assert!(check(&sources).is_err());
    }
}
