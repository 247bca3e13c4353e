//! The third-party crates that the binaries are built from, for the SBOM and the copyright file.

use std::collections::BTreeSet;

use super::{PROGRAMS, Target};
use crate::shell::{Cmd, Result};

/// One version of a crate.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Dependency {
    pub(super) name: String,
    pub(super) version: String,
    /// An SPDX license expression, if the crate declares one.
    pub(super) license: Option<String>,
}

/// Lists each dependency once, sorted by name.
pub(super) fn list(target: Target) -> Result<Vec<Dependency>> {
    let tree =
        Cmd::cargo(["tree", "--edges", "normal", "--prefix", "none", "--format", "{p}|{l}|", "--locked"])
            .args(PROGRAMS.iter().flat_map(|program| ["--package", program]))
            .args(["--target", &target.triple()])
            .output()?;
    Ok(tree.lines().filter_map(parse).collect::<BTreeSet<_>>().into_iter().collect())
}

/// Parses `NAME vVERSION (...)|LICENSE|`, after which cargo marks repeated crates with `(*)`. Crates with a path are
/// our own, and are left out.
fn parse(line: &str) -> Option<Dependency> {
    let mut fields = line.split('|');
    let (package, license) = (fields.next()?, fields.next()?);
    let mut words = package.split(' ');
    let (name, version) = (words.next()?, words.next()?.strip_prefix('v')?);
    if words.any(|word| word.starts_with("(/")) {
        return None;
    }
    // Old manifests separate alternatives with a slash.
    let alternatives: Vec<&str> = license.split('/').map(str::trim).collect();
    let license = (!license.is_empty()).then(|| alternatives.join(" OR "));
    Some(Dependency { name: name.to_owned(), version: version.to_owned(), license })
}

#[cfg(test)]
mod tests {
    use super::parse;

    #[test]
    fn licenses_become_spdx_expressions() {
        let license = |line| parse(line).unwrap().license;
        assert_eq!(
            license("proc v1.0.0 (proc-macro)|MIT / Apache-2.0|").as_deref(),
            Some("MIT OR Apache-2.0")
        );
        assert_eq!(license("bare v1.0.0||"), None);
        assert_eq!(parse("bytes v1.2.3|MIT| (*)"), parse("bytes v1.2.3|MIT|"));
        assert_eq!(parse("bolt v0.1.0 (/src/crates/core/bolt)|Apache-2.0|"), None);
    }
}
