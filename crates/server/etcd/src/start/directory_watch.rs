//! Notices that somebody else changes the files of a waiting member: by a mount, a restore or a copy.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};
use std::{fs, io};

use autopilot::Record;
use etcdserver::Config;

/// Files that have not changed for this long are no longer being copied.
const QUIET_TIME: Duration = Duration::from_secs(5);

/// What identifies the contents of a file. A restored one often has the same name and length as the old one.
#[derive(Debug, PartialEq, Eq)]
struct Version {
    device: u64,
    inode: u64,
    len: u64,
    modified: SystemTime,
}

/// The WAL, the database, the snapshots and the rejoin record at one moment.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Files(BTreeMap<PathBuf, Version>);

impl Files {
    pub(super) fn list(core: &Config) -> disk::Result<Files> {
        let mut paths = vec![Record::path(core)];
        // A separate WAL directory may hold unrelated files.
        for (dir, part) in [(core.snap_dir(), ""), (core.wal_path(), ".wal")] {
            let entries = fs::read_dir(&dir).and_then(Iterator::collect::<io::Result<Vec<_>>>);
            let entries = if_present(entries).map_err(|error| disk::Error::new("list", &dir, error))?;
            let is_data = |name: &OsStr| name.to_string_lossy().contains(part);
            paths.extend(
                entries.iter().flatten().filter(|it| is_data(&it.file_name())).map(fs::DirEntry::path),
            );
        }
        let mut files = Files::default();
        for path in paths {
            let version = fs::metadata(&path).and_then(|it| {
                Ok(Version { device: it.dev(), inode: it.ino(), len: it.len(), modified: it.modified()? })
            });
            let version = if_present(version).map_err(|error| disk::Error::new("stat", &path, error))?;
            files.0.extend(version.map(|version| (path, version)));
        }
        Ok(files)
    }

    /// Waits until the files have stopped changing.
    pub(super) async fn settled(core: &Config) -> disk::Result<Files> {
        let mut last = Files::list(core)?;
        loop {
            tokio::time::sleep(QUIET_TIME).await;
            let files = Files::list(core)?;
            if files == last {
                return Ok(files);
            }
            last = files;
        }
    }

    /// Whether there is anything that a rejoin would move aside.
    pub(super) fn has_data(&self, core: &Config) -> bool {
        self.0.keys().any(|path| *path != Record::path(core))
    }

    pub(super) fn has_database(&self, core: &Config) -> bool {
        self.0.contains_key(&core.db_path())
    }
}

fn if_present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
            Ok(None)
        }
        result => result.map(Some),
    }
}
