//! How much memory this process may use, and returning what it no longer needs.

use std::ffi::{c_int, c_long};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

/// Where control groups are mounted.
const GROUPS: &str = "/sys/fs/cgroup";

/// Bytes of memory that this process may use: what the machine has, or its container is allowed.
pub fn limit() -> u64 {
    let own = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let groups = limits_of(&own, Path::new(GROUPS));
    let allowed = groups.filter_map(|file| std::fs::read_to_string(file).ok()?.trim().parse().ok());
    allowed.chain(machine()).min().unwrap_or(u64::MAX)
}

/// Bytes of this process that the kernel cannot reclaim without swapping; `None` if it does not report them.
pub fn anonymous() -> Option<u64> {
    // A long read calls this after every megabyte, so the file stays open. It is also much shorter than `status`.
    static STATM: OnceLock<File> = OnceLock::new();
    let file =
        STATM.get().or_else(|| File::open("/proc/self/statm").ok().map(|file| STATM.get_or_init(|| file)))?;
    let mut text = [0; 160];
    let len = file.read_at(&mut text, 0).ok()?;
    let mut pages = str::from_utf8(&text[..len]).ok()?.split(' ').map(|field| field.parse::<u64>().ok());
    let (resident, shared) = (pages.nth(1)??, pages.next()??);
    Some(resident.saturating_sub(shared) * rustix::param::page_size() as u64)
}

fn machine() -> Option<u64> {
    size_in("/proc/meminfo", "MemTotal:")
}

fn size_in(file: &str, label: &str) -> Option<u64> {
    let text = std::fs::read_to_string(file).ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix(label))?;
    Some(line.trim().trim_end_matches("kB").trim().parse::<u64>().ok()? << 10)
}

/// The files that may hold a limit: those of the process's own groups and of all above them, in either
/// version of control groups. Within a container the path is often that of the host, and only the topmost
/// file is there.
fn limits_of(own: &str, groups: &Path) -> impl Iterator<Item = PathBuf> {
    let mut files = Vec::new();
    for line in own.lines() {
        let mut parts = line.splitn(3, ':').skip(1);
        let (Some(controllers), Some(path)) = (parts.next(), parts.next()) else { continue };
        let (root, names): (PathBuf, &[&str]) = match controllers {
            "" => (groups.to_path_buf(), &["memory.max", "memory.high"]),
            list if list.split(',').any(|one| one == "memory") => {
                (groups.join("memory"), &["memory.limit_in_bytes"])
            }
            _ => continue,
        };
        let path = Path::new(path.trim_start_matches('/'));
        for name in names {
            files.extend(path.ancestors().map(|group| root.join(group).join(name)));
        }
    }
    files.into_iter()
}

/// Returns freed memory to the system: `all` of it, or only what has been free for a second. The allocator
/// does this by itself only when it is asked for memory, which may not happen for a long time after a start
/// or a burst.
#[allow(unsafe_code, reason = "a function of the allocator")]
pub fn give_back(all: bool) {
    unsafe extern "C" {
        fn mi_collect(force: bool);
    }
    // SAFETY: no pointers; any thread may call it at any time.
    unsafe { mi_collect(all) }
}

/// Makes the allocator return freed memory at once, which is slower, or again after its usual delay.
#[allow(unsafe_code, reason = "functions of the allocator")]
pub fn set_eager_purging(is_eager: bool) {
    /// `mi_option_purge_delay` in mimalloc.h.
    const PURGE_DELAY: c_int = 15;
    /// The delay to restore, while purging is eager.
    static USUAL_MS: parking_lot::Mutex<Option<c_long>> = parking_lot::Mutex::new(None);
    unsafe extern "C" {
        fn mi_option_get(option: c_int) -> c_long;
        fn mi_option_set(option: c_int, value: c_long);
    }
    let mut usual_ms = USUAL_MS.lock();
    if is_eager == usual_ms.is_some() {
        return;
    }
    // Without a delay, the allocator no longer looks at what it has scheduled.
    give_back(true);
    // SAFETY: no pointers. The option is one word, and a thread that still sees the old value only purges at another time.
    unsafe {
        let restored = std::mem::replace(&mut *usual_ms, is_eager.then(|| mi_option_get(PURGE_DELAY)));
        mi_option_set(PURGE_DELAY, restored.unwrap_or(0));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn anonymous_memory_follows_allocations_as_the_kernel_reports_them() {
        assert!(anonymous().is_some());
        let _held = std::hint::black_box(vec![1_u8; 128 << 20]);
        let (ours, reported) = (anonymous().unwrap(), size_in("/proc/self/status", "RssAnon:").unwrap());
        assert!(ours >= 120 << 20 && ours.abs_diff(reported) < 64 << 20, "{ours} {reported}");
    }

    #[test]
    fn every_group_above_the_process_may_limit_it() {
        let files = |own: &str| -> Vec<String> {
            limits_of(own, Path::new("/g")).map(|file| file.display().to_string()).collect()
        };
        assert_eq!(
            files("0::/a\n"),
            ["/g/a/memory.max", "/g/memory.max", "/g/a/memory.high", "/g/memory.high"]
        );
        assert_eq!(
            files("4:cpu,memory:/docker/1\n3:cpuset:/\n"),
            [
                "/g/memory/docker/1/memory.limit_in_bytes",
                "/g/memory/docker/memory.limit_in_bytes",
                "/g/memory/memory.limit_in_bytes"
            ]
        );
    }

    #[test]
    fn a_machine_has_memory() {
        assert!((1 << 20..u64::MAX).contains(&limit()));
    }
}
