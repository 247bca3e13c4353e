//! All limits of the codec, and what happens when one is reached.

/// Largest frame payload that is accepted and sent. It is HTTP/2's default and is never renegotiated, so a
/// reader needs no more than [`READ_BUFFER_MIN_BYTES`] for unparsed input. A larger frame ends the
/// connection.
pub(crate) const FRAME_MAX_BYTES: usize = 16_384;

/// Minimum length of a read buffer: one whole frame, since `receive` may leave part of a frame unconsumed.
pub const READ_BUFFER_MIN_BYTES: usize = FRAME_MAX_BYTES + 9;

/// Maximum number of open streams on one connection, even if the setting says "no limit". More are answered
/// with REFUSED_STREAM.
pub const OPEN_STREAMS_MAX: u32 = 100_000;

/// Maximum length of a header block on the wire, CONTINUATION frames included. A larger one ends the
/// connection, because the compression state would be lost without it.
pub(crate) const HEADER_BLOCK_MAX_BYTES: usize = 256 * 1024;

/// Maximum size of a header list after decompression (RFC 9113 section 6.5.2 adds 32 bytes per field). A
/// larger one is answered with RST_STREAM.
pub(crate) const HEADER_LIST_MAX_BYTES: usize = 64 * 1024;

/// How many bytes the fields of one header block may have that are no mere references to the table. A block's
/// own bytes cannot give that many, but references to long names can. More end the connection.
pub(crate) const HEADER_LITERALS_MAX_BYTES: usize = 1024 * 1024;

/// Size of the decompression table that clients may use: HTTP/2's default.
pub(crate) const HEADER_TABLE_MAX_BYTES: usize = 4096;

/// Maximum length of a status message after percent encoding. Longer ones are cut, so that an error can
/// always be sent.
pub(crate) const STATUS_MESSAGE_MAX_BYTES: usize = 8 * 1024;

/// Maximum length of a message that is sent, as in etcd. A longer one is answered with ResourceExhausted.
pub const SENT_MESSAGE_MAX_BYTES: usize = i32::MAX as usize;

/// Data is moved from the streams' queues only while less output than this is unsent. The rest stays queued,
/// so that a small reply waits for at most this much of a large one.
pub(crate) const TURN_OUTPUT_BYTES: usize = 256 * 1024;

/// Unsent output above which `receive` stops parsing (`wants_input` is false) until the socket has taken some
/// of it. This limits the answers to PING and SETTINGS, which flow control does not cover.
pub(crate) const OUTPUT_PAUSE_BYTES: usize = 1024 * 1024;

/// A message up to this size is written directly into the output even if that already holds
/// [`TURN_OUTPUT_BYTES`].
pub(crate) const DIRECT_MAX_BYTES: usize = FRAME_MAX_BYTES;

/// Pieces at least this long are passed to the socket by reference instead of being copied.
pub const SHARE_MIN_BYTES: usize = 4096;

/// Capacity of the output buffer that a connection keeps for reuse.
pub(crate) const OUTPUT_KEEP_BYTES: usize = 64 * 1024;

/// `receive` stops after producing this many bytes of replies, so that a batch of requests with large answers
/// takes turns with other connections.
pub(crate) const TURN_REPLIES_BYTES: usize = 4 * 1024 * 1024;

/// Bytes of a connection's replies that are compressed before other connections take their turn.
pub(crate) const COMPRESSION_STEP_BYTES: usize = 32 * 1024;

/// `receive` stops after decompressing this many bytes of requests, which a few kilobytes of input can stand for.
pub(crate) const TURN_DECOMPRESSED_BYTES: usize = 1024 * 1024;

/// Bytes of replies that wait for flow control, over all streams of a connection. Above this, new streams are
/// answered with REFUSED_STREAM until the client has read some, unless the server has a budget.
pub const QUEUED_MAX_BYTES: usize = 512 * 1024 * 1024;

/// Bytes of incomplete requests, header fields included, over all streams of a connection. The message that
/// would exceed it is answered with ResourceExhausted, the new stream with REFUSED_STREAM. If the server has a
/// budget, it applies only to new streams with more than [`USUAL_HEADERS_BYTES`].
pub(crate) const PARTIAL_MAX_BYTES: usize = 128 * 1024 * 1024;

/// Longer header lists may be an attack: compression lets a few bytes of input stand for them.
pub(crate) const USUAL_HEADERS_BYTES: usize = 4096;

