//! The trait that a server implements to receive requests, and the types passed to it.

use crate::metadata::Metadata;
use crate::reply::Replies;
use crate::stream::Kind;

/// A method as the server knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Method {
    /// The server's own number for the method, passed back with each call.
    pub id: u16,
    /// How the method exchanges messages.
    pub kind: Kind,
}

impl Method {
    /// Packs the result of a lookup into a `u32` that is never 0.
    pub(crate) fn to_memo(found: Option<Method>) -> u32 {
        match found {
            None => 1,
            Some(m) => u32::from(m.id) << 16 | (m.kind as u32) << 2 | 3,
        }
    }

    /// Unpacks the result of a lookup; the outer `None` means that there was no lookup yet.
    pub(crate) fn from_memo(memo: u32) -> Option<Option<Method>> {
        let kind = match memo >> 2 & 3 {
            0 => Kind::Unary,
            1 => Kind::ServerStream,
            2 => Kind::ClientStream,
            _ => Kind::BidiStream,
        };
        match memo & 3 {
            0 => None,
            3 => Some(Some(Method { id: (memo >> 16) as u16, kind })),
            _ => Some(None),
        }
    }
}

/// A request without gRPC's content type.
#[derive(Debug)]
pub struct PlainRequest<'a> {
    /// `GET`, `POST`, ...
    pub method: &'a [u8],
    /// Path and query.
    pub path: &'a [u8],
    /// All header fields, pseudo-headers included.
    pub headers: &'a Metadata,
    /// The whole body.
    pub body: &'a [u8],
}

/// Receives the requests of a connection. `call` is the stream id: unique on its connection and never reused.
/// Every function may answer at once through `replies`, or keep `call` and answer later.
pub trait Sink {
    /// Looks a method up by its path, such as `/etcdserverpb.KV/Range`. The result is remembered for paths
    /// that the client has in its header table.
    fn method(&mut self, path: &[u8]) -> Option<Method>;

    /// Whether a service exists. Distinguishes an unknown method from an unknown service.
    fn has_service(&mut self, service: &[u8]) -> bool;

    /// The only request message of a `Unary` or `ServerStream` method. `message` is borrowed from the input
    /// if it arrived in one DATA frame.
    fn on_unary(&mut self, replies: &mut Replies, call: u32, method: u16, meta: &Metadata, message: &[u8]);

    /// A `ClientStream` or `BidiStream` call has begun.
    fn on_open(&mut self, replies: &mut Replies, call: u32, method: u16, meta: &Metadata);

    /// A message on a `ClientStream` or `BidiStream` call.
    fn on_message(&mut self, replies: &mut Replies, call: u32, method: u16, message: &[u8]);

    /// The client sends no more messages on a `ClientStream` or `BidiStream` call. It may still expect
    /// answers.
    fn on_half_close(&mut self, replies: &mut Replies, call: u32);

    /// A call that the sink knows of has ended before its answer: the client cancelled it, its deadline
    /// passed, its framing was broken, or the connection is gone. Nothing more can be sent on it.
    fn on_cancelled(&mut self, replies: &mut Replies, call: u32);

    /// The request of a call that the sink does not know of was rejected for its size.
    fn on_rejected(&mut self, _method: u16, _meta: &Metadata) {}

    /// A request that is not gRPC. Only called with [`Settings::plain`](crate::Settings::plain).
    fn on_plain(&mut self, replies: &mut Replies, call: u32, request: &PlainRequest<'_>);
}
