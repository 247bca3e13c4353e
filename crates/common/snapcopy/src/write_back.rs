//! Writes a growing file to the device while it is being filled, so that its final sync is short.
//!
//! The device gets one piece at a time. A sync of a WAL on the same device therefore waits for one piece at most, and
//! no single operation takes so long that it looks like a hung disk.

use std::sync::Arc;

use disk::{File, Result};

use crate::stage::Stage;

const PIECE_BYTES: u64 = 8 << 20;
const PIECES_QUEUED: usize = 4;

/// The write-back of one file. After an error, it must not be used again.
pub struct WriteBack {
    /// Takes the offsets of complete pieces.
    stage: Stage<u64, ()>,
    /// Where the next piece begins.
    next: u64,
}

impl WriteBack {
    /// Starts the thread for an empty file.
    pub fn start(file: &Arc<dyn File>) -> Result<WriteBack> {
        let shared = file.clone();
        let stage = Stage::start("write-back", file.path(), PIECES_QUEUED, move |offsets| {
            offsets.iter().try_for_each(|offset| shared.start_write_back(offset, PIECE_BYTES))
        })?;
        Ok(WriteBack { stage, next: 0 })
    }

    /// Announces that the first `len` bytes have been written. It waits for a slow device, which limits the dirty pages.
    pub fn advance_to(&mut self, len: u64) -> Result<()> {
        while self.next + PIECE_BYTES <= len {
            self.stage.send(self.next)?;
            self.next += PIECE_BYTES;
        }
        Ok(())
    }

    /// Like [`WriteBack::advance_to`], but leaves what a slow device cannot take to a later call, or to the sync.
    pub(crate) fn offer(&mut self, len: u64) -> Result<()> {
        while self.next + PIECE_BYTES <= len && self.stage.try_send(self.next)? {
            self.next += PIECE_BYTES;
        }
        Ok(())
    }

    /// Waits for the queued pieces. This must precede the sync, which does not repeat an error that the kernel has
    /// reported here.
    pub fn finish(self) -> Result<()> {
        self.stage.finish()
    }
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;
    use std::path::Path;

    use disk::mem::MemDisk;
    use disk::{Disk, OpenMode};

    use super::*;

    fn write_back(disk: &MemDisk) -> WriteBack {
        WriteBack::start(&disk.open(Path::new("/db"), OpenMode::Create, 0o600).unwrap().into()).unwrap()
    }

    #[test]
    fn each_complete_piece_is_written_back_once() {
        let disk = MemDisk::new();
        let (mut write_back, before) = (write_back(&disk), disk.operations());
        for len in [1, PIECE_BYTES - 1, PIECE_BYTES, PIECE_BYTES + 1, 20 * PIECE_BYTES + 1] {
            write_back.advance_to(len).unwrap();
        }
        write_back.finish().unwrap();
        assert_eq!(disk.operations() - before, 20);
    }

    /// `snapshot save` exceeded its timeout on a slow disk, where upstream's succeeds.
    #[test]
    fn an_offer_does_not_wait_for_a_stalled_device() {
        let (resume, stall) = std::sync::mpsc::channel::<()>();
        let stalled = move |offsets: std::sync::mpsc::Receiver<u64>| {
            stall.recv().unwrap();
            assert!(offsets.iter().eq((0..PIECES_QUEUED as u64).map(|piece| piece * PIECE_BYTES)));
            Ok(())
        };
        let stage = Stage::start("stalled", Path::new("/db"), PIECES_QUEUED, stalled).unwrap();
        let mut write_back = WriteBack { stage, next: 0 };
        write_back.offer(100 * PIECE_BYTES).unwrap();
        resume.send(()).unwrap();
        write_back.finish().unwrap();
    }

    #[test]
    fn the_failure_of_any_piece_is_reported() {
        for nth in 1..=20 {
            let disk = MemDisk::new();
            let mut write_back = write_back(&disk);
            disk.fail_after(nth, ErrorKind::Other);
            let result = write_back.advance_to(20 * PIECE_BYTES).and_then(|()| write_back.finish());
            assert_eq!(result.unwrap_err().operation, "write back", "piece {nth}");
        }
    }
}
