//! Connections that do not speak HTTP/2. hyper serves them, and each has a [`Client`] without a socket for its calls.

use std::sync::Arc;

use accounting::Source;
use budget::{Action, Use};
use transport::http::unread::Share;
use transport::net::io::Stream;

use super::client::Client;
use super::thread::{Connections, Thread};
use crate::http;
use crate::mail::Door;

impl Thread {
    /// Serves one such connection until it ends.
    pub(super) async fn serve_http(&self, stream: Stream, first: Vec<u8>) {
        let number = self.connections.borrow_mut().next_number();
        let (door, source) = (Door::Gateway(number), Arc::new(Source::new(stream.remote(), "")));
        let (share, closed, serving) = {
            let Connections { clients, services, .. } = &mut *self.connections.borrow_mut();
            let (shared, closes) = (services.shared.clone(), services.closing_http1.clone().notified_owned());
            let share = Share::new(shared.budget.clone());
            let mut client = Box::new(Client::inside(door, services, source.clone()));
            client.http1 = Some(share.clone());
            // A client without a socket is woken only when it is closed.
            let closed = client.wake.clone();
            clients.insert(door.connection(), client);
            (
                share.clone(),
                closed,
                http::serve_client(stream, first, shared, services.thread, number, share, closes),
            )
        };
        tokio::select! { () = serving => {}, () = closed.notified() => {} }
        if share.was_rejected() {
            self.connections.borrow().services.report_shortage(
                Action::Rejected,
                Use::Requests,
                &source.remote,
            );
        }
        // Its last request may still be in the mailbox.
        tokio::task::yield_now().await;
        self.close(door.connection());
    }
}
