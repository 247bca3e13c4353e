//! Repair of a torn last write: copies the segment, then truncates it after its last good record.
//!
//! Only what the decoder calls torn gets here: bytes that were never synced, so nothing in them was ever
//! acknowledged. The copy `NAME.broken` is for people; no program reads it.

use std::path::{Path, PathBuf};

use disk::{Disk, File};

use crate::segment::{BROKEN_SUFFIX, SegmentName};
use crate::{Error, Result, wal};

/// What was cut off a log, and why.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Repair {
    /// The segment.
    pub path: PathBuf,
    /// Where its last good record ends.
    pub offset: u64,
    /// What is wrong with the bytes there.
    pub what: String,
    /// Copy of the segment as it was before the repair; `None` if the disk had no room for it.
    pub copy: Option<PathBuf>,
}

/// The name for the copy of a segment.
fn aside(path: &Path) -> PathBuf {
    let mut aside = path.as_os_str().to_owned();
    aside.push(BROKEN_SUFFIX);
    PathBuf::from(aside)
}

/// The copies of repaired segments, oldest first.
///
/// # Errors
/// The directory cannot be listed.
pub fn copies(disk: &dyn Disk, dir: &Path) -> Result<Vec<PathBuf>> {
    let names = disk.read_dir(dir)?;
    let segments = names.iter().filter(|name| {
        name.strip_suffix(BROKEN_SUFFIX).is_some_and(|name| SegmentName::parse(name).is_some())
    });
    Ok(segments.map(|name| dir.join(name)).collect())
}

/// Truncates a segment at `offset`, where its last good record ends. Returns the name of the copy, if there
/// was room for one.
pub(crate) fn cut_torn_tail(
    disk: &dyn Disk,
    path: &Path,
    file: &dyn File,
    offset: u64,
) -> Result<Option<PathBuf>> {
    let len = file.len()?;
    assert!(offset <= len, "records end inside the file");
    let mut copy = Some(aside(path));
    match wal::copy(disk, file, len, &aside(path)) {
        Ok(()) => disk.sync_dir(path.parent().unwrap_or(Path::new("")))?,
        // The start must not depend on a copy that nothing needs: a full disk would keep a member down for good.
        Err(Error::Disk(error)) if error.is_no_space() => {
            // There may have been no room for its name either.
            if disk.metadata(&aside(path))?.is_some() {
                disk.remove_file(&aside(path))?;
            }
            copy = None;
        }
        Err(error) => return Err(error),
    }
    file.set_len(offset)?;
    file.sync_data()?;
    Ok(copy)
}
