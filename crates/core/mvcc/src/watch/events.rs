//! Events in the form in which watchers are sent them: some left out, some with the key's previous record.

use std::sync::Arc;

use api::wire::{message_len, put_length};
use bytes::Bytes;

use super::Options;
use super::prefetch::{Gate, Previous};
use crate::event::{Event, EventBatch, EventKind};
use crate::{Result, Revision, View};

/// Revisions share a response until their previous records have this many bytes. A short event can have a long one.
const PREVIOUS_BYTES_MAX: usize = 1 << 20;
/// The last field of `mvccpb.Event`.
const PREV_KV: u32 = 3;

/// An event for a watcher. Its previous record stays in the store until the response is encoded, because those of one
/// deletion can exceed all memory.
#[derive(Clone, Debug)]
pub struct WatchEvent {
    /// Its main revision.
    pub revision: i64,
    /// The encoded `mvccpb.Event` without the previous record.
    pub current: Bytes,
    previous: Option<Arc<PreviousRecord>>,
}

#[derive(Debug)]
struct PreviousRecord {
    view: View,
    revision: Revision,
    len: usize,
}

impl WatchEvent {
    /// The length of the whole `mvccpb.Event`.
    pub fn encoded_len(&self) -> usize {
        self.current.len() + self.previous.as_ref().map_or(0, |previous| message_len(PREV_KV, previous.len))
    }

    /// Appends what follows [`WatchEvent::current`]. It fails if the file cannot be read.
    pub fn put_previous(&self, out: &mut Vec<u8>) -> Result<()> {
        if let Some(previous) = &self.previous {
            put_length(PREV_KV, previous.len, out);
            out.extend_from_slice(previous.view.records().must_get(previous.revision)?);
        }
        Ok(())
    }

    /// A copy of the whole `mvccpb.Event`.
    pub fn encode(&self) -> Result<Bytes> {
        let mut out = self.current.to_vec();
        self.put_previous(&mut out)?;
        Ok(out.into())
    }
}

/// The events of some revisions in order, and the previous records looked up so far. What is looked up or put
/// together here is shared by all watchers that want the same.
pub(super) struct EventList<'a> {
    events: Vec<(i64, &'a Event)>,
    previous_records: Vec<Option<Arc<PreviousRecord>>>,
}

impl<'a> EventList<'a> {
    pub(super) fn new(batches: impl IntoIterator<Item = &'a EventBatch>) -> EventList<'a> {
        let events = batches.into_iter().flat_map(|batch| {
            let revision = batch.revision;
            batch.events.iter().map(move |event| (revision, event))
        });
        EventList { events: events.collect(), previous_records: Vec::new() }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (u32, &'a Event)> {
        self.events.iter().enumerate().map(|(index, (_, event))| (index as u32, *event))
    }

    pub(super) fn revision(&self, index: u32) -> i64 {
        self.events[index as usize].0
    }

    /// Looks up the previous record of an event's key. This must be done before the event is sent to watchers
    /// that want that record. Returns its length.
    ///
    /// There is none for the put that created the key, nor if compaction has removed it.
    pub(super) fn look_up(&mut self, index: u32, view: &View) -> Result<usize> {
        self.previous_records.resize(self.events.len(), None);
        let Some(Previous { record: revision, .. }) = self.previous(index, view) else { return Ok(0) };
        let len = view.records().must_get(revision)?.len();
        self.previous_records[index as usize] =
            Some(Arc::new(PreviousRecord { view: view.clone(), revision, len }));
        Ok(len)
    }

    fn previous(&self, index: u32, view: &View) -> Option<Previous> {
        let (revision, event) = self.events[index as usize];
        assert!(revision <= view.revision() + 1, "the view has the state before the event");
        if (event.kind == EventKind::Put && event.created) || revision <= view.compact_revision() {
            return None;
        }
        view.key_state(event.key(), revision - 1).map(|state| Previous { revision, record: state.modified })
    }

    /// Whether the first of these events must wait for its previous record. If so, those of all are prefetched.
    fn must_prefetch(&self, indexes: &[u32], view: &View, gate: &mut Gate) -> bool {
        let is_missing = gate.prefetched_until(self.revision(indexes[0])).is_none()
            && gate.samples()
            && self.previous(indexes[0], view).is_some_and(|previous| gate.misses(view, previous.record));
        if is_missing {
            gate.prefetch_previous(
                view,
                indexes.iter().filter_map(|index| self.previous(*index, view)).collect(),
            );
        }
        is_missing
    }

    /// Looks up the previous records of the hits whose group wants them. If they are too long for one response, or not in
    /// the page cache, removes the hits from some revision on, and returns that revision.
    pub(super) fn look_up_for(
        &mut self,
        hits: &mut Vec<(u32, u32)>,
        wants_previous: impl Fn(u32) -> bool,
        view: &View,
        gate: &mut Gate,
    ) -> Result<Option<i64>> {
        let groups = hits.chunk_by(|a, b| a.0 == b.0).filter(|hits| wants_previous(hits[0].0));
        let mut wanted: Vec<u32> = groups.flatten().map(|(_, index)| *index).collect();
        wanted.sort_unstable();
        wanted.dedup();
        let (mut bytes, mut last) = (0, 0);
        for (at, index) in wanted.iter().copied().enumerate() {
            let revision = self.revision(index);
            if (bytes > PREVIOUS_BYTES_MAX && revision > last)
                || self.must_prefetch(&wanted[at..], view, gate)
            {
                hits.retain(|(_, index)| self.revision(*index) < revision);
                return Ok(Some(revision));
            }
            bytes += self.look_up(index, view)?;
            last = revision;
        }
        Ok(None)
    }

    /// Whether these options let an event through.
    pub(super) fn passes(&self, index: u32, options: Options) -> bool {
        match self.events[index as usize].1.kind {
            EventKind::Put => !options.no_put,
            EventKind::Delete => !options.no_delete,
        }
    }

    /// The events among `indexes` that these options let through. Previous records must have been looked up.
    pub(super) fn select(&self, indexes: impl Iterator<Item = u32>, options: Options) -> Arc<[WatchEvent]> {
        let event = |index: u32| {
            let (revision, event) = self.events[index as usize];
            let previous = if options.prev_kv { self.previous_records[index as usize].clone() } else { None };
            WatchEvent { revision, current: event.encoded.clone(), previous }
        };
        indexes.filter(|index| self.passes(*index, options)).map(event).collect()
    }
}
