//! Runs of tombstones, which keep a large deletion small in memory.
//!
//! A run is the encoded events of consecutive deletions in one revision. Each event contains its stored tombstone
//! (`event.rs`), so the write buffer and the batch for the file need one entry for a run instead of one for each key.

use std::ops::Range;

use crate::Revision;
use crate::event::{Arena, DELETE_PREFIX, Event};
use crate::kv::{KeyValue, take_varint};
use crate::write_buf::WriteBuf;

/// A run ends once it has this size, which wastes little at the end of an arena's chunk.
const RUN_BYTES: usize = 4 << 10;

/// Where one deletion is in its run.
pub(crate) struct Span {
    event: Range<usize>,
    pub(crate) tombstone: Range<usize>,
}

/// The deletions of a run.
pub(crate) fn spans(run: &[u8]) -> impl Iterator<Item = Span> {
    let mut end = 0;
    std::iter::from_fn(move || {
        let mut rest = run.get(end + DELETE_PREFIX.len()..)?;
        let len = take_varint(&mut rest).expect("an event has a length") as usize;
        let key = KeyValue::key_of(&rest[..len]).expect("an event has a valid record");
        let (start, record_at) = (end, run.len() - rest.len());
        end = record_at + len;
        let tombstone_len = KeyValue { key, ..KeyValue::default() }.encoded_len();
        Some(Span { event: start..end, tombstone: record_at..record_at + tombstone_len })
    })
}

/// The latest deletions of a transaction. Its own reads find them in the index.
#[derive(Default)]
pub(crate) struct OpenRun {
    encoded: Vec<u8>,
    count: u16,
}

impl OpenRun {
    pub(crate) fn count(&self) -> usize {
        usize::from(self.count)
    }

    pub(crate) fn is_full(&self) -> bool {
        self.encoded.len() >= RUN_BYTES
    }

    pub(crate) fn push(&mut self, key: &[u8], main: i64) {
        let kv = KeyValue { key, mod_revision: main, ..KeyValue::default() };
        self.encoded.reserve(Event::delete_len(&kv));
        Event::encode_delete(&kv, &mut self.encoded);
        self.count += 1;
    }

    /// Moves the deletions to the write buffer and to the events of revision `main`.
    pub(crate) fn close(
        &mut self,
        main: i64,
        arena: &mut Arena,
        buffer: &mut WriteBuf,
        events: &mut Vec<Event>,
    ) {
        if self.count == 0 {
            return;
        }
        let (first, run) = (Revision::new(main, events.len() as i64), arena.copy(&self.encoded));
        for Span { event, tombstone } in spans(&run) {
            let record_len = event.end - tombstone.start;
            events.push(Event::of_delete(run.slice(event), record_len));
            if self.count == 1 {
                buffer.append(first, true, run.slice(tombstone));
            }
        }
        if self.count > 1 {
            buffer.append_run(first, self.count, run);
        }
        self.encoded.clear();
        self.count = 0;
    }
}
