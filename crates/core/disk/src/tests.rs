//! Tests that run on both disks, then tests of what only the disk in memory can do.

use std::io::ErrorKind;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;

use crate::mem::MemDisk;
use crate::os::OsDisk;
use crate::{Advice, Disk, File, LockKind, OpenMode, Unreadable};

fn on_both(test: impl Fn(&dyn Disk, &Path)) {
    let scratch = tempfile::tempdir().expect("scratch directory");
    test(&OsDisk::new(), scratch.path());
    let memory = MemDisk::new();
    memory.create_dir_all(Path::new("/scratch"), 0o700).expect("scratch directory");
    test(&memory, Path::new("/scratch"));
}

fn contents(file: &dyn File) -> Vec<u8> {
    let mut bytes = vec![0; file.len().unwrap() as usize];
    file.read_exact_at(&mut bytes, 0).unwrap();
    bytes
}

fn kind_of<T: std::fmt::Debug>(result: crate::Result<T>) -> ErrorKind {
    result.expect_err("this fails").kind()
}

#[test]
fn open_modes() {
    on_both(|disk, root| {
        let path = root.join("file");
        assert_eq!(kind_of(disk.open(&path, OpenMode::Read, 0)), ErrorKind::NotFound);
        assert_eq!(kind_of(disk.open(&path, OpenMode::ReadWrite, 0)), ErrorKind::NotFound);
        let file = disk.open(&path, OpenMode::CreateNew, 0o600).unwrap();
        file.write_all_at(b"abc", 0).unwrap();
        assert_eq!(file.path(), path);
        assert_eq!(kind_of(disk.open(&path, OpenMode::CreateNew, 0o600)), ErrorKind::AlreadyExists);
        assert_eq!(contents(&*disk.open(&path, OpenMode::Create, 0o600).unwrap()), b"abc");
        assert_eq!(contents(&*disk.open(&path, OpenMode::ReadWrite, 0o600).unwrap()), b"abc");
        let reader = disk.open(&path, OpenMode::Read, 0).unwrap();
        assert!(reader.write_all_at(b"x", 0).is_err());
        assert_eq!(contents(&*reader), b"abc");
        assert!(disk.open(&path, OpenMode::Truncate, 0o600).unwrap().is_empty().unwrap());
        let found = disk.metadata(&path).unwrap().unwrap();
        assert_eq!((found.len, found.is_dir, found.mode), (0, false, 0o600));
    });
}

#[test]
fn zeros_replace_exactly_their_range() {
    on_both(|disk, root| {
        let file = disk.open(&root.join("file"), OpenMode::Create, 0o600).unwrap();
        let mut expected = vec![7; 50_000];
        file.write_all_at(&expected, 0).unwrap();
        file.write_zeros_at(40_001, 3).unwrap();
        expected[3..40_004].fill(0);
        assert!(contents(&*file) == expected);
    });
}

#[test]
fn reads_and_writes() {
    on_both(|disk, root| {
        let file = disk.open(&root.join("file"), OpenMode::Create, 0o600).unwrap();
        file.write_all_at(b"hello", 1000).unwrap();
        assert_eq!(file.len().unwrap(), 1005);
        let mut buf = [7; 10];
        assert_eq!(file.read_at(&mut buf, 998).unwrap(), 7);
        assert_eq!(&buf[..7], b"\0\0hello");
        assert_eq!(file.read_at(&mut buf, 2000).unwrap(), 0);
        assert_eq!(kind_of(file.read_exact_at(&mut buf, 998)), ErrorKind::UnexpectedEof);
        file.set_len(1002).unwrap();
        file.set_len(1010).unwrap();
        file.read_exact_at(&mut buf, 1000).unwrap();
        assert_eq!(&buf, b"he\0\0\0\0\0\0\0\0");
        file.sync_data().unwrap();
        file.sync_all().unwrap();
        file.start_write_back(0, 1010).unwrap();
    });
}

