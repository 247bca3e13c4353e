//! Nested transactions without recursion.
//!
//! A committed entry must be applied, and only the flags of the member that proposed it limit its depth. So no code that
//! reads entries may use stack in proportion to that depth.

use std::ops::Deref;

use api::wire::Malformed;

use super::request::{NESTING_MAX, Op, Txn};

/// The transaction of an entry, which can have any depth. Traverse it with [`Walk`].
pub struct LoggedTxn<'a> {
    txn: Txn<'a>,
    levels: usize,
}

impl<'a> LoggedTxn<'a> {
    /// Reads the request of an entry.
    pub fn parse(bytes: &'a [u8]) -> Result<LoggedTxn<'a>, Malformed> {
        let mut logged = LoggedTxn { txn: Txn::default(), levels: 0 };
        logged.levels = logged.txn.parse_levels(bytes, usize::MAX)?;
        Ok(logged)
    }

    /// Whether this process would have accepted it. Otherwise no client waits here, whatever its request id says.
    pub(super) fn may_have_client(&self) -> bool {
        self.levels <= NESTING_MAX
    }
}

impl<'a> Deref for LoggedTxn<'a> {
    type Target = Txn<'a>;

    fn deref(&self) -> &Txn<'a> {
        &self.txn
    }
}

impl Drop for LoggedTxn<'_> {
    /// The compiler's destructor is recursive.
    fn drop(&mut self) {
        let mut detached: Vec<Txn<'_>> = self.txn.nested_mut().map(std::mem::take).collect();
        while let Some(mut txn) = detached.pop() {
            detached.extend(txn.nested_mut().map(std::mem::take));
        }
    }
}

/// A depth-first traversal of operations. It allocates only for nested transactions.
pub struct Walk<I> {
    current: I,
    outer: Vec<I>,
}

impl<'t, 'a: 't, I: Iterator<Item = &'t Op<'a>>> Walk<I> {
    /// The operations that `select` returns for a transaction, and for each transaction among them.
    pub fn through(
        txn: &'t Txn<'a>,
        mut select: impl FnMut(&'t Txn<'a>) -> I,
    ) -> impl Iterator<Item = &'t Op<'a>> {
        let mut walk = Walk::new(select(txn));
        std::iter::from_fn(move || {
            let op = walk.next_op()?;
            if let Op::Txn(nested) = op {
                walk.enter(select(nested));
            }
            Some(op)
        })
    }

    pub(super) fn new(ops: I) -> Walk<I> {
        Walk { current: ops, outer: Vec::new() }
    }

    /// Visits these operations before the remaining ones.
    pub(super) fn enter(&mut self, ops: I) {
        self.outer.push(std::mem::replace(&mut self.current, ops));
    }

    pub(super) fn next_op(&mut self) -> Option<&'t Op<'a>> {
        loop {
            match self.current.next() {
                None => self.current = self.outer.pop()?,
                op => return op,
            }
        }
    }
}
