//! The response to a transaction whose ranges were too expensive to read during apply.
//!
//! Ranges change nothing, so only the client needs to wait for them. Each keeps a view of the store as the transaction
//! had left it at that point, and another thread reads it later.

use api::Status;
use api::wire::{Fields, Value};
use bytes::Bytes;
use mvcc::{Budget, RangeQuery, View};

use super::Failure;
use super::reply::{Reply, put_bytes, put_number};
use super::txn::{ANSWER_MAX_BYTES, Reader, nest, range_pieces, reserve_for_long};

/// Fields of `TxnResponse` and of `ResponseOp`.
const RESPONSES: u32 = 3;
const RESPONSE_RANGE: u32 = 1;
const RESPONSE_TXN: u32 = 4;

/// A range that has not been read yet.
#[derive(Clone, Debug)]
pub(crate) struct DeferredRange {
    pub(crate) view: View,
    pub(crate) query: RangeQuery,
}

/// A transaction that has been applied, and whose response lacks the results of some ranges.
#[derive(Clone, Debug)]
pub struct DeferredTxn {
    pub(super) revision: i64,
    /// Whether its comparisons held.
    pub succeeded: bool,
    /// The encoded `responses` fields. The response of a deferred range has only its header.
    pub(super) responses: Bytes,
    /// One element for each range in `responses`, in order.
    pub(super) ranges: Vec<Option<DeferredRange>>,
}

impl PartialEq for DeferredTxn {
    fn eq(&self, other: &DeferredTxn) -> bool {
        std::ptr::eq(self, other)
    }
}

impl DeferredTxn {
    /// Reads the ranges, and returns the complete response.
    pub fn finish(self, budget: &Budget) -> Result<Reply, Status> {
        let mut out = Vec::new();
        fill_txn(&self.responses, &mut self.ranges.into_iter(), budget, &mut out)
            .map_err(crate::read::status)?;
        Ok(Reply::Txn { revision: self.revision, succeeded: self.succeeded, responses: out.into() })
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
        let deferred = if field.number == RESPONSE_RANGE { ranges.next().flatten() } else { None };
        // Beyond the limit the response will be rejected, whatever follows.
        if let Some(range) = deferred.filter(|_| out.len() <= ANSWER_MAX_BYTES) {
            range_pieces(&Reader::View(&range.view), &range.query, budget, out, &mut reserve_for_long)?;
        }
        Ok(())
    })
}