#[test]
fn paths_are_created_listed_renamed_and_removed() {
    on_both(|disk, root| {
        let deep = root.join("a/b/c");
        disk.create_dir_all(&deep, 0o700).unwrap();
        disk.create_dir_all(&deep, 0o700).unwrap();
        let found = disk.metadata(&deep).unwrap().unwrap();
        assert!(found.is_dir);
        assert_eq!(found.mode, 0o700);
        for name in ["two", "one"] {
            disk.open(&deep.join(name), OpenMode::Create, 0o600).unwrap().write_all_at(b"x", 0).unwrap();
        }
        assert_eq!(disk.read_dir(&deep).unwrap(), ["one", "two"]);
        disk.rename(&deep.join("one"), &deep.join("two")).unwrap();
        assert_eq!(disk.read_dir(&deep).unwrap(), ["two"]);
        disk.rename(&root.join("a/b"), &root.join("moved")).unwrap();
        assert_eq!(disk.read_dir(&root.join("moved/c")).unwrap(), ["two"]);
        assert_eq!(disk.metadata(&root.join("a/b")).unwrap(), None);
        disk.sync_dir(root).unwrap();
        disk.remove_file(&root.join("moved/c/two")).unwrap();
        assert_eq!(kind_of(disk.remove_file(&root.join("moved/c/two"))), ErrorKind::NotFound);
        disk.remove_dir_all(&root.join("moved")).unwrap();
        assert_eq!(disk.read_dir(root).unwrap(), ["a"]);
        assert_eq!(kind_of(disk.read_dir(&root.join("moved"))), ErrorKind::NotFound);
        assert_eq!(kind_of(disk.sync_dir(&root.join("moved"))), ErrorKind::NotFound);
        assert_eq!(kind_of(disk.rename(&root.join("no"), &root.join("yes"))), ErrorKind::NotFound);
        let lost = disk.open(&root.join("no/file"), OpenMode::Create, 0o600);
        assert_eq!(kind_of(lost), ErrorKind::NotFound);
        assert!(disk.free_bytes(root).unwrap() > 0);
    });
}

#[test]
fn new_directories_are_durable() {
    on_both(|disk, root| {
        for _ in 0..2 {
            crate::create_dir_durable(disk, &root.join("a/b/c"), 0o700).unwrap();
            assert!(disk.metadata(&root.join("a/b/c")).unwrap().unwrap().is_dir);
        }
    });
    let disk = MemDisk::new();
    crate::create_dir_durable(&disk, Path::new("/a/b/c"), 0o700).unwrap();
    assert!(disk.snapshot_after_crash(0).metadata(Path::new("/a/b/c")).unwrap().is_some());
    // A directory that another process created just before it was killed.
    disk.create_dir_all(Path::new("/a/d"), 0o700).unwrap();
    crate::create_dir_durable(&disk, Path::new("/a/d"), 0o700).unwrap();
    assert!(disk.snapshot_after_crash(0).metadata(Path::new("/a/d")).unwrap().is_some());
}

#[test]
fn a_removed_file_lives_until_closed() {
    on_both(|disk, root| {
        let file = disk.open(&root.join("file"), OpenMode::Create, 0o600).unwrap();
        file.write_all_at(b"still here", 0).unwrap();
        disk.remove_file(&root.join("file")).unwrap();
        assert_eq!(contents(&*file), b"still here");
        let other = disk.open(&root.join("file"), OpenMode::Create, 0o600).unwrap();
        assert!(other.is_empty().unwrap());
    });
}

#[test]
fn allocating_reserves_blocks_and_keeps_contents() {
    on_both(|disk, root| {
        let file = disk.open(&root.join("file"), OpenMode::Create, 0o600).unwrap();
        file.write_all_at(b"keep", 0).unwrap();
        file.allocate(0, 100_000).unwrap();
        assert_eq!(file.len().unwrap(), 100_000);
        assert!(file.allocated_bytes().unwrap() >= 100_000);
        file.allocate(0, 10).unwrap();
        assert_eq!(file.len().unwrap(), 100_000);
        assert_eq!(&contents(&*file)[..6], b"keep\0\0");
        assert!(file.allocate(0, 1 << 61).is_err(), "no disk is that large");
        assert_eq!(file.len().unwrap(), 100_000);
    });
}

#[test]
fn locks_exclude_other_handles() {
    on_both(|disk, root| {
        for kind in [LockKind::Flock, LockKind::OpenFileDescription] {
            let path = root.join(format!("{kind:?}"));
            let first = disk.open(&path, OpenMode::Create, 0o600).unwrap();
            let second = disk.open(&path, OpenMode::ReadWrite, 0o600).unwrap();
            assert!(first.try_lock(kind).unwrap());
            assert!(first.try_lock(kind).unwrap(), "its own lock is no obstacle");
            assert!(!second.try_lock(kind).unwrap());
            drop(first);
            assert!(second.try_lock(kind).unwrap());
        }
    });
}

