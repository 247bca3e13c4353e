//! Reads from a real file whose pages the kernel has evicted.

use std::sync::Arc;

use disk::Disk;
use disk::os::OsDisk;
use rustix::fs::{Advice, fadvise};

use super::support::{puts, small};
use crate::{Db, Options};

/// How often this thread has waited for the device in a page fault.
fn major_faults() -> usize {
    let stat = std::fs::read_to_string("/proc/thread-self/stat").unwrap();
    stat.rsplit_once(") ").unwrap().1.split(' ').nth(9).unwrap().parse().unwrap()
}

/// A verified leaf was read one page at a time. At 1,000 reads per second, the previous values of a few large puts stalled a
/// network thread for so long that leases expired.
#[test]
fn a_large_value_is_read_in_few_requests() {
    const PAGES: usize = 1024;
    // The usual temporary directory may be a tmpfs, from which nothing is evicted.
    let scratch = tempfile::tempdir_in(std::env::current_exe().unwrap().parent().unwrap()).unwrap();
    let (disk, path): (Arc<dyn Disk>, _) = (Arc::new(OsDisk::new()), scratch.path().join("db"));
    let options = Options { checksums: Some(scratch.path().join("checksums")), ..small() };
    let mut db = Db::open(&disk, &path, options).unwrap();
    let value = vec![7; PAGES * rustix::param::page_size()];
    db.commit(&puts(b"bucket", &[(b"key", &value)])).unwrap();
    fadvise(std::fs::File::open(&path).unwrap(), 0, None, Advice::DontNeed).unwrap();

    let before = major_faults();
    assert!(db.reader().view().get(b"bucket", b"key").unwrap() == Some(&value[..]));
    let faults = major_faults() - before;
    assert!(faults < PAGES / 4, "{faults} faults");
}
