//! The software bill of materials: an SPDX 2.3 document that describes Mainstay and the crates it depends on.

use std::path::{Path, PathBuf};

use super::dependencies::Dependency;
use super::release::{MAINSTAY, Release};
use crate::shell::Result;

const MAINSTAY_ID: &str = "SPDXRef-Mainstay";

/// Writes `NAME.spdx.json`.
pub(super) fn write(built: &Path, release: &Release, dependencies: &[Dependency]) -> Result<PathBuf> {
    let (name, version, time) = (release.name(), release.package_version(), &release.time);
    let license = env!("CARGO_PKG_LICENSE");
    let mut packages = vec![format!(
        r#"{{"SPDXID":"{MAINSTAY_ID}","name":"mainstay","versionInfo":"{MAINSTAY}","licenseDeclared":"{license}","downloadLocation":"NOASSERTION","filesAnalyzed":false,"primaryPackagePurpose":"APPLICATION"}}"#
    )];
    let mut relationships = vec![relationship("SPDXRef-DOCUMENT", "DESCRIBES", MAINSTAY_ID)];
    for dependency in dependencies {
        packages.push(package(dependency));
        relationships.push(relationship(MAINSTAY_ID, "DEPENDS_ON", &id(dependency)));
    }
    let text = format!(
        r#"{{"spdxVersion":"SPDX-2.3","dataLicense":"CC0-1.0","SPDXID":"SPDXRef-DOCUMENT","name":"{name}","documentNamespace":"https://spdx.org/spdxdocs/mainstay-{version}-{name}","creationInfo":{{"created":"{time}","creators":["Tool: mainstay-xtask-{MAINSTAY}"]}},"packages":[{}],"relationships":[{}]}}"#,
        packages.join(",\n"),
        relationships.join(",\n")
    );
    let path = built.join(format!("{name}.spdx.json"));
    super::write(&path, &(text + "\n"))?;
    Ok(path)
}

/// An SPDX identifier may contain only letters, digits, dots and hyphens. It stays unique, because crates.io treats
/// `_` and `-` in a name as the same character.
fn id(dependency: &Dependency) -> String {
    let text = format!("SPDXRef-crate-{}-{}", dependency.name, dependency.version);
    text.replace(|c: char| !c.is_ascii_alphanumeric() && c != '.', "-")
}

fn package(dependency: &Dependency) -> String {
    let Dependency { name, version, license } = dependency;
    let (id, license) = (id(dependency), license.as_deref().unwrap_or("NOASSERTION"));
    let encoded = version.replace('+', "%2B");
    format!(
        r#"{{"SPDXID":"{id}","name":"{name}","versionInfo":"{version}","licenseDeclared":"{license}","downloadLocation":"https://crates.io/api/v1/crates/{name}/{encoded}/download","filesAnalyzed":false,"externalRefs":[{{"referenceCategory":"PACKAGE-MANAGER","referenceType":"purl","referenceLocator":"pkg:cargo/{name}@{encoded}"}}]}}"#
    )
}

fn relationship(from: &str, kind: &str, to: &str) -> String {
    format!(r#"{{"spdxElementId":"{from}","relationshipType":"{kind}","relatedSpdxElement":"{to}"}}"#)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identifiers_have_only_permitted_characters() {
        let dependency = Dependency { name: "a_b".into(), version: "1.0.0+x.1".into(), license: None };
        assert_eq!(id(&dependency), "SPDXRef-crate-a-b-1.0.0-x.1");
    }
}
