//! `etcdserverpb.KV`: checks, then the log or the published state.

use std::time::Instant;

use api::Status;
use api::error::Code;
use api::etcdserverpb::{CompactionRequest, DeleteRangeRequest, PutRequest, TxnRequest};
use api::methods::Method;
use bytes::Bytes;
use etcdserver::apply::policy::field;
use etcdserver::apply::quota;
use etcdserver::apply::request::{DeleteRange, Put, Range, Txn, to_propose};
use etcdserver::apply::validate;
use etcdserver::auth::Caller;
use etcdserver::effect::{Proposal, ReplyTo};
use etcdserver::read::{self, RangeStream};
use grpc::Replies;
use grpc::limits::SENT_MESSAGE_MAX_BYTES;
use prost::Message;

use super::client::{Calls, Client};
use super::{Clients, Handler, Read, Services, Waiting};
use crate::auth::{self, Credentials};
use crate::member::handle::State;

/// While more than this is queued for a streamed range, no more is read.
const STREAM_QUEUE_BYTES: usize = 1 << 20;
/// If reads have made more bytes of answers than this in one turn, lists wait for a turn of their own.
/// Otherwise the lists of one connection would delay everybody's gets. Reads of single keys never wait.
const TURN_ANSWER_BYTES: usize = 256 << 10;
/// Answers up to this length are copied into the output, and the next one is made in the same buffer.
const SHORT_ANSWER_BYTES: usize = 8 << 10;
/// An answer that is not copied keeps its buffer until the client has read it. One whose buffer is more than this
/// many times as long moves to one of its own length, because only the answer counts as unread.
const BUFFER_MAX_TIMES: usize = 4;
/// Long answers are made in pieces of this size, which are freed one by one as the client reads them.
const PIECE_BYTES: usize = 1 << 20;
/// When a piece has less room than this, the next key begins a new one. So a key of ordinary size still fits into
/// the piece before.
const KEY_ROOM_BYTES: usize = 16 << 10;
/// From this size on, a piece is sent as it is when it has no more room. Shorter ones grow, which copies them.
const PIECE_MIN_BYTES: usize = 64 << 10;

