//! Writes the header blocks of responses: their frames, and the fields of a status.

use crate::decline::Declined;
use crate::frame::{self, HEAD_BYTES, flag, kind};
use crate::hpack::encode;
use crate::limits::FRAME_MAX_BYTES;
use crate::message::{self, code};
use crate::reply::Replies;

impl Replies {
    pub(crate) fn open_headers(&mut self, id: u32) -> usize {
        let buf = self.out.buf();
        let at = buf.len();
        frame::put_head(buf, 0, kind::HEADERS, flag::END_HEADERS, id);
        self.encoder.begin(buf);
        at
    }

    /// Sets the length of a header block. One that is too long is split into CONTINUATION frames.
    pub(crate) fn close_headers(&mut self, at: usize, id: u32, flags: u8) {
        let buf = self.out.buf();
        let len = buf.len() - at - HEAD_BYTES;
        if len <= FRAME_MAX_BYTES {
            frame::patch_len(buf, at, len);
            buf[at + 4] |= flags;
            return;
        }
        let block = buf.split_off(at + HEAD_BYTES);
        buf.truncate(at);
        let last = block.len().div_ceil(FRAME_MAX_BYTES) - 1;
        for (i, part) in block.chunks(FRAME_MAX_BYTES).enumerate() {
            let kind = if i == 0 { kind::HEADERS } else { kind::CONTINUATION };
            let end = if i == last { flag::END_HEADERS } else { 0 };
            frame::put_head(buf, part.len(), kind, end | if i == 0 { flags } else { 0 }, id);
            buf.extend_from_slice(part);
        }
    }
}

/// Writes `grpc-status` and `grpc-message`.
pub(crate) fn put_status(buf: &mut Vec<u8>, code: i32, message: &str) {
    encode::literal(buf, 0, b"grpc-status", code.to_string().as_bytes());
    if !message.is_empty() {
        put_text(buf, "grpc-message", message);
    }
}

pub(crate) fn put_declined(buf: &mut Vec<u8>, declined: &Declined) {
    put_status(buf, code::UNAVAILABLE, declined.message);
    put_text(buf, declined.trailer, &declined.reason);
}

fn put_text(buf: &mut Vec<u8>, name: &str, text: &str) {
    let mut encoded = Vec::with_capacity(text.len());
    message::percent_encode(&mut encoded, text);
    encode::literal(buf, 0, name.as_bytes(), &encoded);
}
