//! History for watchers that are behind: the events of past transactions, read from records in bounded pieces.

use crate::error::Result;
use crate::event::{Arena, Event, EventBatch};
use crate::kv::KeyValue;
use crate::range::decode;
use crate::records::{Records, Stored};
use crate::{Error, Revision};

/// A piece of history.
#[derive(Debug)]
pub struct History {
    /// Transactions in order, each whole.
    pub batches: Vec<EventBatch>,
    /// The first transaction that was not looked at: where to continue.
    pub next: i64,
    /// How many records were examined, wanted or not.
    pub examined: usize,
}

/// Most records that are looked at for one piece, wanted or not. Transactions are not split.
pub(crate) const RECORDS_MAX: usize = 5_000;
/// An event that is longer than this is mostly a value, which costs little more than a copy.
const LARGE_BYTES: usize = 16 << 10;
/// Beyond [`LARGE_BYTES`] this many bytes count as one, so that a few very long values still come as one
/// piece, as in etcd.
const LARGE_SHARE: usize = 32;

/// What an event of this length takes from the budget of a piece.
fn cost(len: usize) -> usize {
    len.min(LARGE_BYTES) + len.saturating_sub(LARGE_BYTES) / LARGE_SHARE
}

/// Reads whole transactions from `from` to `to`, about `budget` bytes of them; see [`LARGE_SHARE`].
pub(crate) fn read(
    records: Records<'_>,
    from: i64,
    to: i64,
    budget: usize,
    wanted: &mut dyn FnMut(&[u8]) -> bool,
) -> Result<History> {
    let mut reader = Reader {
        arena: Arena::default(),
        batches: Vec::new(),
        bytes: 0,
        seen: 0,
        last: from - 1,
        next: to + 1,
    };
    let mut failed = None;
    records.walk(Revision::new(from.max(0), 0), &mut |stored| {
        if stored.revision.main > to {
            return false;
        }
        if stored.revision.main > reader.last && (reader.bytes > budget || reader.seen >= RECORDS_MAX) {
            reader.next = stored.revision.main;
            return false;
        }
        match reader.take(stored, wanted) {
            Ok(()) => true,
            Err(error) => {
                failed = Some(error);
                false
            }
        }
    })?;
    match failed {
        Some(error) => Err(error),
        None => Ok(History { batches: reader.batches, next: reader.next.max(from), examined: reader.seen }),
    }
}

/// The events of one key, given its changes as the key index has them. `None` if they are more than `budget` bytes.
pub(crate) fn of_key(
    records: Records<'_>,
    key: &[u8],
    changes: &[(Revision, bool)],
    budget: usize,
    arena: &mut Arena,
) -> Result<Option<Vec<EventBatch>>> {
    let (mut batches, mut bytes) = (Vec::with_capacity(changes.len()), 0);
    for &(revision, is_deletion) in changes {
        let event = if is_deletion {
            Event::delete(arena, key, revision.main)
        } else {
            let record = records.must_get(revision)?;
            Event::stored_put(arena, record, &decode(record, revision)?)
        };
        bytes += cost(event.encoded.len());
        if bytes > budget {
            return Ok(None);
        }
        append(&mut batches, revision.main, event);
    }
    Ok(Some(batches))
}

fn append(batches: &mut Vec<EventBatch>, revision: i64, event: Event) {
    match batches.last_mut() {
        Some(batch) if batch.revision == revision => batch.events.push(event),
        _ => batches.push(EventBatch { revision, events: vec![event] }),
    }
}

struct Reader {
    arena: Arena,
    batches: Vec<EventBatch>,
    bytes: usize,
    seen: usize,
    last: i64,
    next: i64,
}

impl Reader {
    fn take(&mut self, stored: Stored<'_>, wanted: &mut dyn FnMut(&[u8]) -> bool) -> Result<()> {
        let Stored { revision, tombstone, value } = stored;
        self.seen += 1;
        self.last = revision.main;
        let not_a_key =
            |_| Error::Corrupt(format!("the record of revision {revision} is not a valid key-value pair"));
        let key = KeyValue::key_of(value).map_err(not_a_key)?;
        if !wanted(key) {
            return Ok(());
        }
        let event = if tombstone {
            Event::delete(&mut self.arena, key, revision.main)
        } else {
            Event::stored_put(&mut self.arena, value, &decode(value, revision)?)
        };
        self.bytes += cost(event.encoded.len());
        append(&mut self.batches, revision.main, event);
        Ok(())
    }
}
