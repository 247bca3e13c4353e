//! Detects a binary that is older than its sources.

use std::path::{Path, PathBuf};

/// A source file that was modified after `binary` was built.
///
/// `cargo build` lists the sources in a Makefile rule beside the binary. Without that file, the result is `None`.
pub(crate) fn newer_source(binary: &Path) -> Option<PathBuf> {
    let modified = |path: &Path| path.metadata().and_then(|metadata| metadata.modified()).ok();
    let built = modified(binary)?;
    let rule = std::fs::read_to_string(binary.with_extension("d")).ok()?;
    // Spaces in paths are escaped, and NUL cannot occur in one.
    let sources = rule.split_once(": ")?.1.replace("\\ ", "\0");
    let mut sources = sources.split_whitespace().map(|path| PathBuf::from(path.replace('\0', " ")));
    // A commit changes only the Git SHA that the server prints.
    sources.find(|path| !path.ends_with("logs/HEAD") && modified(path).is_some_and(|time| time > built))
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    #[test]
    fn a_binary_is_stale_once_a_source_is_newer() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("logs")).unwrap();
        let touch = |name: &str, seconds| {
            let path = dir.path().join(name);
            File::create(&path).unwrap().set_modified(UNIX_EPOCH + Duration::from_secs(seconds)).unwrap();
            path
        };
        let binary = touch("etcd", 20);
        let sources = [touch("a.rs", 10), touch("b c.rs", 20), touch("logs/HEAD", 30)];
        let sources = sources.map(|path| path.display().to_string().replace(' ', "\\ ")).join(" ");
        std::fs::write(dir.path().join("etcd.d"), format!("{}: {sources}\n", binary.display())).unwrap();
        assert_eq!(newer_source(&binary), None);
        let edited = touch("b c.rs", 21);
        assert_eq!(newer_source(&binary), Some(edited));
    }
}
