//! Whether data is moving on a connection. Pings do not count, because a member that hangs answers them too.

use std::os::fd::{AsFd, OwnedFd};
use std::sync::atomic::{AtomicU64, Ordering};

/// With less than this in the socket, a probe does not wait behind an upload. The kernel of a frozen member also
/// acknowledges small requests.
const BACKLOG_MIN_BYTES: u64 = 16 << 10;

/// The counters of a connection.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    /// Reads that contained response data.
    pub(crate) reads: AtomicU64,
    pub(crate) written_bytes: AtomicU64,
    /// A second descriptor of a TCP socket. The socket stays open until this is dropped.
    socket: Option<OwnedFd>,
}

/// Those counters at one moment.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Transfers {
    reads: u64,
    written_bytes: u64,
    unacknowledged_bytes: u64,
}

impl Counters {
    /// If descriptors have run out, the connection is still usable, and uploads do not count.
    pub(crate) fn of(socket: &impl AsFd) -> Counters {
        Counters { socket: socket.as_fd().try_clone_to_owned().ok(), ..Counters::default() }
    }

    pub(crate) fn sample(&self) -> Transfers {
        let backlog =
            self.socket.as_ref().and_then(|socket| posix::socket::unacknowledged_bytes(socket.as_fd()).ok());
        Transfers {
            reads: self.reads.load(Ordering::Relaxed),
            written_bytes: self.written_bytes.load(Ordering::Relaxed),
            unacknowledged_bytes: backlog.unwrap_or(0) as u64,
        }
    }
}

impl Transfers {
    /// Whether response data has arrived, or a part of a pending upload was delivered.
    pub(crate) fn has_advanced_since(self, before: Transfers) -> bool {
        let delivered = |it: Transfers| it.written_bytes.saturating_sub(it.unacknowledged_bytes);
        self.reads > before.reads
            || (before.unacknowledged_bytes >= BACKLOG_MIN_BYTES && delivered(self) > delivered(before))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_upload_that_waits_and_moves_counts() {
        let at =
            |written_bytes, unacknowledged_bytes| Transfers { reads: 0, written_bytes, unacknowledged_bytes };
        assert!(at(900_000, 500_000).has_advanced_since(at(900_000, 800_000)));
        assert!(!at(950_000, 850_000).has_advanced_since(at(900_000, 800_000)), "a member that has vanished");
        assert!(!at(2_000, 100).has_advanced_since(at(1_000, 100)), "small requests to a frozen member");
    }
}
