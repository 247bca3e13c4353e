//! How much memory this process may use, and returning what it no longer needs.

use std::ffi::{c_int, c_long, c_ulong};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

/// Where control groups are mounted.
const GROUPS: &str = "/sys/fs/cgroup";

/// A group can get a memory controller later, so its files are looked up again after this many reads.
const READS_PER_LOOKUP: u32 = 30;

/// Bytes of memory that this process may use: what the machine has, or its container is allowed.
pub fn limit() -> u64 {
    LimitFiles::default().read().unwrap_or(u64::MAX)
}

/// The files behind [`limit`], which stay open for repeated reads.
#[derive(Debug, Default)]
pub struct LimitFiles {
    membership: Option<File>,
    machine: Option<File>,
    groups: Vec<GroupLimit>,
    /// The text of `membership` for which `groups` were opened.
    own: String,
    reads_left: u32,
}

/// One file that may hold the limit of a control group.
#[derive(Debug)]
struct GroupLimit {
    file: File,
    /// The group's `memory.stat`.
    statistics: PathBuf,
    /// The limit when it was last read.
    bytes: Option<u64>,
}

impl GroupLimit {
    fn open(path: &Path) -> Option<GroupLimit> {
        Some(GroupLimit {
            file: File::open(path).ok()?,
            statistics: path.with_file_name("memory.stat"),
            bytes: None,
        })
    }

    fn read(&mut self) -> Option<u64> {
        self.bytes = text_of(&self.file).and_then(|text| text.trim().parse().ok());
        self.bytes
    }
}

impl LimitFiles {
    /// The current limit; `None` if no file can be read.
    pub fn read(&mut self) -> Option<u64> {
        let read = |file: &mut Option<File>, path| {
            *file = file.take().or_else(|| File::open(path).ok());
            file.as_ref().and_then(text_of).unwrap_or_default()
        };
        let own = read(&mut self.membership, "/proc/self/cgroup");
        let machine = size_in(&read(&mut self.machine, "/proc/meminfo"), "MemTotal:");
        self.of_groups(own, Path::new(GROUPS)).into_iter().chain(machine).min()
    }

    /// The socket buffers that are charged against the limit that was last read; `None` unless it is that of a cgroup v2.
    pub fn socket_bytes(&self, limit: u64) -> Option<u64> {
        let group = self.groups.iter().find(|group| group.bytes == Some(limit))?;
        let text = text_of(&File::open(&group.statistics).ok()?)?;
        text.lines().find_map(|line| line.strip_prefix("sock ")?.parse().ok())
    }

    fn of_groups(&mut self, own: String, root: &Path) -> Option<u64> {
        if own != self.own || self.reads_left == 0 || self.groups.is_empty() {
            let files: Vec<_> = limits_of(&own, root).filter_map(|path| GroupLimit::open(&path)).collect();
            // A lack of file descriptors must not lift the limit.
            if own != self.own || files.len() >= self.groups.len() {
                self.groups = files;
            }
            (self.own, self.reads_left) = (own, READS_PER_LOOKUP);
        }
        self.reads_left -= 1;
        self.groups.iter_mut().filter_map(GroupLimit::read).min()
    }
}

fn text_of(file: &File) -> Option<String> {
    let mut text = [0; 16 << 10];
    let len = file.read_at(&mut text, 0).ok()?;
    Some(String::from_utf8_lossy(&text[..len]).into_owned())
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

/// Bytes of files that the kernel can cache for a process with this [`limit`], including those that it caches already.
pub fn available_for_files(limit: u64) -> u64 {
    let machine =
        File::open("/proc/meminfo").ok().and_then(|file| size_in(&text_of(&file)?, "MemAvailable:"));
    limit.saturating_sub(anonymous().unwrap_or(0)).min(machine.unwrap_or(u64::MAX))
}

fn size_in(text: &str, label: &str) -> Option<u64> {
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

/// Exempts the process from transparent huge pages, with which every thread's heap and stack would take megabytes. An operator
/// who sets the allocator's own variable decides instead.
#[allow(unsafe_code, reason = "a system call")]
pub fn disable_huge_pages() {
    const PR_SET_THP_DISABLE: c_int = 41;
    unsafe extern "C" {
        fn prctl(option: c_int, ...) -> c_int;
    }
    if std::env::var_os("MIMALLOC_ALLOW_THP").is_none() {
        let [on, unused]: [c_ulong; 2] = [1, 0];
        // SAFETY: no pointers. If a sandbox rejects the call, the process only needs more memory.
        unsafe { prctl(PR_SET_THP_DISABLE, on, unused, unused, unused) };
    }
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

/// Sets how many milliseconds the allocator keeps freed memory, and returns the previous value.
#[allow(unsafe_code, reason = "functions of the allocator")]
pub fn replace_purge_delay(ms: c_long) -> c_long {
    /// `mi_option_purge_delay`, which the bindings do not export. A test of the server checks it against the option's name.
    const PURGE_DELAY: c_int = 15;
    unsafe extern "C" {
        fn mi_option_get(option: c_int) -> c_long;
        fn mi_option_set(option: c_int, value: c_long);
    }
    // Without a delay, the allocator no longer looks at what it has scheduled.
    give_back(true);
    // SAFETY: no pointers. The option is one word, and a thread that still sees the old value only purges at another time.
    unsafe {
        let previous = mi_option_get(PURGE_DELAY);
        mi_option_set(PURGE_DELAY, ms);
        previous
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn anonymous_memory_follows_allocations_as_the_kernel_reports_them() {
        assert!(anonymous().is_some());
        let _held = std::hint::black_box(vec![1_u8; 128 << 20]);
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        let (ours, reported) = (anonymous().unwrap(), size_in(&status, "RssAnon:").unwrap());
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
    fn open_files_follow_a_new_value_a_new_group_and_a_new_controller() {
        let (root, mut files) = (tempfile::tempdir().unwrap(), LimitFiles::default());
        let write = |name, text| std::fs::write(root.path().join(name), text).unwrap();
        let mut read = |own: &str| files.of_groups(own.into(), root.path());
        std::fs::create_dir(root.path().join("a")).unwrap();
        write("a/memory.max", "5\n");
        for (text, limit) in [("max\n", None), ("9\n", Some(9))] {
            write("memory.max", text);
            assert_eq!(read("0::/"), limit);
        }
        assert_eq!(read("0::/a"), Some(5));
        write("a/memory.high", "3\n");
        assert_eq!(read("0::/a"), Some(5));
        assert!((0..READS_PER_LOOKUP).any(|_| read("0::/a") == Some(3)));
    }

    #[test]
    fn socket_buffers_are_those_of_the_group_that_sets_the_limit() {
        let (root, mut files) = (tempfile::tempdir().unwrap(), LimitFiles::default());
        std::fs::create_dir(root.path().join("a")).unwrap();
        for (name, text) in [
            ("a/memory.max", "max"),
            ("a/memory.stat", "sock 1"),
            ("memory.max", "9"),
            ("memory.stat", "anon 5\nsock 2\n"),
        ] {
            std::fs::write(root.path().join(name), text).unwrap();
        }
        assert_eq!(files.of_groups("0::/a".into(), root.path()), Some(9));
        assert_eq!([9, 8].map(|limit| files.socket_bytes(limit)), [Some(2), None]);
    }

    #[test]
    fn a_machine_has_memory() {
        assert!((1 << 20..u64::MAX).contains(&limit()));
    }
}
