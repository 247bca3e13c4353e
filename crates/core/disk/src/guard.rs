//! A disk that notices when another program deletes, moves or replaces a file that this process is writing.
//!
//! Invariants:
//! 1. Only a missing or different file is a loss. A check that fails, or overlaps a rename or removal by this process,
//!    proves nothing.
//! 2. After a loss, nothing is created, renamed, removed or opened for writing, because the paths may now hold somebody
//!    else's files. Each of these operations checks first. Files that are already open keep working.

use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::{fs, io};

use crate::os::{OsDisk, OsFile};
use crate::{Disk, Error, File, Metadata, OpenMode, Result};

/// NFS and FUSE give a deleted file such a name until it is closed.
const DELETED_PREFIXES: [&str; 2] = [".nfs", ".fuse_hidden"];

/// Selects a file that must keep its name, among those that are open for writing.
#[derive(Clone, Debug)]
pub enum Guarded {
    /// The file at this path.
    File(PathBuf),
    /// The file whose name sorts last.
    Last {
        /// Its directory.
        dir: PathBuf,
        /// Its extension, without the dot.
        extension: &'static str,
    },
}

impl Guarded {
    fn matches(&self, path: &Path) -> bool {
        match self {
            Guarded::File(file) => path == file,
            Guarded::Last { dir, extension } => {
                path.parent() == Some(dir) && path.extension().is_some_and(|it| it == *extension)
            }
        }
    }
}

/// An open file that its path no longer leads to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LostFile {
    /// Where it was.
    pub path: PathBuf,
    /// Whether another file is there now.
    pub is_replaced: bool,
    /// Whether it has another name, and so outlives this process.
    pub is_linked: bool,
}

#[derive(Debug)]
struct OpenFile {
    path: PathBuf,
    file: Weak<fs::File>,
}

#[derive(Debug, Default)]
struct Registry {
    guarded: Vec<Guarded>,
    /// Closed files are dropped whenever one is opened.
    open: Vec<OpenFile>,
    /// Renames and removals by this process.
    changes_begun: u64,
    changes_finished: u64,
}

/// The operating system's disk, with some of its files guarded. Clones share their state.
#[derive(Clone, Debug, Default)]
pub struct GuardedDisk {
    registry: Arc<Mutex<Registry>>,
    first_loss: Arc<OnceLock<PathBuf>>,
}

impl GuardedDisk {
    /// Begins to guard these files, which may already be open.
    pub fn guard(&self, files: Vec<Guarded>) {
        self.registry().guarded = files;
    }

    /// The first file that was lost, even if it is back. Until there is one, this waits for the disk.
    pub fn first_loss(&self) -> Option<&Path> {
        if self.first_loss.get().is_none()
            && let Some(lost) = self.lost_files().and_then(|mut lost| lost.pop())
        {
            self.first_loss.get_or_init(|| lost.path);
        }
        self.first_loss.get().map(PathBuf::as_path)
    }

    /// The guarded files that are lost now; `None` if the check proves nothing.
    pub fn lost_files(&self) -> Option<Vec<LostFile>> {
        let registry = self.registry();
        let select = |guarded: &Guarded| {
            let matching = registry.open.iter().filter(|open| guarded.matches(&open.path));
            let last = matching.filter(|open| open.file.strong_count() > 0).max_by_key(|open| &open.path)?;
            Some((last.path.clone(), last.file.upgrade()?))
        };
        let files: Vec<_> = registry.guarded.iter().filter_map(select).collect();
        let finished = registry.changes_finished;
        drop(registry);
        let lost: io::Result<Vec<_>> =
            files.iter().filter_map(|(path, file)| check(path, file).transpose()).collect();
        lost.ok().filter(|_| self.registry().changes_begun == finished)
    }

    fn registry(&self) -> MutexGuard<'_, Registry> {
        self.registry.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn permit(&self, operation: &'static str, path: &Path) -> Result<()> {
        let Some(lost) = self.first_loss() else { return Ok(()) };
        let reason = format!("not attempted, because {} was deleted or replaced", lost.display());
        Err(Error::new(operation, path, io::Error::other(reason)))
    }

    /// Runs an operation that moves `from` to `to`, or removes it.
    fn change(&self, from: &Path, to: Option<&Path>, run: impl FnOnce() -> Result<()>) -> Result<()> {
        self.permit(if to.is_some() { "rename" } else { "remove" }, from)?;
        self.registry().changes_begun += 1;
        let result = run();
        let mut registry = self.registry();
        if result.is_ok() {
            registry.open.retain_mut(|open| match to {
                Some(to) if open.path == from => {
                    open.path = to.to_owned();
                    true
                }
                _ => !open.path.starts_with(from) && to != Some(&open.path),
            });
        }
        registry.changes_finished += 1;
        result
    }
}

fn check(path: &Path, file: &fs::File) -> io::Result<Option<LostFile>> {
    let named = match fs::metadata(path) {
        Ok(named) => Some(named),
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => None,
        Err(error) => return Err(error),
    };
    let is_linked = match (file.metadata(), &named) {
        (Ok(open), Some(named)) if (open.dev(), open.ino()) == (named.dev(), named.ino()) => return Ok(None),
        (Ok(open), _) => open.nlink() > 0 && !awaits_deletion(file),
        // Network file systems may no longer know a file that another host has deleted.
        (Err(_), None) => false,
        (Err(error), Some(_)) => return Err(error),
    };
    Ok(Some(LostFile { path: path.to_owned(), is_replaced: named.is_some(), is_linked }))
}