impl Handler<'_> {
    pub(super) fn put(&mut self, call: u32, message: &[u8]) -> Result<(), Status> {
        let put = Put::parse(message)?;
        let cost = quota::put_cost(&put);
        if self.exceeds_quota(cost) {
            return self.refuse_for_quota(call);
        }
        validate::put(&put)?;
        self.propose_at_cost(cost, call, field::PUT, to_propose::<PutRequest>(message, put.odd)?)
    }

    pub(super) fn delete_range(&mut self, call: u32, message: &[u8]) -> Result<(), Status> {
        let delete = DeleteRange::parse(message)?;
        validate::delete_range(&delete)?;
        self.propose(call, field::DELETE_RANGE, to_propose::<DeleteRangeRequest>(message, delete.odd)?)?;
        self.doubt_under_alarm(call)
    }

    pub(super) fn compact(&mut self, call: u32, message: &[u8]) -> Result<(), Status> {
        let request: CompactionRequest = api::wire::decode(Bytes::copy_from_slice(message))?;
        self.propose(call, field::COMPACTION, request.encode_to_vec().into())?;
        if request.physical {
            self.calls.insert(call, Waiting::PhysicalCompaction(request.revision));
        }
        Ok(())
    }

    pub(super) fn range(
        &mut self,
        replies: &mut Replies,
        call: u32,
        method: Method,
        message: &[u8],
    ) -> Result<(), Status> {
        let range = Range::parse(message)?;
        if method == Method::KvRangeStream {
            validate::range_stream(&range)?;
        } else {
            validate::range(&range)?;
        }
        self.read(replies, call, method, message, range.serializable)
    }

    pub(super) fn txn(&mut self, replies: &mut Replies, call: u32, message: &[u8]) -> Result<(), Status> {
        let txn = Txn::parse(message)?;
        let cost = quota::txn_cost(&txn);
        if self.exceeds_quota(cost) {
            return self.refuse_for_quota(call);
        }
        validate::txn(&txn, self.services.shared.config.max_txn_ops as usize)?;
        if txn.is_read_only() {
            return self.read(replies, call, Method::KvTxn, message, txn.is_serializable());
        }
        // Its answer is made when it is applied, which cannot wait for others to read theirs.
        if self.services.unread.is_full() && super::unread::reads_lists(&txn) {
            return Err(self.services.refuse_for_unread());
        }
        self.propose_at_cost(cost, call, field::TXN, to_propose::<TxnRequest>(message, txn.odd)?)?;
        if validate::may_keep_deleted(&txn) || self.may_split_members(&txn) {
            self.doubt_last(call)?;
        }
        Ok(())
    }

    /// Whether older members could carry out the last transaction of the batch although it must be refused.
    fn may_split_members(&self, txn: &Txn<'_>) -> bool {
        let last = self.services.turn.proposals.last();
        last.is_some_and(|last| read::may_split_members(&self.state().store, caller_of(last), txn))
    }

    /// Doubts the last request of the batch if older members could carry it out for somebody who has no right to it.
    pub(super) fn doubt_under_alarm(&mut self, call: u32) -> Result<(), Status> {
        if read::may_lack_checks(&self.state().store) { self.doubt_last(call) } else { Ok(()) }
    }

    /// Takes the last request out of the batch again, because Go's members could crash on it, or carry it
    /// out although the others refuse it. It is only proposed after a check that it would not be refused.
    fn doubt_last(&mut self, call: u32) -> Result<(), Status> {
        let Some(proposal) = self.services.turn.proposals.pop() else { return Ok(()) };
        let state = self.state();
        if state.store.reads_are_local {
            try_proposal(&state, &proposal)?;
            self.services.turn.proposals.push(proposal);
            return Ok(());
        }
        let to = self.reply_to(call);
        self.services.turn.reads.push(to);
        self.calls.insert(call, Waiting::Doubtful(proposal));
        Ok(())
    }

    /// Answers a read now if the published state will do, else lets it wait for a read index.
    pub(super) fn read(
        &mut self,
        replies: &mut Replies,
        call: u32,
        method: Method,
        message: &[u8],
        serializable: bool,
    ) -> Result<(), Status> {
        let state = self.state();
        if serializable || state.store.reads_are_local {
            let since = self.services.lap;
            if self.services.has_no_room(method, message) {
                let to = self.reply_to(call);
                self.wait_to_read(call, method, message, since);
                self.services.put_off(to);
                return Ok(());
            }
            self.services.reading = self.connection;
            let read = (method, since, &self.who);
            return self.services.serve_read(&state, read, message, replies, call, self.calls);
        }
        let to = self.reply_to(call);
        self.services.turn.reads.push(to);
        self.wait_to_read(call, method, message, Instant::now());
        Ok(())
    }

    fn wait_to_read(&mut self, call: u32, method: Method, message: &[u8], since: Instant) {
        let read = Read { method, request: Bytes::copy_from_slice(message), since, who: self.who.clone() };
        self.calls.insert(call, Waiting::Read(read));
    }
}

impl Services {
    /// Whether a read has to wait for a later turn.
    pub(super) fn has_no_room(&self, method: Method, request: &[u8]) -> bool {
        (self.answered_bytes > TURN_ANSWER_BYTES || self.unread.is_full())
            && super::unread::may_be_long(method, request)
    }

    /// Puts a read off to a turn of its own.
    pub(super) fn put_off(&mut self, to: ReplyTo) {
        self.lists.push_back(to);
        self.lists_wake.notify_one();
    }

    /// Answers one read that was put off. Returns whether there was one, and room for its answer.
    pub(crate) fn next_list(&mut self, clients: &mut Clients) -> bool {
        if self.unread.is_full() {
            return false;
        }
        let Some(to) = self.lists.pop_front() else { return false };
        self.answered_bytes = 0;
        self.deliver_read(to, clients);
        true
    }

