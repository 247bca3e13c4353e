//! Finds tests that would be silently left out: files that no `mod` line loads, tests in targets with `test = false`, and
//! documentation tests, which this workspace does not run.

use std::path::{Path, PathBuf};

use super::cargo_json::{Kind, Target};
use super::catalog::{Catalog, modules};
use crate::shell::{Doing, Failure, Result};

pub(super) fn check(catalog: &Catalog) -> Result<()> {
    let mut problems = Vec::new();
    for (target, _) in &catalog.targets {
        let files = sources(target)?;
        for (path, text) in &files {
            let mut report = |problem| problems.push(format!("{}: {problem}", path.display()));
            if target.has_module_suites() && *path != target.root_file && !is_declared(path, &files) {
                report("no `mod` line loads this file; add one to its parent module");
            }
            if !target.is_tested && text.lines().any(is_test_attribute) {
                report("its tests are not compiled; remove `test = false` from the package's Cargo.toml");
            }
            if target.kind == Kind::Lib && has_doc_test(text) {
                report("documentation tests are not run; write a unit test, or mark the block as `text`");
            }
        }
    }
    if problems.is_empty() { Ok(()) } else { Err(Failure::new(problems.join("\n"))) }
}

/// The files of a target with their contents. For a binary, only its root file is known to belong to it.
fn sources(target: &Target) -> Result<Vec<(PathBuf, String)>> {
    let is_directory = target.kind == Kind::Lib || target.has_module_suites();
    let start = target.root_file.parent().filter(|_| is_directory).unwrap_or(&target.root_file);
    let (mut pending, mut files) = (vec![start.to_owned()], Vec::new());
    while let Some(path) = pending.pop() {
        if path.is_dir() {
            for entry in std::fs::read_dir(&path).doing(path.display())? {
                pending.push(entry.doing(path.display())?.path());
            }
        } else if path.is_file() && path.extension().is_some_and(|extension| extension == "rs") {
            let text = std::fs::read_to_string(&path).doing(path.display())?;
            files.push((path, text));
        }
    }
    Ok(files)
}

/// Whether the parent module of a file has a `mod` line for it.
fn is_declared(file: &Path, files: &[(PathBuf, String)]) -> bool {
    let stem = file.with_extension("");
    let module = if stem.ends_with("mod") { stem.parent() } else { Some(stem.as_path()) };
    let Some((dir, name)) = module.and_then(|module| module.parent().zip(module.file_name())) else {
        return false;
    };
    let parents = [dir.join("main.rs"), dir.join("mod.rs"), dir.with_extension("rs")];
    files.iter().any(|(path, text)| parents.contains(path) && modules(text).any(|module| name == module))
}

fn is_test_attribute(line: &str) -> bool {
    line.trim() == "#[test]" || line.trim().starts_with("#[tokio::test")
}

fn has_doc_test(source: &str) -> bool {
    let comments = source.lines().filter_map(|line| line.trim().strip_prefix("//")?.strip_prefix(['/', '!']));
    let mut openings = comments.filter_map(|comment| comment.trim().strip_prefix("```")).step_by(2);
    openings.any(|language| ["", "rust", "should_panic", "no_run", "compile_fail"].contains(&language))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_needs_a_mod_line_in_its_parent() {
        let files = [
            ("t/main.rs", "mod a;\nmod b;\n// mod c;\n"),
            ("t/a.rs", "mod x;\n"),
            ("t/b/mod.rs", "mod y;\n"),
        ]
        .map(|(path, text)| (PathBuf::from(path), text.to_owned()));
        for path in ["t/a.rs", "t/a/x.rs", "t/b/mod.rs", "t/b/y.rs"] {
            assert!(is_declared(Path::new(path), &files), "{path}");
        }
        for path in ["t/c.rs", "t/c/mod.rs", "t/c/main.rs", "t/x.rs", "t/b/x.rs"] {
            assert!(!is_declared(Path::new(path), &files), "{path}");
        }
    }

    #[test]
    fn only_rust_blocks_are_documentation_tests() {
        let text = "//! ```text\n//! a\n//! ```\n";
        assert!(!has_doc_test(text));
        assert!(has_doc_test(&format!("{text}    /// ```\n    /// a();\n    /// ```\n")));
    }

    #[test]
    fn no_test_of_the_workspace_is_left_out() {
        check(&Catalog::load().unwrap()).unwrap();
    }
}
