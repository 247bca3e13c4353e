//! Unreadable blocks: corruption among the records, and harmless after them.

use super::*;
use crate::salvage::Salvage;

const BLOCK: u64 = 4096;
const OPTIONS: Options = Options { segment_bytes: 12 * BLOCK, sync: true };

#[test]
fn an_unreadable_block_is_never_taken_for_the_end_of_the_log() {
    let intact = MemDisk::new();
    let mut wal = Wal::create_with(&handle(&intact), dir(), METADATA, OPTIONS).unwrap();
    fill(&mut wal, 1, 30, 900);
    let segment = dir().join(&names(&intact)[0]);
    for block in (0..OPTIONS.segment_bytes).step_by(BLOCK as usize) {
        let disk = intact.snapshot_after_kill();
        disk.make_unreadable(&segment, block);
        let salvage = Salvage::read(&disk, dir()).unwrap();
        assert!(salvage.entries(..).all(|found| found.data == [found.index as u8; 900]));
        assert!(salvage.entries(..).count() >= 23, "block at {block}");
        assert_eq!(salvage.damage.is_empty(), block > wal.offset());
        let opened = Wal::open_with(&handle(&disk), dir(), &beginning(), OPTIONS);
        if block <= wal.offset() {
            assert!(matches!(opened, Err(Error::Corrupt { offset, .. }) if offset == block), "{opened:?}");
            continue;
        }
        let (mut reopened, replay) = opened.unwrap();
        assert_eq!(replay.entries.len(), 30);
        fill(&mut reopened, 31, 60, 900);
    }
}