    /// Answers a read from the published state, and measures it; `since` is when it came, `who` who reads.
    pub(super) fn serve_read(
        &mut self,
        state: &State,
        (method, since, who): (Method, Instant, &Credentials),
        request: &[u8],
        replies: &mut Replies,
        call: u32,
        calls: &mut Calls,
    ) -> Result<(), Status> {
        let identity = self.shared.auth.identify(&state.store.auth, who)?;
        let caller = auth::caller(identity.as_deref());
        match method {
            Method::KvRange => {
                let range = Range::parse(request)?;
                let mut last = self.buffer_for(&range);
                let mut pieces = Pieces::default();
                let served = read::range_in_pieces(&state.store, caller, &range, &mut last, &mut |out| {
                    if let Some(piece) = take_full(out) {
                        pieces.push(piece, SENT_MESSAGE_MAX_BYTES);
                    }
                });
                if served.is_err() {
                    // A partial answer is useless, and does not count.
                    (pieces, last) = Default::default();
                }
                let bytes = pieces.bytes + last.len();
                let first = pieces.kept.first().map_or(&last[..], |piece| piece);
                self.range_served(since, (call, &range), request.len(), &served, (first, bytes));
                served?;
                self.answered_bytes += bytes;
                if !range.end.is_empty() {
                    self.list_bytes = bytes + bytes / 16;
                }
                check_sendable(bytes)?;
                if pieces.kept.is_empty() {
                    self.send_whole(replies, call, last);
                } else {
                    pieces.kept.push(fitted(last).into());
                    replies.reply_pieces(call, pieces.kept);
                }
            }
            Method::KvTxn => {
                let txn = Txn::parse(request)?;
                let mut answer = Vec::new();
                let served = read::txn(&state.store, caller, &txn, &mut answer);
                self.txn_served(since, (call, &txn), request, &served, &answer);
                served?;
                self.answered_bytes += answer.len();
                replies.reply_bytes(call, answer.into());
            }
            Method::KvRangeStream => {
                let bytes = self.shared.config.max_request_bytes as usize;
                let mut stream = RangeStream::new(&state.store, caller, &Range::parse(request)?, bytes)?;
                let queued = replies.queued_bytes();
                let is_over = feed_range(state, &mut stream, replies, call)?;
                self.answered_bytes += replies.queued_bytes().saturating_sub(queued);
                if !is_over {
                    calls.insert(call, Waiting::RangeStream(Box::new(stream)));
                }
            }
            Method::MemberList => {
                let members = read::members(&state.store, caller)?;
                replies.reply(call, |out| super::cluster::encode_members(&state.store.ids, &members, out));
            }
            _ => unreachable!("only reads wait for a read index"),
        }
        Ok(())
    }

    /// A buffer for the answer to a range.
    fn buffer_for(&mut self, range: &Range<'_>) -> Vec<u8> {
        if range.end.is_empty() {
            return std::mem::take(&mut self.short_answer);
        }
        // Room for an answer as long as the last list, and a little more. If the buffer had to grow, it would
        // be copied.
        Vec::with_capacity(self.list_bytes.min(PIECE_BYTES))
    }

    /// Sends an answer that is in one buffer.
    fn send_whole(&mut self, replies: &mut Replies, call: u32, mut answer: Vec<u8>) {
        if answer.len() > SHORT_ANSWER_BYTES {
            replies.reply_bytes(call, fitted(answer).into());
            return;
        }
        replies.reply(call, |out| out.extend_from_slice(&answer));
        if answer.capacity() <= 2 * SHORT_ANSWER_BYTES {
            answer.clear();
            self.short_answer = answer;
        }
    }

    /// Continues a streamed range whose queue has room again.
    pub(super) fn go_on_with_range(&mut self, connection: u32, call: u32, clients: &mut Clients) {
        let Some(client) = clients.get_mut(&connection) else { return };
        let state = self.shared.published.load_full();
        let Client { connection: codec, calls, .. } = &mut **client;
        let Some(Waiting::RangeStream(stream)) = calls.get_mut(&call) else { return };
        let replies = codec.replies();
        match feed_range(&state, stream, replies, call) {
            Ok(false) => {}
            Ok(true) => {
                calls.remove(&call);
            }
            Err(status) => {
                calls.remove(&call);
                replies.finish(call, status.code, &status.message);
            }
        }
        self.touch(connection, client);
    }
}

/// The full pieces of a long answer. Once it is too long to be sent, only the first one is kept: a list of the whole
/// store could take more memory than there is, for nothing.
#[derive(Default)]
struct Pieces {
    kept: Vec<Bytes>,
    /// Length of all pieces, kept or not.
    bytes: usize,
}

impl Pieces {
    fn push(&mut self, piece: Bytes, bytes_max: usize) {
        self.bytes += piece.len();
        self.kept.push(piece);
        if self.bytes > bytes_max {
            self.kept.truncate(1);
        }
    }
}

