//! The checksum does not cover a record's type, so a flipped bit there must be noticed in another way.

use super::*;
use crate::encoder::LENGTH_FIELD;
use crate::reader::{LogReader, open_sources};

const VOTE: u64 = 0x8e9e_05c5_2164_694d;

fn record_offsets(disk: &MemDisk) -> Vec<u64> {
    let names = crate::segment::list(disk, dir()).unwrap();
    let mut reader = LogReader::new(open_sources(disk, dir(), &names).unwrap()).unwrap();
    std::iter::from_fn(|| reader.next().unwrap().map(|(position, _)| position.offset)).collect()
}

/// A hard state was read as an entry that replaced a committed one, or as the ids of another cluster.
#[test]
fn a_record_of_the_wrong_type_never_changes_what_is_read() {
    for term in [2, 3, 200] {
        let disk = MemDisk::new();
        let mut wal = create(&disk);
        for index in 1..=3 {
            wal.append(&[encoded(&entry(index, term, b"data"))], Some(&state(term, VOTE, index)), true)
                .unwrap();
        }
        wal.append(&[encoded(&entry(4, term, b"last"))], None, true).unwrap();
        drop(wal);
        let expected = crate::read(&disk, dir(), &beginning()).unwrap();
        let offsets = record_offsets(&disk);
        assert_eq!(offsets.len(), 10);
        for (offset, bit) in offsets.into_iter().flat_map(|offset| (0..8).map(move |bit| (offset, bit))) {
            let copy = disk.snapshot_after_kill();
            let file = copy.open(&dir().join(&names(&copy)[0]), OpenMode::ReadWrite, 0).unwrap();
            let (mut kind, at) = ([0], offset + LENGTH_FIELD as u64 + 1);
            file.read_exact_at(&mut kind, at).unwrap();
            file.write_all_at(&[kind[0] ^ (1 << bit)], at).unwrap();

            let place = format!("term {term}, offset {offset}, bit {bit}");
            if let Ok(replay) = crate::read(&copy, dir(), &beginning()) {
                assert_eq!(
                    (&replay.entries, replay.hard_state),
                    (&expected.entries, expected.hard_state),
                    "{place}"
                );
            }
            let metadata = crate::verify(&copy, dir()).unwrap().metadata;
            assert!(metadata.is_empty() || metadata == METADATA, "{place}");
        }
    }
}
