//! The advice that follows a fatal error about corrupt, missing or mismatched files.

use std::path::Path;

pub use gotext::for_shell;

/// Names the commands that examine and recover a data directory. It never suggests a backup, because the files that
/// are left usually hold newer data.
pub fn check_and_repair(data_dir: &Path, wal_dir: Option<&Path>) -> String {
    let quoted = |path: &Path| for_shell(&path.to_string_lossy());
    let wal_flag = wal_dir.map(|dir| format!(" --wal-dir {}", quoted(dir))).unwrap_or_default();
    let arguments = format!("{}{wal_flag}", quoted(data_dir));
    format!(
        "Do not delete any files. Run `etcdutl check {arguments}` to see what is intact, and \
         `etcdutl repair {arguments} --in-place` to recover the data"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_name_both_directories_quoted() {
        let text = check_and_repair(Path::new("/my data"), Some(Path::new("/wal")));
        assert!(text.contains("`etcdutl check '/my data' --wal-dir /wal`"), "{text}");
        assert!(text.contains("`etcdutl repair '/my data' --wal-dir /wal --in-place`"), "{text}");
    }
}
