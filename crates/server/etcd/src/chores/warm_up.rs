//! Loads the database file into the page cache after a start from the key index checkpoint.
//!
//! Such a start reads no values. After a reboot, clients would then fetch them in key order, which is random in the
//! file, at a fraction of the disk's bandwidth. Upstream etcd reads the whole file before it serves (`MAP_POPULATE`).

use std::sync::Arc;
use std::time::Instant;

use telemetry::system::{device_reads_of_other_threads, memory};

use crate::member::handle::Shared;

/// Only one piece is requested at a time, so a WAL sync or a client's read waits for at most this much: 4 ms on a basic
/// cloud volume. Smaller pieces would not use the bandwidth of a disk with a high latency.
const PIECE_BYTES_MIN: u64 = 512 << 10;
const PIECE_BYTES_MAX: u64 = 8 << 20;
/// A piece is this many times as large as what clients have read during the previous one.
const PIECE_PER_CLIENT_BYTE: u64 = 8;

/// A disk serves its queue in order, so dozens of clients' random reads would leave small pieces none of its time. The
/// queue is then long anyway, and those clients gain most from the cache.
fn piece_bytes(read_by_clients: u64) -> u64 {
    (read_by_clients.saturating_mul(PIECE_PER_CLIENT_BYTE).clamp(PIECE_BYTES_MIN, PIECE_BYTES_MAX))
        .next_multiple_of(PIECE_BYTES_MIN)
}

/// Starts a thread that ends when the file is cached.
pub(crate) fn spawn(shared: &Arc<Shared>) {
    let for_thread = shared.clone();
    if let Err(error) = std::thread::Builder::new().name("warm-up".into()).spawn(move || run(&for_thread)) {
        warn(shared, &error);
    }
}

fn run(shared: &Shared) {
    let (began, mut offset, mut read_bytes) = (Instant::now(), 0, 0_u64);
    let mut client_reads = device_reads_of_other_threads().unwrap_or(0);
    while !shared.stops() {
        // A view that is held for long keeps pages from being reused.
        let file = shared.published.load().store.view.file().clone();
        let size = file.stream_len();
        if offset >= size {
            if read_bytes > 0 {
                let fields = [("read-bytes", read_bytes.into()), ("took", began.elapsed().into())];
                shared.logger.info("loaded the database into the page cache", &fields);
            }
            return;
        }
        let before = std::mem::replace(&mut client_reads, device_reads_of_other_threads().unwrap_or(0));
        let piece = offset..size.min(offset + piece_bytes(client_reads.saturating_sub(before)));
        offset = piece.end;
        if file.is_range_cached(piece.clone()) {
            continue;
        }
        // The rest of a larger file would only evict its beginning, and the pages that clients use.
        let available = memory::available_for_files(shared.budget.limit() as u64);
        if size > available {
            let fields = [("size-bytes", size.into()), ("available-bytes", available.into())];
            let message =
                "the database does not fit into the page cache; values are read from the disk on demand";
            return shared.logger.info(message, &fields);
        }
        read_bytes += piece.end - piece.start;
        if let Err(error) = file.load_range(piece) {
            return warn(shared, &error);
        }
    }
}

/// Whether an unreadable block held any data is for the scrubber to find.
fn warn(shared: &Shared, error: &dyn std::fmt::Display) {
    let message = "failed to load the database into the page cache; values are read from the disk on demand";
    shared.logger.warn(message, &[("error", error.to_string().into())]);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Beside twenty clients, the warm-up got so little of the disk that they finished later than with upstream etcd.
    #[test]
    fn pieces_grow_only_beside_many_reads() {
        let leaves = [0, 4, 5, 32, 1 << 40];
        assert_eq!(leaves.map(|count| piece_bytes(count * (16 << 10)) >> 10), [512, 512, 1024, 4096, 8192]);
    }
}