/// Regression: the lock of readers was exclusive. NFS refuses that for a file that is open for reading only, and
/// elsewhere readers waited for each other.
#[test]
fn readers_share_a_lock_that_excludes_writers() {
    on_both(|disk, root| {
        let path = root.join("file");
        let writer = disk.open(&path, OpenMode::Create, 0o600).unwrap();
        let readers = [0; 2].map(|_| disk.open(&path, OpenMode::Read, 0).unwrap());
        for reader in &readers {
            assert!(reader.try_lock(LockKind::SharedFlock).unwrap());
        }
        assert!(!writer.try_lock(LockKind::Flock).unwrap());
        drop(readers);
        assert!(writer.try_lock(LockKind::Flock).unwrap());
        let late = disk.open(&path, OpenMode::Read, 0).unwrap();
        assert!(!late.try_lock(LockKind::SharedFlock).unwrap());
    });
}

#[test]
fn a_mapping_follows_growth() {
    on_both(|disk, root| {
        let file = disk.open(&root.join("file"), OpenMode::Create, 0o600).unwrap();
        file.write_all_at(b"first", 0).unwrap();
        let mapping = file.map(1 << 40).unwrap();
        assert_eq!(mapping.bytes(0, 5).unwrap(), b"first");
        file.write_all_at(b"later", 1 << 20).unwrap();
        assert_eq!(mapping.bytes(1 << 20, 5).unwrap(), b"later");
        drop(file);
        for advice in [Advice::Random, Advice::Sequential, Advice::Normal, Advice::WillNeed] {
            mapping.advise(5, 1 << 20, advice);
        }
        mapping.advise(u64::MAX - 1, u64::MAX, Advice::Normal);
        assert_eq!(mapping.bytes((1 << 20) + 1, 4).unwrap(), b"ater");
        assert!(mapping.bytes(1 << 40, 0).unwrap().is_empty());
    });
}

/// The kernel read only the start of a long range, so a member with a cold cache read its database page by page.
#[test]
#[allow(clippy::disallowed_methods, reason = "the kernel reads in the background")]
fn read_ahead_covers_a_range_longer_than_the_limit_of_the_device() {
    const BYTES: usize = (48 << 20) + 5000;
    // The usual temporary directory may be a tmpfs, which has no read-ahead.
    let scratch = tempfile::tempdir_in(std::env::current_exe().unwrap().parent().unwrap()).unwrap();
    let path = scratch.path().join("file");
    std::fs::write(&path, vec![1; BYTES]).unwrap();
    let written = std::fs::File::open(&path).unwrap();
    written.sync_all().unwrap();
    crate::map::forget(&written);
    let mapping = OsDisk::new().open(&path, OpenMode::Read, 0).unwrap().map(1 << 30).unwrap();
    mapping.advise(0, 1 << 30, Advice::Random);
    let is_read = (0..3000).any(|_| {
        mapping.advise(0, BYTES as u64, Advice::WillNeed);
        std::thread::sleep(std::time::Duration::from_millis(10));
        mapping.is_cached(0, BYTES)
    });
    assert!(is_read);
}

#[test]
fn a_range_outside_the_reserve_panics() {
    on_both(|disk, root| {
        let file = disk.open(&root.join("file"), OpenMode::Create, 0o600).unwrap();
        let mapping = file.map(4096).unwrap();
        for (offset, len) in [(1 << 30, 1), (u64::MAX, 1), (0, usize::MAX)] {
            let outside = std::panic::AssertUnwindSafe(|| mapping.bytes(offset, len).is_ok());
            assert!(std::panic::catch_unwind(outside).is_err());
        }
    });
}

fn new_file(disk: &MemDisk, name: &str) -> Box<dyn File> {
    disk.open(Path::new(name), OpenMode::Create, 0o600).unwrap()
}

fn contents_of(disk: &MemDisk, name: &str) -> Vec<u8> {
    contents(&*disk.open(Path::new(name), OpenMode::Read, 0).unwrap())
}

