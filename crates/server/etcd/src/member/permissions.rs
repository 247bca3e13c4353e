//! Finds files in `member/mainstay` that this process may not write, as after a start by another user.

use std::path::{Path, PathBuf};

use rustix::fs::{Access, AtFlags, CWD, accessat};
use rustix::io::Errno;

/// The directory has about ten entries.
const ENTRIES_MAX: usize = 100;

/// The first of `dir` and its entries that the process lacks permission for. This may wait for the disk.
pub(crate) fn find_denied(dir: &Path) -> Option<PathBuf> {
    let is_denied = |path: &PathBuf| {
        let search = if path.is_dir() { Access::EXEC_OK } else { Access::empty() };
        accessat(CWD, path, Access::READ_OK | Access::WRITE_OK | search, AtFlags::EACCESS)
            == Err(Errno::ACCESS)
    };
    // Files come and go, and other errors of the disk have their own reports.
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten().take(ENTRIES_MAX);
    [dir.to_owned()].into_iter().chain(entries.map(|entry| entry.path())).find(is_denied)
}
