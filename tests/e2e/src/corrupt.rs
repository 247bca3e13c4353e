//! Corrupts a member's database in a way that its checksums reveal.

use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

use harness::{Member, PATIENCE};

/// Flips a bit in every copy of a value in the database file. If the member runs, this waits until the file has one.
pub fn flip_stored_value(member: &Member, value: &str) {
    let path = member.data_dir().join("member/snap/db");
    let file = std::fs::File::options().write(true).open(&path).expect("the database exists");
    let deadline = Instant::now() + PATIENCE;
    loop {
        let bytes = std::fs::read(&path).expect("the database can be read");
        let used = bytes.chunks(4096).rposition(|page| page != [0; 4096]).map_or(0, |last| (last + 1) * 4096);
        let mut copies =
            bytes[..used].windows(value.len()).enumerate().filter(|(_, found)| *found == value.as_bytes());
        let flip = |(at, found): (usize, &[u8])| {
            file.write_all_at(&[found[0] ^ 1], at as u64).expect("it is writable");
        };
        if copies.next().map(flip).is_some() {
            return copies.for_each(flip);
        }
        assert!(Instant::now() < deadline, "the value is not in {}", path.display());
        std::thread::sleep(Duration::from_millis(50));
    }
}
