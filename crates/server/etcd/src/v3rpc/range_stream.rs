//! Sends the messages of a `RangeStream` as its client reads them. Workers make those that are expensive or uncached.

use std::time::Instant;

use api::Status;
use api::error::Code;
use bytes::Bytes;
use etcdserver::effect::ReplyTo;
use etcdserver::read::RangeStream;
use grpc::Replies;

use super::client::{Calls, Client};
use super::offload::Work;
use super::read_class::Class;
use super::{Services, Waiting};

/// While more than this is queued for a stream, no more is read.
const QUEUE_BYTES: usize = 1 << 20;

/// Sends a message, or the end. Returns the stream if it can take another message now.
pub(super) fn send(
    stream: Box<RangeStream>,
    message: Option<Bytes>,
    call: u32,
    replies: &mut Replies,
    calls: &mut Calls,
) -> Option<Box<RangeStream>> {
    match message.map(|message| replies.send_bytes(call, message)) {
        Some(..=QUEUE_BYTES) => return Some(stream),
        Some(_) => _ = calls.insert(call, Waiting::RangeStream(stream)),
        None => _ = replies.finish(call, Code::Ok.number(), ""),
    }
    None
}

impl Services {
    /// Sends messages until all are sent, or the stream must wait for its client or a worker.
    pub(super) fn feed_range(
        &mut self,
        stream: Box<RangeStream>,
        to: ReplyTo,
        replies: &mut Replies,
        calls: &mut Calls,
    ) -> Result<(), Status> {
        let (state, mut next) = (self.shared.published.load_full(), Some(stream));
        while let Some(mut stream) = next {
            let (budget, began, mut message) = (
                self.offload.budget(false, self.allowance(to.connection, replies)),
                Instant::now(),
                Vec::new(),
            );
            let has_message = stream.next(&state.store, &budget, &mut message);
            self.offload.observe(&budget, began.elapsed());
            if let Some(why) = budget.interruption() {
                let class = Class::of_page(stream.keys_left(&state.store), why);
                return self.offload.push(to, class, Work::Stream(stream), calls);
            }
            self.count_response(message.len());
            next = send(stream, has_message?.then(|| message.into()), to.stream, replies, calls);
        }
        Ok(())
    }

    /// Continues a stream whose client has read its queue.
    pub(super) fn go_on_with_range(&mut self, connection: u32, call: u32, client: &mut Client) {
        let Some(Waiting::RangeStream(stream)) = client.calls.remove(&call) else { return };
        let (to, replies) = (self.address(connection, call), client.connection.replies());
        if let Err(status) = self.feed_range(stream, to, replies, &mut client.calls) {
            self.end(to, &mut client.calls, replies, Some(&status));
        }
        self.touch(connection, client);
    }
}
