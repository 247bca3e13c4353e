//! Decides when a server that has not acknowledged a keepalive ping counts as dead.
//!
//! The HTTP/2 library sends the pings, but accepts only their acknowledgement as a sign of life. On a slow link, a ping
//! waits behind an upload for longer than any timeout. As in gRPC-Go (`keepalive` in http2_client.go), any frame counts
//! here, such as the window updates with which a server takes that upload.

use std::io;
use std::pin::Pin;
use std::task::Context;
use std::time::Duration;

use tokio::time::{Instant, Sleep};

use super::frames::Frames;

/// The library's own timeout, which must not expire.
pub(super) const NEVER: Duration = Duration::from_hours(24 * 365);
/// Servers close the connections of clients that ping more often than this.
const INTERVAL_MIN: Duration = Duration::from_secs(10);

/// The silence after which a ping is sent.
pub(super) fn interval(keepalive_time: Duration) -> Duration {
    keepalive_time.max(INTERVAL_MIN)
}

/// Watches the traffic of one connection.
pub(super) struct Watchdog {
    interval: Duration,
    timeout: Duration,
    sent: Frames,
    /// The acknowledgements of pings that have arrived.
    pongs: u64,
    heard: Instant,
    /// Since when a ping has been unacknowledged.
    pinged: Option<Instant>,
    /// Since when writes have been blocked, so that no ping can leave.
    blocked: Option<Instant>,
    timer: Pin<Box<Sleep>>,
}

impl Watchdog {
    pub(super) fn new(keepalive_time: Duration, timeout: Duration) -> Watchdog {
        Watchdog {
            interval: interval(keepalive_time).min(NEVER),
            timeout: timeout.min(NEVER),
            sent: Frames::of_client(),
            pongs: 0,
            heard: Instant::now(),
            pinged: None,
            blocked: None,
            timer: Box::pin(tokio::time::sleep(NEVER)),
        }
    }

    /// Notes that bytes have arrived, and how many pings the server has acknowledged in total.
    pub(super) fn received(&mut self, pongs: u64) {
        self.heard = Instant::now();
        if std::mem::replace(&mut self.pongs, pongs) != pongs {
            self.pinged = None;
        }
    }

    pub(super) fn written(&mut self, bytes: &[u8]) {
        let pings = self.sent.pings;
        self.sent.take(bytes);
        self.blocked = None;
        if self.sent.pings != pings {
            self.pinged.get_or_insert_with(Instant::now);
        }
    }

    pub(super) fn write_blocked(&mut self) {
        self.blocked.get_or_insert_with(Instant::now);
    }

    fn deadline(&self) -> Option<Instant> {
        let since = self.pinged.or(self.blocked)?;
        Some(since.max(self.heard + self.interval) + self.timeout)
    }

    /// Fails if the server has been silent for too long. Otherwise the task is woken when that may have changed.
    pub(super) fn check(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        let Some(deadline) = self.deadline() else { return Ok(()) };
        if self.timer.deadline() != deadline {
            self.timer.as_mut().reset(deadline);
        }
        if self.timer.as_mut().poll(cx).is_ready() {
            return Err(io::Error::other("keepalive ping failed to receive ACK within timeout"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connection::tests::{PING, frame};

    const TIMEOUT: Duration = Duration::from_secs(6);

    /// An upload of 24 s failed after 16 s, because the ping waited behind it.
    #[tokio::test]
    async fn any_frame_postpones_the_deadline_of_a_ping() {
        let mut watchdog = Watchdog::new(Duration::from_secs(2), TIMEOUT);
        watchdog
            .written(&[&[PING; 24][..], &frame(0, 0, 1, &[PING; 100]), &frame(PING, 1, 0, &[0; 8])].concat());
        assert_eq!(watchdog.deadline(), None, "neither data nor an acknowledgement needs a response");
        watchdog.heard -= INTERVAL_MIN;
        frame(PING, 0, 0, &[0; 8]).chunks(2).for_each(|part| watchdog.written(part));
        assert_eq!(watchdog.deadline(), Some(watchdog.pinged.unwrap() + TIMEOUT));
        watchdog.received(0);
        assert_eq!(watchdog.deadline(), Some(watchdog.heard + INTERVAL_MIN + TIMEOUT));
        watchdog.received(1);
        assert_eq!(watchdog.deadline(), None);
    }

    #[tokio::test]
    async fn a_server_that_neither_reads_nor_sends_is_given_up() {
        let mut watchdog = Watchdog::new(Duration::ZERO, Duration::from_millis(1));
        watchdog.heard -= INTERVAL_MIN;
        watchdog.write_blocked();
        let failed = std::future::poll_fn(|cx| match watchdog.check(cx) {
            Ok(()) => std::task::Poll::Pending,
            Err(error) => std::task::Poll::Ready(error),
        });
        assert!(failed.await.to_string().starts_with("keepalive ping failed"));
    }
}
