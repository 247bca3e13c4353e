//! Gives a newly written directory tree its owner.
//!
//! Recovery tools often run as root, while the member runs as a service user that must be able to read the result.

use std::os::unix::fs::{MetadataExt, lchown};
use std::path::Path;
use std::{fs, io};

/// The user and group that own a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Owner {
    /// Numeric user id.
    pub uid: u32,
    /// Numeric group id.
    pub gid: u32,
}

impl Owner {
    /// Returns the owner of `path`, following symbolic links.
    ///
    /// # Errors
    /// The path does not exist or cannot be accessed.
    pub fn of(path: &Path) -> io::Result<Owner> {
        fs::metadata(path).map(|metadata| Owner::from(&metadata))
    }
}

impl From<&fs::Metadata> for Owner {
    fn from(metadata: &fs::Metadata) -> Owner {
        Owner { uid: metadata.uid(), gid: metadata.gid() }
    }
}

/// Makes `owner` the owner of `path` and of everything below it. Symbolic links are not followed. Entries that
/// already have this owner are left alone, so the call needs no privileges when there is nothing to change.
///
/// # Errors
/// A directory cannot be read, or the process may not change the owner.
pub fn set_owner_recursively(path: &Path, owner: Owner) -> io::Result<()> {
    let metadata = fs::symlink_metadata(path)?;
    // Children first: the new owner must not be able to replace entries of a directory that is still being walked.
    if metadata.is_dir() {
        for entry in fs::read_dir(path)? {
            set_owner_recursively(&entry?.path(), owner)?;
        }
    }
    if Owner::from(&metadata) == owner {
        return Ok(());
    }
    lchown(path, Some(owner.uid), Some(owner.gid))
}