#[test]
fn a_power_cut_keeps_what_was_synced() {
    let disk = MemDisk::new();
    let file = new_file(&disk, "file");
    file.write_all_at(&[1; 2048], 0).unwrap();
    file.sync_data().unwrap();
    disk.sync_dir(Path::new("/")).unwrap();
    file.write_all_at(&[2; 1024], 512).unwrap();
    file.write_all_at(&[3; 1024], 2048).unwrap();
    let mut seen = std::collections::BTreeSet::new();
    for seed in 0..200 {
        let after = contents_of(&disk.snapshot_after_crash(seed), "file");
        assert!(after.len() == 2048 || after.len() == 3072);
        assert_eq!(after[..512], [1; 512]);
        assert_eq!(after[1536..2048], [1; 512]);
        for sector in after.chunks(512) {
            assert!(sector.iter().all(|byte| byte == &sector[0]), "sectors are whole");
        }
        seen.insert(after.chunks(512).map(|sector| sector[0]).collect::<Vec<_>>());
        assert_eq!(after, contents_of(&disk.snapshot_after_crash(seed), "file"), "the seed fixes it");
    }
    // Each of two sectors is old or new. The file is short, or long with each of two more sectors written or
    // not.
    assert_eq!(seen.len(), 4 + 4 * 4);
    assert_eq!(contents_of(&disk.snapshot_after_crash(0), "file"), [1; 2048]);
    assert_eq!(contents_of(&disk.snapshot_after_crash(1), "file"), contents(&*file));
    assert_eq!(contents_of(&disk.snapshot_after_kill(), "file"), contents(&*file));
    file.sync_data().unwrap();
    assert_eq!(contents_of(&disk.snapshot_after_crash(0), "file"), contents(&*file));
}

#[test]
fn a_power_cut_may_leave_an_overwritten_version_and_undo_a_truncation() {
    let disk = MemDisk::new();
    let file = new_file(&disk, "file");
    disk.sync_dir(Path::new("/")).unwrap();
    file.write_all_at(&[1; 1024], 0).unwrap();
    file.sync_data().unwrap();
    file.write_all_at(&[2; 512], 0).unwrap();
    file.write_all_at(&[3; 512], 0).unwrap();
    file.set_len(512).unwrap();
    let seen: std::collections::BTreeSet<(u8, usize)> = (0..100)
        .map(|seed| contents_of(&disk.snapshot_after_crash(seed), "file"))
        .map(|bytes| (bytes[0], bytes.len()))
        .collect();
    assert_eq!(
        seen.into_iter().collect::<Vec<_>>(),
        [(1, 512), (1, 1024), (2, 512), (2, 1024), (3, 512), (3, 1024)]
    );
    assert_eq!(contents_of(&disk.snapshot_after_crash(0), "file"), [1; 1024]);
}

#[test]
fn a_power_cut_loses_unsynced_names() {
    let disk = MemDisk::new();
    let root = Path::new("/");
    new_file(&disk, "old").write_all_at(b"1", 0).unwrap();
    disk.sync_dir(root).unwrap();
    disk.rename(Path::new("old"), Path::new("new")).unwrap();
    new_file(&disk, "more");
    disk.remove_file(Path::new("new")).unwrap();
    let seen: std::collections::BTreeSet<Vec<String>> =
        (0..50).map(|seed| disk.snapshot_after_crash(seed).read_dir(root).unwrap()).collect();
    let expected: [&[&str]; 4] = [&["more"], &["more", "new"], &["new"], &["old"]];
    assert_eq!(seen.into_iter().collect::<Vec<_>>(), expected);
    let lost = disk.snapshot_after_crash(0);
    assert!(contents_of(&lost, "old").is_empty(), "the name was synced, the byte was not");
    disk.sync_dir(root).unwrap();
    assert_eq!(disk.snapshot_after_crash(0).read_dir(root).unwrap(), ["more"]);
}

#[test]
fn a_skipped_sync_makes_nothing_durable() {
    let disk = MemDisk::new();
    let file = new_file(&disk, "file");
    disk.skip_sync(2);
    disk.sync_dir(Path::new("/")).unwrap();
    file.write_all_at(b"lost", 0).unwrap();
    file.sync_data().unwrap();
    assert_eq!(disk.syncs(), 2);
    assert!(contents_of(&disk.snapshot_after_crash(0), "file").is_empty());
    file.sync_data().unwrap();
    assert_eq!(contents_of(&disk.snapshot_after_crash(0), "file"), b"lost");
}

