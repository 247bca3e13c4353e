//! Events in the form in which watchers are sent them: some left out, some with the key's previous record.

use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};

use super::Options;
use super::prefetch::{Gate, Previous};
use crate::event::{Event, EventBatch, EventKind};
use crate::kv::{put_varint, varint_len};
use crate::{Result, View};

/// Revisions share a response until their previous records have this many bytes. A short event can have a long one.
const PREVIOUS_BYTES_MAX: usize = 1 << 20;

/// The events of some revisions in order, and the previous records looked up so far. What is looked up or put
/// together here is shared by all watchers that want the same.
pub(super) struct EventList<'a> {
    events: Vec<(i64, &'a Event)>,
    with_previous: Vec<Option<Bytes>>,
}

impl<'a> EventList<'a> {
    pub(super) fn new(batches: impl IntoIterator<Item = &'a EventBatch>) -> EventList<'a> {
        let events = batches.into_iter().flat_map(|batch| {
            let revision = batch.revision;
            batch.events.iter().map(move |event| (revision, event))
        });
        EventList { events: events.collect(), with_previous: Vec::new() }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (u32, &'a Event)> {
        self.events.iter().enumerate().map(|(index, (_, event))| (index as u32, *event))
    }

    pub(super) fn revision(&self, index: u32) -> i64 {
        self.events[index as usize].0
    }

    /// Looks up the previous record of an event's key. This must be done before the event is sent to watchers
    /// that want that record.
    ///
    /// There is none for the put that created the key, nor if compaction has removed it.
    pub(super) fn look_up(&mut self, index: u32, view: &View) -> Result<()> {
        self.with_previous.resize(self.events.len(), None);
        if self.with_previous[index as usize].is_some() {
            return Ok(());
        }
        let event = self.events[index as usize].1;
        let previous = self.previous(index, view).map(|it| view.records().must_get(it.record)).transpose()?;
        self.with_previous[index as usize] = Some(match previous {
            Some(record) => with_previous(&event.encoded, record),
            None => event.encoded.clone(),
        });
        Ok(())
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
            let (revision, event) = self.events[index as usize];
            if (bytes > PREVIOUS_BYTES_MAX && revision > last)
                || self.must_prefetch(&wanted[at..], view, gate)
            {
                hits.retain(|(_, index)| self.revision(*index) < revision);
                return Ok(Some(revision));
            }
            self.look_up(index, view)?;
            bytes += self.with_previous[index as usize]
                .as_ref()
                .map_or(0, |both| both.len() - event.encoded.len());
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
    pub(super) fn select(&self, indexes: impl Iterator<Item = u32>, options: Options) -> Arc<[Bytes]> {
        let bytes = |index: u32| {
            if options.prev_kv {
                self.with_previous[index as usize].clone().expect("looked up before")
            } else {
                self.events[index as usize].1.encoded.clone()
            }
        };
        indexes.filter(|index| self.passes(*index, options)).map(bytes).collect()
    }
}

/// Appends the key's previous record to an encoded event: `prev_kv` is the last field, number 3.
fn with_previous(event: &Bytes, record: &[u8]) -> Bytes {
    let len = event.len() + 1 + varint_len(record.len() as u64) + record.len();
    let mut out = BytesMut::with_capacity(len);
    out.put_slice(event);
    out.put_u8(0x1a);
    put_varint(&mut out, record.len() as u64);
    out.put_slice(record);
    out.freeze()
}