/// Refuses an answer that is too long to be sent, in the words of Go's gRPC library.
fn check_sendable(bytes: usize) -> Result<(), Status> {
    const MAX: usize = SENT_MESSAGE_MAX_BYTES;
    if bytes <= MAX {
        return Ok(());
    }
    let text = format!("grpc: trying to send message larger than max ({bytes} vs. {MAX})");
    Err(Status::new(Code::ResourceExhausted, text))
}

/// Takes what is there of a long answer, if its buffer is full. The next buffer is larger, so that there are few.
fn take_full(piece: &mut Vec<u8>) -> Option<Bytes> {
    let has_room = piece.capacity() - piece.len() >= KEY_ROOM_BYTES;
    if piece.len() < PIECE_MIN_BYTES || (has_room && piece.len() < PIECE_BYTES) {
        return None;
    }
    let next = Vec::with_capacity((2 * piece.capacity()).min(PIECE_BYTES));
    Some(std::mem::replace(piece, next).into())
}

/// An answer without a buffer that is far too long for it.
fn fitted(mut answer: Vec<u8>) -> Vec<u8> {
    if answer.capacity() > BUFFER_MAX_TIMES * answer.len() {
        answer.shrink_to_fit();
    }
    answer
}

/// Checks whether a request would be refused in this state.
pub(super) fn try_proposal(state: &State, proposal: &Proposal) -> Result<(), Status> {
    read::try_request(&state.store, caller_of(proposal), proposal.field, &proposal.body)
}

/// Who has made a request.
fn caller_of(proposal: &Proposal) -> Caller<'_> {
    proposal.identity.as_deref().map_or(Caller::default(), |identity| Caller {
        name: &identity.username,
        revision: identity.auth_revision,
    })
}

/// Sends messages until enough is queued or all is sent. Returns whether all is sent.
fn feed_range(
    state: &State,
    stream: &mut RangeStream,
    replies: &mut Replies,
    call: u32,
) -> Result<bool, Status> {
    loop {
        let mut message = Vec::new();
        if !stream.next(&state.store, &mut message)? {
            replies.finish(call, Code::Ok.number(), "");
            return Ok(true);
        }
        if replies.send_bytes(call, message.into()) > STREAM_QUEUE_BYTES {
            return Ok(false);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A list after a shorter one, such as the first page after the last one, was copied again and again while its
    /// buffer grew.
    #[test]
    fn a_full_buffer_is_sent_and_does_not_grow() {
        let (mut piece, mut pieces) = (Vec::with_capacity(100_000), Vec::new());
        for _ in 0..1000 {
            let room = piece.capacity();
            piece.extend_from_slice(&[1; 1500]);
            assert_eq!(piece.capacity(), room);
            pieces.extend(take_full(&mut piece));
        }
        assert!(pieces.len() < 6);
        assert_eq!(pieces.iter().map(Bytes::len).sum::<usize>() + piece.len(), 1_500_000);
    }

    /// A list of a store larger than the longest message was made in memory as a whole, and then refused.
    #[test]
    fn an_answer_that_is_too_long_is_not_kept() {
        let mut pieces = Pieces::default();
        let mut kept = Vec::new();
        for first in 1..=5_u8 {
            pieces.push(vec![first; 10].into(), 30);
            kept.push(pieces.kept.len());
        }
        assert_eq!((kept, pieces.bytes, pieces.kept[0][0]), (vec![1, 2, 3, 1, 1], 50, 1));
        assert_eq!(check_sendable(SENT_MESSAGE_MAX_BYTES), Ok(()));
        let refused = check_sendable(SENT_MESSAGE_MAX_BYTES + 1).unwrap_err();
        assert_eq!(
            refused.message,
            "grpc: trying to send message larger than max (2147483648 vs. 2147483647)"
        );
    }

    /// A list gets a buffer as long as the last one was. After a long list, a short one that nobody read held a
    /// megabyte, of which a fiftieth counted.
    #[test]
    fn an_unread_answer_does_not_keep_a_buffer_that_is_much_longer() {
        let capacity_for = |len: usize| {
            let mut answer = Vec::with_capacity(PIECE_BYTES);
            answer.resize(len, 1);
            let answer = fitted(answer);
            assert_eq!(answer.len(), len);
            answer.capacity()
        };
        assert!(capacity_for(20_000) <= 20_000 * BUFFER_MAX_TIMES);
        assert!(capacity_for(PIECE_BYTES / 2) >= PIECE_BYTES, "a copy would save little");
    }
}
