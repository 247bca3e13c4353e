//! Ends calls so that their clients turn to another server.
//!
//! Invariant: a GOAWAY names a last stream at or above every call that may have had an effect, because clients repeat
//! all later ones.

use crate::connection::Connection;
use crate::error::Reason;
use crate::frame;
use crate::message::code;
use crate::metadata::Metadata;
use crate::reply::Replies;
use crate::sink::Sink;
use crate::stream::Finish;

/// A younger connection ignores [`Replies::go_away`]. Clients reconnect without a backoff, and would otherwise make a
/// handshake for each call.
const GO_AWAY_MIN_AGE_MS: u64 = 100;

/// The library that a client uses, which determines the failures after which it repeats a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Library {
    /// etcd's Go client, or one that behaves like it.
    EtcdClient,
    /// A library of the gRPC project. These repeat a refused stream once (gRFC A6, "Transparent Retries").
    Grpc,
    /// Nothing is known about it.
    Other,
}

impl Library {
    pub(crate) fn of(meta: &Metadata) -> Library {
        let mut products = meta.user_agent().unwrap_or_default().split(|byte| *byte == b' ');
        if meta.client_api_version().is_some() {
            Library::EtcdClient
        } else if products.any(|product| product.starts_with(b"grpc-")) {
            Library::Grpc
        } else {
            Library::Other
        }
    }
}

/// A digest of a client's first SETTINGS frame, which tells most libraries apart before they make a call.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Fingerprint(u64);

impl Fingerprint {
    /// Only the identifiers count, because some libraries adapt the values.
    pub(crate) fn of(settings: &[u8]) -> Fingerprint {
        let identifiers = settings.chunks_exact(6).map(|entry| u16::from_be_bytes([entry[0], entry[1]]));
        Fingerprint(identifiers.fold(0, |digest, id| digest.wrapping_mul(31).wrapping_add(id.into())))
    }

    /// The fingerprint in the first bytes of a connection; `None` while its first frame is incomplete.
    pub fn of_greeting(greeting: &[u8]) -> Option<Fingerprint> {
        let (head, rest) =
            greeting.get(frame::PREFACE.len()..)?.split_first_chunk::<{ frame::HEAD_BYTES }>()?;
        rest.get(..frame::Head::parse(head).len).map(Fingerprint::of)
    }
}

/// A GOAWAY that the next output contains.
#[derive(Default)]
pub(crate) struct PendingGoAway {
    /// At most the calls that were open or have arrived since the last output.
    refused: Vec<u32>,
    reason: &'static str,
}

impl Replies {
    /// The library that made the first call on this connection's socket.
    pub fn library(&self) -> Library {
        self.library.unwrap_or(Library::Other)
    }

    /// Asks the client to use a new connection for further calls.
    pub fn go_away(&mut self) {
        if self.changed.is_none() {
            self.go_away.get_or_insert_default();
        }
    }

    /// Ends a call with `Unavailable` and this message, and puts the actual reason into a trailer and into the tally.
    pub fn decline(&mut self, call: u32, message: &'static str, trailer: &'static str, reason: &str) {
        if let Some(slot) = self.answerable(call) {
            self.finish_slot(
                slot,
                Finish::Declined(Box::new(Declined { message, trailer, reason: reason.into() })),
            );
        }
    }

    /// Refuses a call that has had no effect, and all further calls on this connection's socket.
    pub fn refuse(&mut self, call: u32, reason: &'static str) {
        assert!(self.changed.is_none(), "only a connection with a socket has frames");
        let Some(slot) = self.answerable(call) else { return };
        let stream = self.streams.at(slot);
        self.tally.ended((call, stream.method, stream.opened_ms), code::UNAVAILABLE, reason);
        self.remove(slot);
        self.remember_reset(call);
        let pending = self.go_away.get_or_insert_default();
        pending.refused.push(call);
        pending.reason = reason;
    }

    /// Whether the next output refuses calls.
    pub fn is_refusing(&self) -> bool {
        self.go_away.as_ref().is_some_and(|pending| !pending.refused.is_empty())
    }
}

/// The arguments of [`Replies::decline`].
#[derive(Debug)]
pub(crate) struct Declined {
    pub(crate) message: &'static str,
    pub(crate) trailer: &'static str,
    pub(crate) reason: Box<str>,
}

impl Connection {
    /// The fingerprint of its client.
    pub fn fingerprint(&self) -> Fingerprint {
        self.fingerprint
    }

    /// The GOAWAY precedes the resets, so that the client does not repeat the calls on this connection.
    #[cold]
    pub(crate) fn write_go_away(&mut self, PendingGoAway { mut refused, reason }: PendingGoAway) {
        let now_ms = self.replies.now_ms;
        if refused.is_empty() {
            if now_ms >= self.timers.opened_ms + GO_AWAY_MIN_AGE_MS {
                self.graceful_close(now_ms);
            }
            return;
        }
        // gRPC's C core repeats only the calls after the last stream, whatever the code of a reset says.
        refused.sort_unstable();
        let lower = |last: u32, call: &u32| if *call == last { last.saturating_sub(2) } else { last };
        self.drain_after(refused.iter().rev().fold(self.max_stream, lower), reason);
        for call in refused {
            frame::put_rst(self.replies.out.buf(), call, Reason::Refused);
        }
    }

    /// Ends the unanswered calls that began before this time and are selected by id and method, with `Unavailable`.
    /// The sink sees them as cancelled.
    pub fn fail_calls<S: Sink>(
        &mut self,
        before_ms: u64,
        is_selected: impl Fn(u32, u16) -> bool,
        message: &str,
        sink: &mut S,
    ) {
        for slot in self.replies.streams.open_slots().collect::<Vec<usize>>() {
            let stream = self.replies.streams.at(slot);
            let is_waiting = stream.id != 0 && stream.surfaced && !stream.plain && stream.is_answerable();
            if is_waiting && stream.opened_ms < before_ms && is_selected(stream.id, stream.method) {
                self.fail_call(slot, code::UNAVAILABLE, message, sink);
            }
        }
    }
}
