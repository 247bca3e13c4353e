//! The tasks of a network thread that work between requests: watchers that are behind, and range requests that were
//! postponed.

use std::rc::Rc;
use std::time::{Duration, Instant};

use watchstream::Outlook;

use super::thread::{Connections, Thread};

/// While calls come, the thread rests after so much work on the history of watchers. The system lets a thread that is
/// always busy wait for several milliseconds when others are ready, and the calls would wait with it.
const HISTORY_SPELL: Duration = Duration::from_micros(500);
const HISTORY_REST: Duration = Duration::from_millis(1);

impl Thread {
    /// Sends waiting events and history, one slice at a time, and periodic progress.
    pub(super) async fn watch_worker(self: Rc<Thread>) {
        let mut spell = Duration::ZERO;
        loop {
            let begun = Instant::now();
            let (outlook, wait) = {
                let mut connections = self.connections.borrow_mut();
                let Connections { clients, services, .. } = &mut *connections;
                services.watch_step(clients)
            };
            self.flush.notify_one();
            if matches!(outlook, Outlook::Live | Outlook::History) {
                spell += begun.elapsed();
                if outlook == Outlook::History && spell >= HISTORY_SPELL && self.is_asked() {
                    spell = Duration::ZERO;
                    tokio::time::sleep(HISTORY_REST).await;
                } else {
                    tokio::task::yield_now().await;
                }
                continue;
            }
            let wake = self.connections.borrow().services.watch_wake.clone();
            tokio::select! { () = wake.notified() => {}, () = tokio::time::sleep(wait) => {} }
        }
    }

    /// Whether calls have come since this was last asked.
    fn is_asked(&self) -> bool {
        std::mem::take(&mut self.connections.borrow_mut().services.is_asked)
    }

    /// Answers the lists that were postponed, one in each turn.
    pub(super) async fn list_worker(self: Rc<Thread>) {
        let wake = self.connections.borrow().services.lists_wake.clone();
        loop {
            wake.notified().await;
            while self.next_list() {
                self.flush.notify_one();
                tokio::task::yield_now().await;
            }
        }
    }

    fn next_list(&self) -> bool {
        let Connections { clients, services, .. } = &mut *self.connections.borrow_mut();
        services.next_list(clients)
    }
}