#[test]
fn the_nth_operation_fails() {
    let disk = MemDisk::new();
    let file = new_file(&disk, "file");
    disk.sync_dir(Path::new("/")).unwrap();
    file.write_all_at(&[1; 1024], 0).unwrap();
    file.sync_data().unwrap();
    disk.fail_after(2, ErrorKind::Other);
    assert_eq!(file.len().unwrap(), 1024);
    assert_eq!(kind_of(file.write_all_at(&[2; 1024], 0)), ErrorKind::Other);
    let torn = contents(&*file);
    assert_eq!((torn[0], torn[511], torn[512]), (2, 2, 1), "a failed write leaves half");
    assert!(disk.clear_fault());
    disk.fail_from(1, ErrorKind::StorageFull);
    let failed = file.sync_data().unwrap_err();
    assert!(failed.is_no_space());
    assert_eq!(failed.to_string(), "sync file: no storage space");
    assert!(disk.read_dir(Path::new("/")).is_err(), "lasting");
    assert!(disk.clear_fault());
    assert!(!disk.clear_fault());
    file.sync_data().unwrap();
    assert_eq!(contents_of(&disk.snapshot_after_crash(0), "file"), [1; 1024], "a failed sync is for good");
    file.write_all_at(&[2; 512], 0).unwrap();
    file.sync_data().unwrap();
    assert_eq!(contents_of(&disk.snapshot_after_crash(0), "file")[..512], [2; 512], "until written again");
}

#[test]
fn every_handle_hears_of_a_failed_sync_once() {
    let disk = MemDisk::new();
    let (one, other) = (new_file(&disk, "file"), new_file(&disk, "file"));
    for is_write_back in [false, true] {
        disk.fail_after(1, ErrorKind::StorageFull);
        let failed = if is_write_back { one.start_write_back(0, 1) } else { one.sync_data() };
        assert_eq!(kind_of(failed), ErrorKind::StorageFull);
        new_file(&disk, "file").sync_data().unwrap();
        one.sync_data().unwrap();
        assert_eq!(kind_of(other.sync_data()), ErrorKind::Other);
        other.sync_data().unwrap();
    }
}

#[test]
fn a_full_disk_takes_what_fits() {
    let disk = MemDisk::new();
    disk.set_capacity(Some(8192));
    let file = new_file(&disk, "file");
    assert_eq!(disk.free_bytes(Path::new("/")).unwrap(), 8192);
    assert!(file.allocate(0, 8193).unwrap_err().is_no_space());
    assert_eq!(file.len().unwrap(), 0);
    assert!(file.write_all_at(&[1; 10_000], 100).unwrap_err().is_no_space());
    assert_eq!(file.len().unwrap(), 8192);
    file.write_all_at(&[2; 8192], 0).unwrap();
    let other = new_file(&disk, "other");
    assert!(other.write_all_at(b"x", 0).unwrap_err().is_no_space());
    file.set_len(4096).unwrap();
    assert_eq!(disk.used_bytes(), 4096);
    other.write_all_at(b"x", 0).unwrap();
    drop(other);
    disk.remove_file(Path::new("other")).unwrap();
    assert_eq!(disk.used_bytes(), 4096);
    drop(file);
    assert_eq!(disk.snapshot_after_kill().used_bytes(), 4096);
}

#[test]
fn a_mapping_reports_what_was_truncated_until_it_is_written_again() {
    const HALF: usize = 64 << 10;
    on_both(|disk, root| {
        let file = disk.open(&root.join("file"), OpenMode::Create, 0o600).unwrap();
        file.write_all_at(&vec![1; 2 * HALF], 0).unwrap();
        let mapping = file.map(1 << 20).unwrap();
        file.set_len(HALF as u64).unwrap();
        assert_eq!(mapping.bytes(1, HALF), Err(Unreadable { offset: HALF as u64 }));
        assert!(mapping.bytes(0, HALF).is_ok());
        file.write_all_at(b"again", HALF as u64).unwrap();
        assert_eq!(mapping.bytes(HALF as u64, 5).unwrap(), b"again");
    });
}

#[test]
fn a_block_that_is_lost_while_it_is_borrowed_ends_the_process_with_a_message() {
    const IS_CHILD: &str = "DISK_TEST_CHILD";
    if std::env::var_os(IS_CHILD).is_some() {
        let file = OsDisk.open(Path::new("file"), OpenMode::Create, 0o600).unwrap();
        file.write_all_at(b"x", 0).unwrap();
        let mapping = file.map(1).unwrap();
        let bytes = mapping.bytes(0, 1).unwrap();
        file.set_len(0).unwrap();
        panic!("read {:?}", std::hint::black_box(bytes));
    }
    let scratch = tempfile::tempdir().unwrap();
    let mut child = std::process::Command::new(std::env::current_exe().unwrap());
    let output =
        child.arg("a_block_that_is_lost").env(IS_CHILD, "1").current_dir(scratch.path()).output().unwrap();
    assert_eq!(output.status.signal(), Some(libc::SIGABRT));
    assert!(String::from_utf8_lossy(&output.stderr).contains("etcdutl check"), "{output:?}");
}
