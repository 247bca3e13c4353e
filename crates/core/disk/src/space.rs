//! Free space and block reservation, where file systems differ from each other.
//!
//! - XFS checks `fallocate` against the free space for the whole range, including blocks that the file already has.
//! - `statfs` reports no blocks at all for a file system without a size limit: ramfs, tmpfs with `size=0`, and FUSE
//!   file systems that do not implement the call.
//! - `f_bavail` leaves out the blocks that ext4 reserves for root, or for the user named by `resuid`.

use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::sync::LazyLock;

use crate::map;

/// ext4 keeps 2% of its blocks, at most this many, for its own metadata. They count as free, but not even root can
/// allocate them (`reserved_clusters` in the kernel's Documentation/admin-guide/ext4.rst).
const EXT4_INTERNAL_BLOCKS_MAX: u64 = 4096;

/// Reserves only those blocks of the range that the file does not have yet. On failure the file may have grown.
pub(crate) fn allocate_missing(file: &File, range: Range<u64>) -> io::Result<()> {
    let metadata = file.metadata()?;
    let len = metadata.len();
    // The extension comes first because the caller can undo it, whereas a filled hole stays filled.
    allocate(file, range.start.max(len)..range.end)?;
    let (mut at, end) = (range.start, range.end.min(len));
    while at < end {
        let Some(extents) = map::extents(file, at..end)? else {
            // Without an extent map, as on NFS, only the block count shows whether the file has holes.
            return if metadata.blocks() * 512 >= len { Ok(()) } else { allocate(file, at..end) };
        };
        let before = at;
        for extent in extents {
            allocate(file, at..extent.start.min(end))?;
            at = at.max(extent.end);
        }
        if at == before {
            return allocate(file, at..end);
        }
    }
    Ok(())
}

fn allocate(file: &File, range: Range<u64>) -> io::Result<()> {
    if range.is_empty() { Ok(()) } else { map::fallocate(file, range.start, range.end - range.start) }
}

/// Bytes that this process can still allocate in `dir`; `u64::MAX` if the file system reports no limit.
pub(crate) fn free_bytes(dir: &Path) -> io::Result<u64> {
    let blocks = map::block_counts(dir)?;
    if blocks.total == 0 {
        return Ok(u64::MAX);
    }
    let with_reserve = blocks.free.saturating_sub((blocks.total / 50).min(EXT4_INTERNAL_BLOCKS_MAX));
    // On btrfs the difference between the two counts is metadata and redundancy, not a reserve.
    let uses_reserve = !blocks.is_btrfs
        && with_reserve > blocks.available
        && if blocks.available == 0 { can_allocate(dir, blocks.size) } else { *IS_ROOT };
    Ok(if uses_reserve { with_reserve } else { blocks.available }.saturating_mul(blocks.size))
}

/// Tries to allocate `bytes` in an unnamed file. Once only reserved blocks are left, this shows whether the process
/// may use them, whichever user, group or capability they are reserved for.
fn can_allocate(dir: &Path, bytes: u64) -> bool {
    let probe = File::options().write(true).mode(0o600).custom_flags(libc::O_TMPFILE).open(dir);
    match probe.and_then(|probe| map::fallocate(&probe, 0, bytes)) {
        Ok(()) => true,
        Err(error) if crate::is_no_space(&error) => false,
        // The file system does not support the probe.
        Err(_) => *IS_ROOT,
    }
}

/// Whether the process runs as the host's root. Root in a user namespace is an ordinary user to the file system.
static IS_ROOT: LazyLock<bool> = LazyLock::new(|| {
    let maps_root_to_root = |map: String| map.split_whitespace().take(2).eq(["0", "0"]);
    // The file does not exist if the kernel has no user namespaces.
    map::effective_user() == 0 && fs::read_to_string("/proc/self/uid_map").map_or(true, maps_root_to_root)
});

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use super::*;

    #[test]
    fn holes_are_filled_and_contents_are_kept() {
        const STRIDE: u64 = 64 << 10;
        // More extents than one `FS_IOC_FIEMAP` call returns.
        const PIECES: u64 = 150;
        let file = tempfile::tempfile().unwrap();
        for piece in 1..PIECES {
            file.write_all_at(&piece.to_le_bytes(), piece * STRIDE).unwrap();
        }
        file.set_len(PIECES * STRIDE).unwrap();
        let end = (PIECES + 2) * STRIDE;
        allocate_missing(&file, 0..end).unwrap();
        let metadata = file.metadata().unwrap();
        assert_eq!(metadata.len(), end);
        assert!(metadata.blocks() * 512 >= end, "{} blocks", metadata.blocks());
        for piece in 0..PIECES {
            let mut bytes = [0; 8];
            file.read_exact_at(&mut bytes, piece * STRIDE).unwrap();
            assert_eq!(u64::from_le_bytes(bytes), piece);
        }
    }
}
