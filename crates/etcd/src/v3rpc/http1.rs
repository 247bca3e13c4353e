//! Connections that do not speak HTTP/2. hyper serves them. Here their unread answers count together with
//! those of the others, and they end with the thread.

use std::rc::Rc;
use std::sync::Arc;

use tokio::sync::Notify;
use transport::http::unread::{Share, Stall};
use transport::net::io::Stream;

use super::thread::Thread;
use super::unread::PATIENCE_MS;
use crate::http;

const UPLOAD_STALLED: &str =
    "closing a connection whose request has stopped arriving while others are rejected for lack of memory";

/// One such connection.
pub(crate) struct Visitor {
    pub(crate) remote: String,
    share: Arc<Share>,
    /// How much its client has read, and since when that has been so.
    read: (Option<usize>, u64),
    /// Ends it at once.
    pub(crate) end: Rc<Notify>,
}

impl Visitor {
    /// Whether its client has taken nothing of its answers for long. To be asked now and then.
    pub(crate) fn is_stuck(&mut self, now_ms: u64) -> bool {
        let progress = self.share.progress();
        if progress != self.read.0 {
            self.read = (progress, now_ms);
        }
        progress.is_some() && now_ms.saturating_sub(self.read.1) >= PATIENCE_MS
    }
}

impl Thread {
    /// Serves one such connection until it ends.
    pub(super) async fn serve_http(&self, stream: Stream, first: Vec<u8>) {
        let (end, remote) = (Rc::new(Notify::new()), stream.remote());
        let (number, share, serving) = {
            let connections = &mut *self.connections.borrow_mut();
            let services = &connections.services;
            let share = Share::with_requests(services.unread.clone(), Some(services.memory.uploads.clone()));
            let number = connections.next_visitor;
            connections.next_visitor += 1;
            let visitor = Visitor { remote, share: share.clone(), read: (None, 0), end: end.clone() };
            connections.visitors.insert(number, visitor);
            let (shared, closes) = (services.shared.clone(), services.closing_http1.clone().notified_owned());
            (number, share.clone(), http::serve_client(stream, first, shared, services.thread, share, closes))
        };
        tokio::select! {
            () = serving => {}
            () = end.notified() => {}
            stall = share.stalled() => {
                let connections = self.connections.borrow();
                let (services, remote) = (&connections.services, &connections.visitors[&number].remote);
                match stall {
                    Stall::Response => services.warn_of_closing(remote),
                    Stall::Request => services.shared.logger.warn(UPLOAD_STALLED, &[("remote-addr", remote.clone().into())]),
                }
            }
        }
        self.connections.borrow_mut().visitors.remove(&number);
        self.closing.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use transport::http::unread::Account;

    use super::*;

    #[test]
    fn a_client_is_stuck_when_it_has_answers_and_reads_nothing() {
        let share = Share::new(Account::new(0, Arc::default()));
        let (remote, end) = (String::new(), Rc::default());
        let mut visitor = Visitor { remote, share: share.clone(), read: (None, 0), end };
        assert!(!visitor.is_stuck(PATIENCE_MS));
        let answer = share.hold(5);
        assert!(!visitor.is_stuck(PATIENCE_MS + 1) && !visitor.is_stuck(2 * PATIENCE_MS));
        assert!(visitor.is_stuck(2 * PATIENCE_MS + 1));
        drop(answer);
        assert!(!visitor.is_stuck(9 * PATIENCE_MS));
    }
}
