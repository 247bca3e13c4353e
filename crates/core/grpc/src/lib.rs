//! HTTP/2 and gRPC server framing as a state machine: bytes in, requests out; replies in, bytes out.
//!
//! It must not know etcd's messages, sockets or runtimes. Time is an argument, in milliseconds on any
//! monotonic clock.
//!
//! # Use
//!
//! One [`Connection`] per socket. The server implements [`Sink`] and moves bytes:
//!
//! ```text
//! let mut c = Connection::new(Settings::default(), now);
//! loop {
//!     // if c.wants_input(): read, appending to the leftover; the buffer has at least READ_BUFFER_MIN_BYTES
//!     let used = c.receive(now, &buffer[..filled], &mut sink)?;   // calls the sink; keep the unused rest
//!     while !c.output().is_empty() {                              // also moves queued replies there
//!         let n = write_vectored(c.output())?;                    // OutBuf: slices(), or bytes::Buf
//!         c.output().advance(n);                                  // let others write after a call or two
//!     }
//!     if c.is_closed() { break }                                  // error, or drained after graceful_close()
//!     // if c.stopped_early(): once c.wants_input(), call receive() with the leftover before reading more
//!     // wait for: input, room in the socket while output is not empty, replies from elsewhere, c.next_wakeup()
//!     c.on_time(now, &mut sink)?;
//! }
//! c.abandon(&mut sink);                                           // calls on_cancelled for every open call
//! ```
//!
//! A call is identified by a `u32`, its stream id. Handlers get [`Replies`] with every callback, or later by
//! [`Connection::replies`]:
//!
//! | | |
//! |---|---|
//! | `reply(call, \|out\| ..)`, `reply_bytes`, `reply_pieces` | answers a unary call with a message and OK |
//! | `reply_status(call, code, text)` | answers with an error |
//! | `send(call, \|out\| ..)`, `send_bytes`, `send_pieces` | sends a message; returns the stream's queued bytes |
//! | `finish(call, code, text)` | ends a stream after its queued messages |
//! | `buffered(call)`, `take_drained(&mut vec)` | backpressure: stop at a limit, go on once drained |
//! | `tally()` | counts of ended calls and sent messages, for metrics |
//! | `plain_reply`, or `plain_head`, `plain_data`, `plain_end` | answer requests that are not gRPC |
//!
//! Calls can also begin in this process, on a connection without a socket: [`Connection::inside`].
//!
//! Replies to a call that has ended are ignored. A call has ended once [`Sink::on_cancelled`] was called for
//! it.
//!
//! # Reading order
//!
//! `sink.rs` (what comes out), `reply.rs` and `plain.rs` (what goes in), `connection.rs` (the frame loop),
//! `request.rs` and `head.rs` (HEADERS), `data.rs` (DATA, messages), `control.rs` (all other frames),
//! `timers.rs`, `decline.rs`, `stream.rs` (the table of streams), `out.rs`, `inside.rs` (calls that begin in this process),
//! `message.rs` (gRPC's formats and texts), `hpack/`. All limits are in [`limits`]; `abuse.rs` detects
//! floods.

mod abuse;
mod compression;
mod connection;
mod control;
mod data;
mod decline;
mod error;
mod frame;
mod head;
mod header_block;
mod hpack;
mod inside;
pub mod limits;
mod message;
mod metadata;
mod out;
mod paced;
mod plain;
mod reply;
mod request;
mod sink;
mod stream;
pub mod tally;
mod timers;

pub use connection::{Connection, Plain, Preface, Settings, preface};
pub use decline::{Fingerprint, Library};
pub use error::{Error, Reason};
pub use hpack::huffman::CODES as HUFFMAN_CODES;
pub use inside::Taken;
pub use message::code;
pub use metadata::Metadata;
pub use out::OutBuf;
pub use paced::{PacedStream, Unsent};
pub use reply::Replies;
pub use sink::{Method, PlainRequest, Sink};
pub use stream::Kind;

#[cfg(test)]
mod tests;