/// A stream that was full is reported as drained when no more than this is queued.
pub(crate) const DRAINED_BYTES: usize = 16 * 1024;

/// While more than this is queued on a stream in answer to the client's messages, its window is not replenished: a
/// client that reads no answers could have any number of them made. What is sent unasked does not count: some clients
/// read nothing while they wait for window, and neither side would ever go on.
pub const UNREAD_PAUSE_BYTES: usize = 8 * 1024 * 1024;

/// While a request is arriving, the connection's window is replenished this often. A client's keepalive ping waits behind
/// its upload, and it closes the connection unless it hears from the server in the meantime.
pub(crate) const UPLOAD_ACK_MS: u64 = 1_000;

/// Number of calls that were answered before the client closed its side. Beyond it, the oldest is reset with
/// NO_ERROR.
pub(crate) const ENDED_MAX: usize = 128;

/// Number of streams that the server has reset and whose late frames are silently ignored, as RFC 9113
/// section 5.1 requires.
pub(crate) const RESET_MEMORY: usize = 256;

/// Stream entries kept for reuse after a burst, and how many of them keep their buffers.
pub(crate) const SPARE_STREAMS_MAX: usize = 1024;

/// Capacity of a stream's buffers kept for reuse.
pub(crate) const SPARE_STREAM_BYTES: usize = 4096;

/// How many streams a client may cancel soon after opening them (see [`RESET_YOUNG_MS`]) or have reset for
/// its own errors, in a burst and per second. More end the connection with ENHANCE_YOUR_CALM. The limit is
/// generous, because clients with short timeouts cancel many calls at once when a server is slow, and a
/// cancelled call costs the server no more than an answered one.
pub(crate) const RESET_BURST: u32 = 50_000;
pub(crate) const RESET_PER_SECOND: u32 = 10_000;

/// A cancelled stream younger than this counts as a possible rapid reset.
pub(crate) const RESET_YOUNG_MS: u64 = 1_000;

/// SETTINGS frames in a burst and per second. More end the connection with ENHANCE_YOUR_CALM.
pub(crate) const SETTINGS_BURST: u32 = 100;
pub(crate) const SETTINGS_PER_SECOND: u32 = 10;

/// Frames without effect, in a burst and per second: empty DATA and CONTINUATION, PRIORITY, acknowledgements,
/// unknown types, RST_STREAM and trailers for closed streams, and windows that allow only tiny DATA frames.
/// More end the connection with ENHANCE_YOUR_CALM.
pub(crate) const IDLE_FRAME_BURST: u32 = 50_000;
pub(crate) const IDLE_FRAME_PER_SECOND: u32 = 10_000;

/// A DATA frame that the client's window cuts shorter than this counts as a frame without effect.
pub(crate) const CRUMB_BYTES: usize = 64;

/// Number of pings against the keepalive policy that are tolerated, as in grpc-go.
pub(crate) const PING_STRIKES_MAX: u32 = 2;

/// Pings without open streams must be this far apart unless the policy permits them.
pub(crate) const PING_IDLE_MS: u64 = 2 * 60 * 60 * 1000;

/// Preface and first SETTINGS must arrive within this time, as in grpc-go.
pub const HANDSHAKE_MS: u64 = 120_000;

/// How long a graceful close waits for the client to acknowledge the first GOAWAY.
pub(crate) const DRAIN_WAIT_MS: u64 = 5_000;

/// With room for more than [`DEADLINE_FINE_STREAMS`] streams, deadlines are checked at most this often.
pub(crate) const DEADLINE_STEP_MS: u64 = 10;
pub(crate) const DEADLINE_FINE_STREAMS: usize = 1_000;

/// HTTP/2's largest flow-control window.
pub(crate) const WINDOW_MAX: i64 = 0x7fff_ffff;

/// Maximum body length of a plain HTTP request, unless twice the largest message is more. A longer one is
/// answered with status 413.
pub const PLAIN_BODY_MAX_BYTES: usize = 4 * 1024 * 1024;

const _: () = assert!(DIRECT_MAX_BYTES <= TURN_OUTPUT_BYTES);
const _: () = assert!(TURN_OUTPUT_BYTES < OUTPUT_PAUSE_BYTES);
const _: () = assert!(STATUS_MESSAGE_MAX_BYTES + 1024 < FRAME_MAX_BYTES);
const _: () = assert!(HEADER_TABLE_MAX_BYTES * 2 < u16::MAX as usize);
