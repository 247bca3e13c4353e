//! Answers to requests that are not gRPC.

use bytes::Bytes;

use crate::hpack::encode;
use crate::reply::Replies;
use crate::stream::Finish;

impl Replies {
    /// Starts the answer to a plain request.
    pub fn plain_head(&mut self, call: u32, status: u16, headers: &[(&str, &str)]) -> bool {
        let Some(slot) = self.answerable(call) else { return false };
        if self.streams.at(slot).headers_sent {
            return false;
        }
        self.streams.at(slot).headers_sent = true;
        let at = self.open_headers(call);
        encode::http_status(self.out.buf(), status);
        for (name, value) in headers {
            encode::literal(self.out.buf(), 0, name.to_ascii_lowercase().as_bytes(), value.as_bytes());
        }
        self.close_headers(at, call, 0);
        true
    }

    /// Sends a part of the body of a plain answer. Returns how many bytes are then queued.
    pub fn plain_data(&mut self, call: u32, data: Bytes) -> usize {
        let Some(slot) = self.answerable(call) else { return 0 };
        let (stream, len) = (self.streams.at(slot), data.len());
        if stream.is_paced && !data.is_empty() {
            stream.queue.push_accounted(data);
        } else {
            stream.queue.push_shared(data);
        }
        self.streams.enqueued(slot, len);
        self.queued_more(slot);
        self.streams.at(slot).queue.len()
    }

    /// Ends a plain answer.
    pub fn plain_end(&mut self, call: u32) -> bool {
        let Some(slot) = self.answerable(call) else { return false };
        self.finish_slot(slot, Finish::Plain);
        true
    }

    /// Sends a whole plain answer.
    pub fn plain_reply(&mut self, call: u32, status: u16, headers: &[(&str, &str)], body: Bytes) -> bool {
        if !self.plain_head(call, status, headers) {
            return false;
        }
        if !body.is_empty() {
            self.plain_data(call, body);
        }
        self.plain_end(call)
    }
}
