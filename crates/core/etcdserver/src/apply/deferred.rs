//! The response to a write whose ranges or previous records were too expensive to read during apply.
//!
//! Reading changes nothing, so only the client needs to wait for it. Each read keeps a view of the store as the request
//! had left it at that point, and another thread completes it later, within the memory budget.

use api::Status;
use api::wire::{Fields, Value};
use mvcc::{Budget, RangeQuery, View, WriteTxn};

use super::Failure;
use super::reply::{Reply, put_bytes, put_number};
use super::txn::{ANSWER_MAX_BYTES, Reader, nest, range_pieces, reserve_for_long};

/// Fields of `TxnResponse` and of `ResponseOp`.
const RESPONSES: u32 = 3;
const RESPONSE_RANGE: u32 = 1;
const RESPONSE_PUT: u32 = 2;
const RESPONSE_DELETE: u32 = 3;
const RESPONSE_TXN: u32 = 4;

/// Whether a read that has failed during apply can be left to the response. A corrupt page then fails only that response,
/// instead of stopping the member.
pub(super) fn may_defer(error: &mvcc::Error) -> bool {
    matches!(error, mvcc::Error::Interrupted | mvcc::Error::File(bolt::Error::Corrupt(_)))
}

/// The write has been applied, so the code is never `Unavailable`, after which some clients repeat it.
fn status(failure: Failure, is_no_op: bool) -> Status {
    match failure {
        Failure::Refused(error) => error.into(),
        Failure::Fatal(error) if is_no_op => {
            Status::unknown(format!("the request changed nothing, and its response cannot be read: {error}"))
        }
        Failure::Fatal(error) => {
            Status::unknown(format!("the request was applied, but its response cannot be read: {error}"))
        }
    }
}

/// A range that has not been read yet.
#[derive(Clone, Debug)]
pub(crate) struct DeferredRange {
    pub(crate) view: View,
    pub(crate) query: RangeQuery,
}

impl DeferredRange {
    /// Defers reading the records that a write is about to replace, unless the budget suffices for them.
    pub(super) fn of_previous(
        txn: &WriteTxn<'_>,
        query: RangeQuery,
        budget: &Budget,
    ) -> Result<Option<DeferredRange>, Failure> {
        let query = RangeQuery { verifies: true, ..query };
        match txn.affords(&query, budget) {
            Ok(true) => Ok(None),
            Err(error) if !may_defer(&error) => Err(error.into()),
            Ok(false) | Err(_) => Ok(Some(DeferredRange { view: txn.view(), query })),
        }
    }

    /// Appends the missing fields of the response that has this field number in `ResponseOp`.
    fn read(self, response: u32, budget: &Budget, out: &mut Vec<u8>) -> Result<(), Failure> {
        if response == RESPONSE_RANGE {
            return range_pieces(&Reader::View(&self.view), &self.query, budget, out, &mut reserve_for_long)
                .map(drop);
        }
        let tag = if response == RESPONSE_PUT { 0x12 } else { 0x1a };
        self.view.range_within(&self.query, budget, &mut |record| {
            put_bytes(out, tag, record);
            reserve_for_long(out);
        })?;
        Ok(())
    }
}

/// A write that has been applied, and whose response lacks some records.
#[derive(Clone, Debug)]
pub struct Deferred {
    /// The response without them.
    pub(super) reply: Reply,
    /// One element for each range, put and deletion in the response, in order.
    ranges: Vec<Option<DeferredRange>>,
}

impl PartialEq for Deferred {
    fn eq(&self, other: &Deferred) -> bool {
        std::ptr::eq(self, other)
    }
}

impl Deferred {
    /// The reply itself if nothing is left to read.
    pub(super) fn wrap<R>(reply: Reply, ranges: R) -> Reply
    where
        R: AsRef<[Option<DeferredRange>]> + Into<Vec<Option<DeferredRange>>>,
    {
        if ranges.as_ref().iter().all(Option::is_none) {
            return reply;
        }
        Reply::Deferred(Box::new(Deferred { reply, ranges: ranges.into() }))
    }

    /// See [`Reply::is_no_op`].
    pub fn is_no_op(&self) -> bool {
        self.reply.is_no_op()
    }

    /// Reads the records, and returns the complete response.
    pub fn finish(self, budget: &Budget) -> Result<Reply, Status> {
        let is_no_op = self.is_no_op();
        let status = |failure| status(failure, is_no_op);
        let (mut out, mut ranges) = (Vec::new(), self.ranges.into_iter());
        if let Reply::Txn { revision, succeeded, has_written, responses } = self.reply {
            fill_txn(&responses, &mut ranges, budget, &mut out).map_err(status)?;
            return Ok(Reply::Txn { revision, succeeded, has_written, responses: out.into() });
        }
        self.reply.encode_body(&mut out);
        let response = if matches!(self.reply, Reply::Put { .. }) { RESPONSE_PUT } else { RESPONSE_DELETE };
        ranges.flatten().try_for_each(|range| range.read(response, budget, &mut out)).map_err(status)?;
        Ok(Reply::Encoded { revision: self.reply.revision(), body: out.into() })
    }
}

type Ranges = std::vec::IntoIter<Option<DeferredRange>>;

/// Copies the fields of a `TxnResponse`, with the results of the deferred ranges.
fn fill_txn(encoded: &[u8], ranges: &mut Ranges, budget: &Budget, out: &mut Vec<u8>) -> Result<(), Failure> {
    for field in Fields::new(encoded) {
        let field = field.expect("apply has encoded it");
        let tag = (field.number << 3) as u8;
        match field.value {
            Value::Bytes(op) if field.number == RESPONSES => {
                nest(out, tag | 2, |out| fill_op(op, ranges, budget, out))?;
            }
            Value::Bytes(header) => put_bytes(out, tag | 2, header),
            Value::Varint(succeeded) => put_number(out, tag, succeeded),
            _ => unreachable!("a TxnResponse has no other fields"),
        }
    }
    Ok(())
}

/// The same for a `ResponseOp`.
fn fill_op(encoded: &[u8], ranges: &mut Ranges, budget: &Budget, out: &mut Vec<u8>) -> Result<(), Failure> {
    let Some(field) = Fields::new(encoded).next() else { return Ok(()) };
    let field = field.expect("apply has encoded it");
    let Value::Bytes(response) = field.value else { unreachable!("every response is a message") };
    nest(out, (field.number << 3) as u8 | 2, |out| {
        if field.number == RESPONSE_TXN {
            return fill_txn(response, ranges, budget, out);
        }
        out.extend_from_slice(response);
        let deferred = ranges.next().flatten();
        // Beyond the limit the response will be rejected, whatever follows.
        if let Some(range) = deferred.filter(|_| out.len() <= ANSWER_MAX_BYTES) {
            range.read(field.number, budget, out)?;
        }
        Ok(())
    })
}
