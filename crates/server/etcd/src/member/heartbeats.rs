//! Notices heartbeats that leave late, which the followers may take for the end of their leader. The cause is
//! mostly a slow disk.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use api::raftpb::{Message, MessageType};
use parking_lot::Mutex;

use crate::member::handle::Shared;

/// When each member was last sent a heartbeat.
#[derive(Debug, Default)]
pub(crate) struct Heartbeats(Mutex<BTreeMap<u64, Instant>>);

impl Heartbeats {
    /// Notes a heartbeat. If more than `expected` has passed since the one before, returns how much more.
    fn sent(&self, to: u64, now: Instant, expected: Duration) -> Option<Duration> {
        let before = self.0.lock().insert(to, now)?;
        now.duration_since(before).checked_sub(expected).filter(|late| !late.is_zero())
    }

    /// Forgets all of them: there is another leader, or this member leads anew.
    pub(crate) fn restart(&self) {
        self.0.lock().clear();
    }
}

impl Shared {
    /// Sends raft's messages to the other members.
    pub(crate) fn send(&self, messages: Vec<Message>) {
        if self.supervision.has_failed() {
            return;
        }
        let interval = Duration::from_millis(self.core.heartbeat_ms);
        for message in messages.iter().filter(|message| message.r#type() == MessageType::MsgHeartbeat) {
            let Some(late) = self.heartbeats.sent(message.to(), Instant::now(), 2 * interval) else {
                continue;
            };
            self.metrics.lane.heartbeats_late.bump(1);
            self.logger.warn(
                "leader failed to send out heartbeat on time; took too long, leader is overloaded likely from slow \
                 disk",
                &[
                    ("to", api::ids::hex(message.to()).to_string().into()),
                    ("heartbeat-interval", interval.into()),
                    ("expected-duration", (2 * interval).into()),
                    ("exceeded-duration", late.into()),
                ],
            );
        }
        self.transport.send(messages);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_heartbeat_is_late_after_two_intervals() {
        let (heartbeats, start) = (Heartbeats::default(), Instant::now());
        let sent = |to, ms| {
            let now = start + Duration::from_millis(ms);
            heartbeats.sent(to, now, Duration::from_millis(200)).map(|late| late.as_millis())
        };
        assert_eq!(
            [sent(1, 0), sent(2, 100), sent(1, 200), sent(1, 401), sent(2, 500)],
            [None, None, None, Some(1), Some(200)]
        );
        heartbeats.restart();
        assert_eq!(sent(1, 9000), None);
    }
}
