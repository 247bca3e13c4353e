//! Slows a stream of appends while the member lacks memory.
//!
//! The leader sends at the pace of its fastest followers, and a slower one copies every entry several times before it can
//! drop any. While it does not read, the entries wait at the leader. Heartbeats use another stream.

use std::time::Duration;

/// Whether the member lacks the memory for further entries.
pub type LacksMemory = Box<dyn Fn() -> bool + Send + Sync>;

const PAUSE: Duration = Duration::from_millis(5);
/// The pauses are bounded, because something else may hold the memory for good. This still allows about 10 MB per second.
const BYTES_PER_PAUSE: usize = 48 << 10;

/// Waits after messages of so many bytes have arrived.
pub(crate) async fn after(bytes: usize, lacks_memory: impl Fn() -> bool) {
    for _ in (0..bytes / BYTES_PER_PAUSE).take_while(|_| lacks_memory()) {
        tokio::time::sleep(PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn only_large_messages_wait_and_at_most_in_proportion_to_their_size() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        for (bytes, short_for, expected_checks) in [(40_000, 99, 0), (1 << 20, 2, 3), (200_000, 99, 4)] {
            let checks = Cell::new(0);
            runtime.block_on(after(bytes, || checks.replace(checks.get() + 1) < short_for));
            assert_eq!(checks.get(), expected_checks);
        }
    }
}
