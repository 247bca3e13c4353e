//! Reads the few fields of cargo's JSON output that the test runner needs, because xtask has no dependencies.

use std::path::PathBuf;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Lib,
    Bin,
    /// An integration test.
    Test,
}

/// A library, binary or integration test of a package.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Target {
    /// Every package of the workspace is named after its directory.
    pub(super) package: String,
    pub(super) package_dir: PathBuf,
    pub(super) kind: Kind,
    pub(super) name: String,
    pub(super) root_file: PathBuf,
    /// False if the manifest says `test = false`.
    pub(super) is_tested: bool,
}

impl Target {
    /// `None` for other kinds of target, such as examples and build scripts.
    fn parse(json: &str, manifest: &str) -> Option<Target> {
        let kind = match string_after(json, "\"kind\":[")?.as_str() {
            "lib" => Kind::Lib,
            "bin" => Kind::Bin,
            "test" => Kind::Test,
            _ => return None,
        };
        let package_dir = PathBuf::from(manifest).parent()?.to_owned();
        Some(Target {
            package: package_dir.file_name()?.to_string_lossy().into_owned(),
            package_dir,
            kind,
            name: string_after(json, "\"name\":")?,
            root_file: string_after(json, "\"src_path\":")?.into(),
            is_tested: test_flag(json)?,
        })
    }
}

/// The targets in the output of `cargo metadata --no-deps`.
pub(super) fn targets(metadata: &str) -> Vec<Target> {
    let mut found = Vec::new();
    for package in metadata.split("\"targets\":[").skip(1) {
        let manifest = string_after(package, "\"manifest_path\":").unwrap_or_default();
        let starts = package.match_indices("{\"kind\":[").map(|(start, _)| &package[start..]);
        found.extend(starts.filter_map(|json| Target::parse(json, &manifest)));
    }
    found
}

/// An executable that cargo has built, or found to be up to date.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Executable {
    pub(super) target: Target,
    pub(super) path: PathBuf,
    /// Whether it runs the target's tests instead of its `main`.
    pub(super) is_test: bool,
}

/// The executable that a line of `--message-format=json` describes.
pub(super) fn executable(line: &str) -> Option<Executable> {
    let (_, target) = line.split_once("\"target\":")?;
    let (_, profile) = line.split_once("\"profile\":")?;
    Some(Executable {
        target: Target::parse(target, &string_after(line, "\"manifest_path\":")?)?,
        path: string_after(line, "\"executable\":")?.into(),
        is_test: test_flag(profile)?,
    })
}

fn test_flag(json: &str) -> Option<bool> {
    json.split_once("\"test\":").map(|(_, value)| value.starts_with("true"))
}

/// The string after the first `key`. Of the escapes, only `\"` and `\\` are decoded.
fn string_after(json: &str, key: &str) -> Option<String> {
    let mut characters = json.split_once(key)?.1.strip_prefix('"')?.chars();
    let mut text = String::new();
    loop {
        match characters.next()? {
            '"' => return Some(text),
            '\\' => text.push(characters.next()?),
            other => text.push(other),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn target(kind: &str, name: &str, is_tested: bool) -> String {
        format!(
            r#"{{"kind":["{kind}"],"name":"{name}","src_path":"/x.rs","doctest":true,"test":{is_tested}}}"#
        )
    }

    #[test]
    fn targets_belong_to_the_manifest_that_follows_them() {
        let first = [target("lib", "a", false), target("example", "e", false), target("test", "t", true)];
        let metadata = format!(
            r#"{{"targets":[{}],"manifest_path":"/\"q\"/a/Cargo.toml"}},{{"dependencies":[{{"kind":"dev"}}],"targets":[{}],"manifest_path":"/b/Cargo.toml"}}"#,
            first.join(","),
            target("bin", "main", true)
        );
        let found = targets(&metadata);
        let rows: Vec<_> = found.iter().map(|t| (&*t.package, t.kind, &*t.name, t.is_tested)).collect();
        assert_eq!(
            rows,
            [("a", Kind::Lib, "a", false), ("a", Kind::Test, "t", true), ("b", Kind::Bin, "main", true)]
        );
        assert_eq!(found[0].package_dir, PathBuf::from("/\"q\"/a"));
    }

    #[test]
    fn a_binary_is_distinguished_from_its_unit_tests() {
        let line = |is_test: bool, path: &str| {
            let target = target("bin", "a", true);
            executable(&format!(
                r#"{{"manifest_path":"/a/Cargo.toml","target":{target},"profile":{{"test":{is_test}}},"executable":{path}}}"#
            ))
        };
        assert_eq!(line(true, "\"/a-1\"").map(|e| (e.path, e.is_test)), Some(("/a-1".into(), true)));
        assert_eq!(line(false, "\"/a\"").map(|e| e.is_test), Some(false));
        assert_eq!(line(false, "null"), None);
        assert_eq!(executable(r#"{"reason":"build-finished","success":true}"#), None);
    }
}
