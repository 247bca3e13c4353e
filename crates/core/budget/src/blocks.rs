//! Equal watch responses are in memory once, however many streams and threads send them.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use bytes::Bytes;

use crate::{Budget, Charge, Use};

/// Shorter bytes are cheaper to copy than to share.
pub const SHARED_BYTES_MIN: usize = 4096;
/// Blocks are looked up by their length and this many leading bytes, which contain the first key and its revision.
const FINGERPRINT_BYTES: usize = 1024;
/// The table may grow to this size before the blocks that have been freed are removed.
const TABLE_LEN_MIN: usize = 64;

struct Block {
    bytes: Bytes,
    _charge: Charge,
}

struct BlockRef(Arc<Block>);

impl AsRef<[u8]> for BlockRef {
    fn as_ref(&self) -> &[u8] {
        &self.0.bytes
    }
}

#[derive(Debug, Default)]
pub(crate) struct Table {
    known: BTreeMap<(usize, u32), Weak<Block>>,
    purge_at: usize,
}

impl Budget {
    /// Returns the same bytes, in the memory of an equal block if somebody still holds one. A block counts as
    /// [`Use::Watches`] until its last slice is dropped. Fewer than [`SHARED_BYTES_MIN`] are neither shared nor counted.
    pub fn share(self: &Arc<Budget>, bytes: Bytes) -> Bytes {
        self.share_if(bytes, true).expect("a new block is allowed")
    }

    /// The same, but returns `None` if that needs a new block and `may_grow` is false.
    pub fn share_if(self: &Arc<Budget>, bytes: Bytes, may_grow: bool) -> Option<Bytes> {
        if bytes.len() < SHARED_BYTES_MIN {
            return Some(bytes);
        }
        let key = (bytes.len(), crc32c::crc32c(&bytes[..FINGERPRINT_BYTES]));
        let mut table = self.blocks.lock();
        if let Some(block) = table.known.get(&key).and_then(Weak::upgrade) {
            // Other threads must not wait for a comparison of megabytes.
            drop(table);
            if block.bytes.as_ptr() == bytes.as_ptr() || block.bytes == bytes {
                return Some(Bytes::from_owner(BlockRef(block)));
            }
            table = self.blocks.lock();
        }
        if !may_grow {
            return None;
        }
        if table.known.len() >= table.purge_at {
            table.known.retain(|_, block| block.strong_count() > 0);
            table.purge_at = TABLE_LEN_MIN + 2 * table.known.len();
        }
        let block = Arc::new(Block { _charge: self.charge(Use::Watches, bytes.len()), bytes });
        table.known.insert(key, Arc::downgrade(&block));
        Some(Bytes::from_owner(BlockRef(block)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_blocks_count_once_until_their_last_slice_is_dropped() {
        let budget = Budget::new(1 << 20);
        let blocks = [1, 1, 2].map(|last| budget.share([vec![0; 4999], vec![last]].concat().into()));
        assert_eq!((budget.used(), blocks.each_ref().map(|block| block[4999])), (10_000, [1, 1, 2]));
        let slice = blocks[1].slice(..1);
        drop(blocks);
        assert_eq!(budget.used(), 5_000);
        drop(slice);
        assert_eq!(budget.used(), 0);
    }
}
