//! The temporary directory in which a backup is restored before the host is changed.

use std::fs::{DirBuilder, File, TryLockError};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use sha2::{Digest, Sha256};

use crate::files::{self, failed, shown};
use crate::{Error, Result, progress};

/// A locked directory on the file system of the data directory. It is removed when it is dropped.
pub(crate) struct Staging {
    pub(crate) dir: PathBuf,
    _lock: File,
}

impl Staging {
    /// Uses the innermost directory on the path of `data_dir` that exists, so that a failure leaves nothing to undo.
    pub(crate) fn create(data_dir: &Path) -> Result<Staging> {
        let id = hex::encode(&Sha256::digest(data_dir.as_os_str().as_bytes())[..4]);
        let candidates: Vec<PathBuf> = (data_dir.ancestors().filter(|dir| dir.is_dir()))
            .map(|dir| dir.join(format!("restore-{id}{}", files::TEMPORARY)))
            .collect();
        // What a killed command has left.
        for dir in candidates.iter().filter(|dir| dir.is_dir()) {
            let _lock = lock(dir)?;
            std::fs::remove_dir_all(dir).map_err(failed("remove", dir))?;
        }
        let dir =
            candidates.into_iter().next().ok_or_else(|| files::malformed(data_dir, "it has no parent"))?;
        DirBuilder::new().mode(0o700).create(&dir).map_err(failed("create", &dir))?;
        Ok(Staging { _lock: lock(&dir)?, dir })
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        if let Err(error) = std::fs::remove_dir_all(&self.dir) {
            progress(&format!("Warning: {}. Remove it yourself.", failed("remove", &self.dir)(error)));
        }
    }
}

fn lock(dir: &Path) -> Result<File> {
    let file = File::open(dir).map_err(failed("open", dir))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(Error::Locked { path: shown(dir) }),
        Err(TryLockError::Error(error)) => Err(failed("lock", dir)(error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_directory_of_a_killed_command_is_removed() {
        let scratch = tempfile::tempdir().unwrap();
        let data_dir = scratch.path().join("data");
        let running = Staging::create(&data_dir).unwrap();
        let (dir, file) = (running.dir.clone(), running.dir.join("db"));
        std::fs::write(&file, "").unwrap();
        assert!(matches!(Staging::create(&data_dir), Err(Error::Locked { .. })));
        assert!(file.exists());
        drop(running);

        std::fs::create_dir_all(&file).unwrap();
        std::fs::create_dir(&data_dir).unwrap();
        let next = Staging::create(&data_dir).unwrap();
        assert!(!dir.exists() && next.dir.starts_with(&data_dir));
    }
}
