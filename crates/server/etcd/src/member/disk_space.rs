//! Finds the causes of a full disk that `df` does not explain.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Why a file system has no space, beyond its visible files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Shortage {
    pub(crate) lacks_inodes: bool,
    /// The size of the deleted files that this process holds open, such as its log.
    pub(crate) deleted_open_bytes: u64,
}

impl Shortage {
    /// Examines the file system of `dir`. This may wait for the disk.
    pub(crate) fn of(dir: &Path) -> std::io::Result<Shortage> {
        let (stats, device) = (rustix::fs::statvfs(dir)?, std::fs::metadata(dir)?.dev());
        // A descriptor may be closed while the list is read, and several may lead to one file.
        let open =
            std::fs::read_dir("/proc/self/fd")?.filter_map(|it| std::fs::metadata(it.ok()?.path()).ok());
        let deleted = open.filter(|file| file.is_file() && file.nlink() == 0 && file.dev() == device);
        let sizes: std::collections::BTreeMap<u64, u64> =
            deleted.map(|file| (file.ino(), file.len())).collect();
        // File systems that allocate inodes on demand report none.
        let lacks_inodes = stats.f_files > 0 && stats.f_favail == 0;
        Ok(Shortage { lacks_inodes, deleted_open_bytes: sizes.values().sum() })
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn a_deleted_file_counts_while_it_is_open() {
        const BYTES: u64 = 1 << 40;
        let dir = tempfile::tempdir().unwrap();
        // Other tests in this process hold much smaller deleted files.
        let terabytes = || Shortage::of(dir.path()).unwrap().deleted_open_bytes / BYTES;
        let mut file = std::fs::File::create(dir.path().join("log")).unwrap();
        file.write_all(b"line").and_then(|()| file.set_len(BYTES)).unwrap();
        let second = file.try_clone().unwrap();
        assert_eq!(terabytes(), 0);
        std::fs::remove_file(dir.path().join("log")).unwrap();
        assert_eq!(terabytes(), 1);
        drop((file, second));
        assert_eq!(terabytes(), 0);
    }
}
