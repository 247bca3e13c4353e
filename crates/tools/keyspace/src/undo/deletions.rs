//! Repeats the deletions that an undo has overwritten.
//!
//! No comparison shows that an absent key has existed meanwhile, so the guard of a restore holds again after another
//! client has created and deleted the key. Only the history shows that, and only after the write.
//!
//! Invariants:
//! - A repeated deletion is guarded by the revision of the restore. No other write has that, so one pass is enough.
//! - Only confirmed writes are taken back. A later run cannot tell a restore from another client's put of the same
//!   value, so it lists such a key and leaves it alone.

use bytes::Bytes;

use super::RULES;
use crate::apply::{Applied, OnRejection, Rejection, apply};
use crate::changes::{Executor, Item, Live, Query, Selection};
use crate::cluster::Cluster;
use crate::index::{Builder, Index};
use crate::plan::Plan;
use crate::revisions::Revisions;
use crate::spool::Spool;
use crate::stored::{Stored, Values};
use crate::{Entry, Error};

/// From the first revision of another client to the last write. `None` if no restore can have followed a deletion.
pub(super) fn query<'a>(prefix: &'a [u8], read_up_to: i64, applied: &Applied) -> Option<Query<'a>> {
    let first = applied.revisions.range_of(read_up_to + 1).map_or(read_up_to, |own| *own.end()) + 1;
    let last = *applied.revisions.span()?.end();
    (applied.created > 0 && first < last).then_some(Query {
        selection: Selection::Prefix(prefix),
        first,
        last,
    })
}

/// Deletes the keys that another client had changed before they were restored, and corrects `applied`.
pub(super) fn repeat(
    executor: Executor<'_>,
    cluster: Cluster<'_>,
    query: Query<'_>,
    applied: &mut Applied,
    on_rejection: OnRejection,
) -> Result<(), Error> {
    let (mut events, mut unchecked) = (Builder::default(), Revisions::default());
    for item in Live::new(executor, cluster, query) {
        match item? {
            Item::Change(change) => {
                let key = Bytes::copy_from_slice(&change.kv.key);
                events.add(Entry { key, position: change.revision(), ..Entry::default() })?;
            }
            Item::Missing(gap) => unchecked.insert(gap),
            Item::Searched(..) | Item::Compacted(_) => {}
        }
    }
    let index = tombstones(&events.finish()?, &applied.revisions)?;
    let deletions = Stored { revision: query.last, index, values: Values::Spooled(Spool::default()) };
    let plan = executor.block_on(Plan::new(cluster, &deletions, RULES)).map_err(|error| match error {
        // Its message claims that nothing was changed.
        Error::Compare(error) => Error::Cluster(error),
        error => error,
    })?;
    // A key that is rejected here has a still later write, which wins.
    let repeated = executor.block_on(apply(cluster, &deletions, &plan, |_, _| {}));
    repeated.revisions.ranges().iter().for_each(|range| applied.revisions.insert(range.clone()));
    repeated.failure.map_or(Ok(()), Err)?;
    for entry in deletions.index.entries() {
        on_rejection(&entry?.key, Rejection::Deleted);
        applied.created -= 1;
        applied.rejected += 1;
    }
    if unchecked.span().is_some() { Err(Error::Unchecked(unchecked)) } else { Ok(()) }
}

/// A guarded deletion for each write in `own` that follows another event of its key. An undo writes a key only once.
fn tombstones(events: &Index, own: &Revisions) -> Result<Index, Error> {
    let (mut tombstones, mut previous) = (Builder::default(), None);
    for event in events.entries() {
        let event = event?;
        let is_first = previous.replace(event.key.clone()).is_none_or(|key| key != event.key);
        if !is_first && own.range_of(event.position).is_some() {
            tombstones.add(Entry { guard: Some(event.position), is_tombstone: true, ..event })?;
        }
    }
    tombstones.finish()
}