fn awaits_deletion(file: &fs::File) -> bool {
    fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd())).is_ok_and(|path| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        DELETED_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
    })
}

impl Disk for GuardedDisk {
    fn open(&self, path: &Path, how: OpenMode, mode: u32) -> Result<Box<dyn File>> {
        if how == OpenMode::Read {
            return OsDisk.open(path, how, mode);
        }
        self.permit("open", path)?;
        let opened = OsFile::open(path, how, mode)?;
        let mut registry = self.registry();
        registry.open.retain(|open| open.file.strong_count() > 0);
        registry.open.push(OpenFile { path: path.to_owned(), file: Arc::downgrade(&opened.file) });
        Ok(Box::new(opened))
    }

    fn create_dir_all(&self, path: &Path, mode: u32) -> Result<()> {
        self.permit("create directory", path)?;
        OsDisk.create_dir_all(path, mode)
    }

    fn read_dir(&self, path: &Path) -> Result<Vec<String>> {
        OsDisk.read_dir(path)
    }

    fn metadata(&self, path: &Path) -> Result<Option<Metadata>> {
        OsDisk.metadata(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<()> {
        self.change(from, Some(to), || OsDisk.rename(from, to))
    }

    fn remove_file(&self, path: &Path) -> Result<()> {
        self.change(path, None, || OsDisk.remove_file(path))
    }

    fn remove_dir_all(&self, path: &Path) -> Result<()> {
        self.change(path, None, || OsDisk.remove_dir_all(path))
    }

    fn sync_dir(&self, path: &Path) -> Result<()> {
        OsDisk.sync_dir(path)
    }

    fn free_bytes(&self, path: &Path) -> Result<u64> {
        OsDisk.free_bytes(path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn guarded(dir: &Path) -> (GuardedDisk, [Box<dyn File>; 3]) {
        let disk = GuardedDisk::default();
        let files = ["db", "1.wal", "next.tmp"]
            .map(|name| disk.open(&dir.join(name), OpenMode::Create, 0o600).unwrap());
        disk.guard(vec![
            Guarded::File(dir.join("db")),
            Guarded::Last { dir: dir.to_owned(), extension: "wal" },
        ]);
        (disk, files)
    }

    #[test]
    fn own_changes_are_no_loss_and_the_guard_follows_them() {
        let scratch = tempfile::tempdir().unwrap();
        let path = |name| scratch.path().join(name);
        let (disk, _files) = guarded(scratch.path());
        fs::write(path("received"), "").unwrap();
        let rename = || {
            OsDisk.rename(&path("received"), &path("db"))?;
            assert_eq!((disk.lost_files(), disk.first_loss()), (None, None));
            Ok(())
        };
        disk.change(&path("received"), Some(&path("db")), rename).unwrap();
        disk.rename(&path("next.tmp"), &path("2.wal")).unwrap();
        disk.remove_file(&path("1.wal")).unwrap();
        assert_eq!(disk.lost_files(), Some(Vec::new()));
        fs::remove_file(path("2.wal")).unwrap();
        assert_eq!(disk.first_loss(), Some(&*path("2.wal")));
    }

    #[test]
    fn a_loss_tells_what_has_become_of_the_file() {
        for (from, to, is_replaced, is_linked) in
            [("db", "moved", false, true), ("db", ".nfs0001", false, false), ("next.tmp", "db", true, false)]
        {
            let scratch = tempfile::tempdir().unwrap();
            let path = |name| scratch.path().join(name);
            let (disk, _files) = guarded(scratch.path());
            fs::rename(path(from), path(to)).unwrap();
            assert_eq!(disk.lost_files(), Some(vec![LostFile { path: path("db"), is_replaced, is_linked }]));
        }
    }

    #[test]
    fn a_failing_check_proves_nothing() {
        let scratch = tempfile::tempdir().unwrap();
        let (disk, _files) = guarded(scratch.path());
        fs::remove_file(scratch.path().join("db")).unwrap();
        std::os::unix::fs::symlink("db", scratch.path().join("db")).unwrap();
        assert_eq!((disk.lost_files(), disk.first_loss()), (None, None));
    }

    #[test]
    fn no_path_changes_after_a_loss_that_nobody_has_checked_for() {
        let scratch = tempfile::tempdir().unwrap();
        let path = |name| scratch.path().join(name);
        let (disk, files) = guarded(scratch.path());
        fs::remove_file(path("db")).unwrap();
        disk.open(&path("db"), OpenMode::Create, 0o600).unwrap_err();
        disk.create_dir_all(&path("new"), 0o700).unwrap_err();
        disk.rename(&path("next.tmp"), &path("2.wal")).unwrap_err();
        disk.remove_file(&path("1.wal")).unwrap_err();
        disk.remove_dir_all(scratch.path()).unwrap_err();
        assert_eq!(disk.read_dir(scratch.path()).unwrap(), ["1.wal", "next.tmp"]);
        files[0].write_all_at(b"still open", 0).unwrap();
    }
}
