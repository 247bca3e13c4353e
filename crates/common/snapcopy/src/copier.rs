//! Writes a snapshot to a file. Fetching, hashing, writing and write-back all happen at the same time.
//!
//! ```text
//! caller ──▶ `checksum` ──▶ `write` ──▶ `write-back`
//!    ▲                         │
//!    └────── used blocks ──────┘
//! ```
//!
//! A block is allocated only if none has come back, so their number is limited by the two queues and the three threads.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

use disk::{File, Result};

use crate::stage::Stage;
use crate::{Verifier, WriteBack};

const BLOCK_BYTES: usize = 512 << 10;
const BLOCKS_QUEUED: usize = 4;

type Block = Vec<u8>;

/// Fills an empty file. An error may be that of earlier bytes, and the copier must not be used after it.
pub struct Copier {
    block: Block,
    /// Bytes of `block` that are in use; always less than its length.
    filled: usize,
    used: Receiver<Block>,
    hashing: Stage<Block, Option<Verifier>>,
}

impl Copier {
    /// Starts the threads. A verifier gets all bytes that are written.
    pub fn start(file: &Arc<dyn File>, mut verifier: Option<Verifier>) -> Result<Copier> {
        let (recycle, used) = channel();
        let shared = file.clone();
        let write = move |blocks| write_blocks(&shared, &blocks, &recycle);
        let mut writing = Stage::start("write", file.path(), BLOCKS_QUEUED, write)?;
        let hashing =
            Stage::start("checksum", file.path(), BLOCKS_QUEUED, move |blocks: Receiver<Block>| {
                for block in blocks {
                    if let Some(verifier) = &mut verifier {
                        verifier.update(&block);
                    }
                    writing.send(block)?;
                }
                writing.finish().map(|()| verifier)
            })?;
        Ok(Copier { block: vec![0; BLOCK_BYTES], filled: 0, used, hashing })
    }

    /// Space for the next bytes, which is never empty. Reading into it saves the copy of [`Copier::write`].
    pub fn buffer(&mut self) -> &mut [u8] {
        &mut self.block[self.filled..]
    }

    /// Appends the first `len` bytes of [`Copier::buffer`]. It waits while the hash or the writes are behind.
    pub fn advance(&mut self, len: usize) -> Result<()> {
        self.filled += len;
        assert!(self.filled <= BLOCK_BYTES, "{len} bytes exceed the buffer");
        if self.filled == BLOCK_BYTES {
            self.hashing.send(std::mem::take(&mut self.block))?;
            self.block = self.used.try_recv().unwrap_or_else(|_| vec![0; BLOCK_BYTES]);
            self.filled = 0;
        }
        Ok(())
    }

    /// Appends bytes.
    pub fn write(&mut self, mut bytes: &[u8]) -> Result<()> {
        while !bytes.is_empty() {
            let buffer = self.buffer();
            let len = buffer.len().min(bytes.len());
            buffer[..len].copy_from_slice(&bytes[..len]);
            bytes = &bytes[len..];
            self.advance(len)?;
        }
        Ok(())
    }

    /// Waits until everything is written, and returns the verifier. The file is not synced yet.
    pub fn finish(mut self) -> Result<Option<Verifier>> {
        self.block.truncate(self.filled);
        self.hashing.send(self.block)?;
        self.hashing.finish()
    }
}

fn write_blocks(file: &Arc<dyn File>, blocks: &Receiver<Block>, recycle: &Sender<Block>) -> Result<()> {
    let (mut write_back, mut len) = (WriteBack::start(file)?, 0);
    for block in blocks {
        file.write_all_at(&block, len)?;
        len += block.len() as u64;
        // This fails only if the copier has been dropped.
        drop(recycle.send(block));
        // The timeout of `snapshot save` covers the transfer, but not the sync, as in upstream etcd.
        write_back.offer(len)?;
    }
    write_back.finish()
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;
    use std::path::Path;

    use disk::mem::MemDisk;
    use disk::{Disk, OpenMode};

    use super::*;
    use crate::CHECKSUM_BYTES;
    use crate::checksum::tests::snapshot;

    fn create(disk: &MemDisk) -> Arc<dyn File> {
        disk.open(Path::new("/db"), OpenMode::CreateNew, 0o600).unwrap().into()
    }

    fn copy(file: &Arc<dyn File>, bytes: &[u8], piece: usize) -> Result<Verifier> {
        let mut copier = Copier::start(file, Some(Verifier::default()))?;
        bytes.chunks(piece).try_for_each(|piece| copier.write(piece))?;
        Ok(copier.finish()?.unwrap())
    }

    #[test]
    fn the_file_and_the_verifier_get_all_bytes() {
        for len in [0, BLOCK_BYTES - CHECKSUM_BYTES, BLOCK_BYTES - 1, BLOCK_BYTES, 20 * BLOCK_BYTES + 5] {
            let bytes = snapshot(len);
            for piece in [32_771, 3 * BLOCK_BYTES] {
                let file = create(&MemDisk::new());
                assert_eq!(copy(&file, &bytes, piece).unwrap().verify(), Ok(()));
                let mut written = vec![0; file.len().unwrap() as usize];
                file.read_exact_at(&mut written, 0).unwrap();
                assert!(written == bytes, "{len} bytes in pieces of {piece}");
            }
        }
    }

    #[test]
    fn the_failure_of_any_disk_operation_is_reported() {
        let bytes = snapshot(17 * BLOCK_BYTES);
        for nth in 1.. {
            let disk = MemDisk::new();
            let file = create(&disk);
            disk.fail_after(nth, ErrorKind::StorageFull);
            match copy(&file, &bytes, BLOCK_BYTES) {
                Err(error) => assert!(error.is_no_space(), "{error}"),
                Ok(_) => return assert_eq!(nth, 20, "there are 18 writes and one write-back"),
            }
        }
    }

    #[test]
    fn a_full_disk_stops_an_endless_source_within_the_queues() {
        let disk = MemDisk::new();
        let mut copier = Copier::start(&create(&disk), None).unwrap();
        disk.set_capacity(Some(4096));
        let accepted = (0..100).take_while(|_| copier.advance(BLOCK_BYTES).is_ok()).count();
        assert!(accepted <= 2 * BLOCKS_QUEUED + 2, "{accepted}");
    }

    #[test]
    fn an_abandoned_copy_releases_its_file() {
        let file = create(&MemDisk::new());
        let mut copier = Copier::start(&file, None).unwrap();
        copier.write(&snapshot(3 * BLOCK_BYTES)).unwrap();
        drop(copier);
        assert_eq!(Arc::strong_count(&file), 1);
    }
}
