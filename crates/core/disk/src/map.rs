//! Mapped files and the system calls that the standard library lacks: nearly all `unsafe` of the repository.
//!
//! # Why it is sound
//!
//! 1. A mapping is made once, with its whole reserve of addresses, and unmapped only when its owner is dropped;
//!    a slice borrows the owner, so no slice outlives the addresses. Growth of the file needs no new mapping.
//! 2. The mapping is `PROT_READ`: nothing is written through it.
//! 3. Slices are handed out only inside the reserve (asserted). Touching an unreadable block, or bytes beyond the
//!    end of the *file*, raises SIGBUS (see `sigbus.rs`) but exposes no foreign memory.
//! 4. Bytes of a live slice must not change. The kernel cannot enforce that; the caller promises it (the engine
//!    pins pages and never writes a pinned one).
//! 5. Every other call here passes a file descriptor that the borrowed `std::fs::File` keeps open, and pointers
//!    to locals that outlive the call.
#![allow(unsafe_code, reason = "the one file that talks to the kernel by pointer")]

use std::ffi::CString;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::{AsRawFd, FromRawFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::ptr::NonNull;

use crate::{Advice, BLOCK_BYTES, Mapping, Unreadable, sigbus};

/// One `MADV_WILLNEED` reads at most the larger of the device's `read_ahead_kb` and `max_sectors_kb`, and silently
/// ignores the rest of its range (`force_page_cache_ra` in Linux). This is the default of `read_ahead_kb`.
const WILL_NEED_BYTES: u64 = 128 << 10;

/// A read-only shared mapping of one file.
#[derive(Debug)]
pub struct FileMapping {
    address: NonNull<u8>,
    reserve: usize,
}

// SAFETY: the addresses are read-only and belong to this value alone until drop; see the list above.
unsafe impl Send for FileMapping {}
// SAFETY: as above: shared reading needs no synchronisation.
unsafe impl Sync for FileMapping {}

impl FileMapping {
    /// Maps `file` with room for `reserve` bytes (rounded up to whole pages, at least one). The file may be
    /// shorter, and may be closed afterwards.
    pub fn new(file: &File, reserve: u64) -> io::Result<FileMapping> {
        sigbus::install_handler();
        let page = page_size();
        let reserve = usize::try_from(reserve.max(1))
            .ok()
            .and_then(|bytes| bytes.checked_next_multiple_of(page))
            .ok_or_else(|| io::Error::from(io::ErrorKind::InvalidInput))?;
        // SAFETY: a fresh mapping at an address of the kernel's choice touches no memory of ours.
        let address = unsafe {
            libc::mmap(
                std::ptr::null_mut(),
                reserve,
                libc::PROT_READ,
                libc::MAP_SHARED | libc::MAP_NORESERVE,
                file.as_raw_fd(),
                0,
            )
        };
        if address == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        let address = NonNull::new(address.cast::<u8>()).expect("the kernel does not map address zero");
        Ok(FileMapping { address, reserve })
    }

    fn check(&self, offset: u64, len: usize) -> usize {
        let start = usize::try_from(offset).unwrap_or(usize::MAX);
        let end = start.checked_add(len);
        assert!(
            end.is_some_and(|end| end <= self.reserve),
            "mapping: range {offset}+{len} lies outside the {} reserved bytes",
            self.reserve
        );
        start
    }
}

impl Mapping for FileMapping {
    fn bytes(&self, offset: u64, len: usize) -> Result<&[u8], Unreadable> {
        let start = self.check(offset, len);
        let mut at = offset;
        while at < offset + len as u64 {
            // SAFETY: inside the reserve (checked), and `new` has installed the handler.
            if !unsafe { sigbus::is_readable(self.address.as_ptr().add(at as usize)) } {
                return Err(Unreadable { offset: at });
            }
            at = (at / BLOCK_BYTES + 1) * BLOCK_BYTES;
        }
        // SAFETY: inside the reserve (checked), which stays mapped as long as `self`; bytes stay unchanged by the
        // caller's promise.
        Ok(unsafe { std::slice::from_raw_parts(self.address.as_ptr().add(start), len) })
    }

    fn advise(&self, offset: u64, len: u64, advice: Advice) {
        let reserve = self.reserve as u64;
        let start = offset.min(reserve) / page_size() as u64 * page_size() as u64;
        let end = offset.saturating_add(len).min(reserve);
        if start >= end {
            return;
        }
        let step = if matches!(advice, Advice::WillNeed) { WILL_NEED_BYTES } else { end - start };
        let advice = match advice {
            Advice::Random => libc::MADV_RANDOM,
            Advice::Sequential => libc::MADV_SEQUENTIAL,
            Advice::Normal => libc::MADV_NORMAL,
            Advice::WillNeed => libc::MADV_WILLNEED,
        };
        for at in (start..end).step_by(step as usize) {
            let len = step.min(end - at) as usize;
            // SAFETY: the range is ours and page-aligned at its start; no advice changes its contents. A failure
            // only costs speed, so the result is ignored.
            let _ = unsafe { libc::madvise(self.address.as_ptr().add(at as usize).cast(), len, advice) };
        }
    }

    fn is_cached(&self, offset: u64, len: usize) -> bool {
        let (page, mut states) = (page_size(), [0_u8; 64]);
        let first = usize::try_from(offset).unwrap_or(usize::MAX);
        let end = first.saturating_add(len).min(self.reserve);
        (first / page * page..end).step_by(page * states.len()).all(|start| {
            let len = (end - start).min(page * states.len());
            // SAFETY: the range is ours and page-aligned at its start, and `states` has a byte for each of its pages.
            let failed =
                unsafe { libc::mincore(self.address.as_ptr().add(start).cast(), len, states.as_mut_ptr()) };
            failed != 0 || states[..len.div_ceil(page)].iter().all(|state| state & 1 == 1)
        })
    }

    #[inline]
    fn prefetch(&self, offset: u64, len: usize) {
        const LINE: usize = 64;
        let start = usize::try_from(offset).unwrap_or(usize::MAX);
        if start.checked_add(len).is_none_or(|end| end > self.reserve) {
            return;
        }
        for at in (start..start + len).step_by(LINE) {
            prefetch_line(self.address.as_ptr().wrapping_add(at));
        }
    }
}

/// Prefetches the cache line at `address`. This is not an access, so any address is allowed.
#[inline]
fn prefetch_line(address: *const u8) {
    // SAFETY: a prefetch reads and writes nothing that the program can see, and never faults.
    #[cfg(target_arch = "x86_64")]
    unsafe {
        use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        _mm_prefetch::<_MM_HINT_T0>(address.cast());
    }
    // SAFETY: as above.
    #[cfg(target_arch = "aarch64")]
    unsafe {
        std::arch::asm!("prfm pldl1keep, [{}]", in(reg) address, options(nostack, preserves_flags, readonly));
    }
    #[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
    let _ = address;
}

impl Drop for FileMapping {
    fn drop(&mut self) {
        // SAFETY: exactly the range that mmap returned; no slice of it can be alive.
        let failed = unsafe { libc::munmap(self.address.as_ptr().cast(), self.reserve) };
        debug_assert_eq!(failed, 0, "munmap of our own mapping");
    }
}

/// The kernel's page size in bytes.
pub(crate) fn page_size() -> usize {
    // SAFETY: no pointers.
    let size = unsafe { libc::sysconf(libc::_SC_PAGESIZE) };
    usize::try_from(size).expect("the system has a page size")
}

fn offset_of(value: u64) -> io::Result<libc::off64_t> {
    libc::off64_t::try_from(value).map_err(|_| io::Error::from(io::ErrorKind::FileTooLarge))
}

/// Repeats a system call that a signal interrupted.
fn retry(mut call: impl FnMut() -> libc::c_int) -> io::Result<()> {
    loop {
        if call() == 0 {
            return Ok(());
        }
        let error = io::Error::last_os_error();
        if error.kind() != io::ErrorKind::Interrupted {
            return Err(error);
        }
    }
}

/// `fallocate(2)` without flags: blocks are reserved, the length grows.
pub(crate) fn fallocate(file: &File, offset: u64, len: u64) -> io::Result<()> {
    let (offset, len) = (offset_of(offset)?, offset_of(len)?);
    // SAFETY: no pointers.
    retry(|| unsafe { libc::fallocate64(file.as_raw_fd(), 0, offset, len) })
}

/// `sync_file_range(2)`: starts the write and waits for it.
pub(crate) fn write_back(file: &File, offset: u64, len: u64) -> io::Result<()> {
    let (offset, len) = (offset_of(offset)?, offset_of(len)?);
    let flags =
        libc::SYNC_FILE_RANGE_WAIT_BEFORE | libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER;
    // SAFETY: no pointers.
    retry(|| unsafe { libc::sync_file_range(file.as_raw_fd(), offset, len, flags) })
}

/// Drops the bytes of a file that are in memory and count as written. Those that somebody has mapped may stay.
pub(crate) fn forget(file: &File) {
    // SAFETY: no pointers. This is only advice, so the result is ignored.
    let _ = unsafe { libc::posix_fadvise(file.as_raw_fd(), 0, 0, libc::POSIX_FADV_DONTNEED) };
}

/// `flock(2)`, without waiting.
pub(crate) fn flock(file: &File, is_shared: bool) -> io::Result<()> {
    let kind = if is_shared { libc::LOCK_SH } else { libc::LOCK_EX };
    // SAFETY: no pointers.
    retry(|| unsafe { libc::flock(file.as_raw_fd(), kind | libc::LOCK_NB) })
}

/// `fcntl(F_OFD_SETLK)`: exclusive lock of the whole file, without waiting.
pub(crate) fn lock_open_file_description(file: &File) -> io::Result<()> {
    // SAFETY: `flock` consists of plain integers, for which zero is a valid value.
    let mut lock: libc::flock64 = unsafe { std::mem::zeroed() };
    lock.l_type = libc::F_WRLCK as libc::c_short;
    lock.l_whence = libc::SEEK_SET as libc::c_short;
    // SAFETY: `lock` outlives the call.
    retry(|| unsafe { libc::fcntl(file.as_raw_fd(), libc::F_OFD_SETLK, &raw mut lock) })
}

/// The block counts of a file system.
pub(crate) struct BlockCounts {
    /// Bytes per block.
    pub(crate) size: u64,
    pub(crate) total: u64,
    pub(crate) free: u64,
    /// Free blocks that an unprivileged process may allocate.
    pub(crate) available: u64,
    pub(crate) is_btrfs: bool,
}

/// `statfs(2)` of the file system that holds `path`.
pub(crate) fn block_counts(path: &Path) -> io::Result<BlockCounts> {
    const BTRFS_SUPER_MAGIC: u32 = 0x9123_683e;
    let path = CString::new(path.as_os_str().as_bytes())?;
    // SAFETY: `statfs` consists of plain integers, for which zero is a valid value.
    let mut answer: libc::statfs64 = unsafe { std::mem::zeroed() };
    // SAFETY: both pointers outlive the call.
    retry(|| unsafe { libc::statfs64(path.as_ptr(), &raw mut answer) })?;
    Ok(BlockCounts {
        size: answer.f_frsize as u64,
        total: answer.f_blocks,
        free: answer.f_bfree,
        available: answer.f_bavail,
        is_btrfs: answer.f_type as u32 == BTRFS_SUPER_MAGIC,
    })
}

/// `geteuid(2)`.
pub(crate) fn effective_user() -> libc::uid_t {
    // SAFETY: no pointers, and the call cannot fail.
    unsafe { libc::geteuid() }
}

/// `struct fiemap` of linux/fiemap.h, without its array.
#[repr(C)]
#[derive(Default)]
struct FiemapHeader {
    start: u64,
    length: u64,
    flags: u32,
    mapped_extents: u32,
    extent_count: u32,
    reserved: u32,
}

/// `struct fiemap_extent`.
#[repr(C)]
#[derive(Clone, Copy, Default)]
struct FiemapExtent {
    logical: u64,
    physical: u64,
    length: u64,
    flags_and_reserved: [u64; 4],
}

/// `FS_IOC_FIEMAP`: the first extents of the file that overlap `range`, in order, or `None` if the file system has no
/// extent map. Unlike `SEEK_HOLE`, it distinguishes reserved blocks that were never written from holes.
pub(crate) fn extents(file: &File, range: Range<u64>) -> io::Result<Option<Vec<Range<u64>>>> {
    const FS_IOC_FIEMAP: libc::Ioctl = libc::_IOWR::<FiemapHeader>(b'f' as u32, 11);
    const EXTENTS: usize = 64;
    #[repr(C)]
    struct Fiemap {
        header: FiemapHeader,
        extents: [FiemapExtent; EXTENTS],
    }
    let header = FiemapHeader {
        start: range.start,
        length: range.end - range.start,
        extent_count: EXTENTS as u32,
        ..FiemapHeader::default()
    };
    let mut map = Fiemap { header, extents: [FiemapExtent::default(); EXTENTS] };
    // SAFETY: `map` outlives the call, and the kernel writes at most `extent_count` extents after the header.
    match retry(|| unsafe { libc::ioctl(file.as_raw_fd(), FS_IOC_FIEMAP, &raw mut map) }) {
        Err(error) if matches!(error.raw_os_error(), Some(libc::EOPNOTSUPP | libc::ENOTTY)) => {
            return Ok(None);
        }
        done => done?,
    }
    let mapped = map.extents.iter().take(map.header.mapped_extents as usize);
    Ok(Some(mapped.map(|extent| extent.logical..extent.logical.saturating_add(extent.length)).collect()))
}

/// A file that exists in memory only.
pub(crate) fn memory_file() -> io::Result<File> {
    // SAFETY: the name is a NUL-terminated constant.
    let descriptor = unsafe { libc::memfd_create(c"disk".as_ptr(), libc::MFD_CLOEXEC) };
    if descriptor < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: a fresh descriptor that nobody else owns.
    Ok(unsafe { File::from_raw_fd(descriptor) })
}
