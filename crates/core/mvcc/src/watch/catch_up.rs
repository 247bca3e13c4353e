//! Watchers that are behind, and the history that they are sent.
//!
//! History is read in pieces from a view. All watchers whose position lies in a piece share it: they are sent
//! what it holds for them from their position on, and their new position is its end. So watchers that were
//! apart go on together. Pieces are read alternately for the watcher that misses least, which is soon done,
//! and for a sweep that goes through all positions in ascending order and starts over. So a watcher that
//! misses a lot delays nobody, and is not delayed by a steady flow of others that miss little.
//!
//! A watcher that has been sent [`QUANTUM_BYTES`] rests until the others have had theirs. Otherwise a watcher of quiet keys
//! would advance only as fast as its client reads the events of a busy one.
//!
//! A piece costs time for every watcher in it. So when very many are behind, as after an outage, those of single keys are
//! first served one by one from the key index.
//!
//! Invariants:
//! - a watcher here has been sent every event before its position, and none from it on;
//! - a response's header never names a revision of which its watcher is still to get events;
//! - a position is never above the hub's revision: a watcher that gets there leaves.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::events::{EventList, WatchEvent};
use super::group::Matcher;
use super::hub::{Hub, Watcher};
use super::prefetch::{Gate, PARALLEL_READS};
use super::{HubOutput, Kind, Map, Options};
use crate::event::Arena;
use crate::{RangeEnd, Result, View};

/// Most revisions in one response, as in etcd.
pub(super) const REVISIONS_PER_RESPONSE: usize = 1000;
/// Most bytes of events in one piece of history, apart from whole revisions and long values. This bounds the
/// time of one step.
const PIECE_BYTES: usize = 256 << 10;
/// Every piece counts as at least this many bytes, so that one with few events is not free.
const STEP_BYTES: usize = 16 << 10;
/// What examining a record counts as. Watchers of keys that rarely change get few bytes, but cost as much time.
const RECORD_BYTES: usize = PIECE_BYTES.div_ceil(crate::history::RECORDS_MAX);
/// Most bytes sent to one stream in one call, apart from one response. The other watchers of the stream wait.
const STREAM_BYTES: usize = 2 << 20;
/// The same for all streams that share a piece.
const FAN_OUT_BYTES: usize = 16 << 20;

/// The bytes of history that a watcher is sent in one cycle, apart from one piece.
pub(super) const QUANTUM_BYTES: usize = 512 << 10;
/// A cycle ends after this many calls even if some watchers are not resting. A call that sends little counts as several, so
/// that a long search for rare events leaves no stream idle.
const CYCLE_CALLS: usize = 512;
const SEARCH_CALLS: usize = 32;

/// From this many watchers on, a piece would take too long.
pub(super) const FLOOD_WATCHERS: usize = 1_024;
/// What a watcher that is served from the key index counts as besides its events, and what each event does.
const WATCHER_BYTES: usize = 512;
const EVENT_BYTES: usize = 64;
/// During a flood, every so many calls still read pieces, so that the watchers of ranges make progress.
const FLOOD_PIECES_EACH: u32 = 4_096;

/// Watchers that are sent history.
pub(super) struct Behind {
    matcher: Matcher<BTreeSet<u32>>,
    positions: BTreeSet<(i64, u32)>,
    /// Watchers of single keys that have not been looked up in the key index.
    singles: BTreeSet<u32>,
    /// Calls during floods so far.
    flood_steps: u32,
    /// Watchers that wait only for the next cycle.
    pub(super) resting: BTreeSet<u32>,
    /// The calls for which they have waited.
    cycle_calls: usize,
    /// Where the sweep continues.
    sweep: i64,
    /// Whether the next piece is for the watcher that misses least, and not for the sweep.
    nearest_next: bool,
    pub(super) history: Gate,
    pub(super) previous: Gate,
    /// The piece that waits for a prefetch. It is read next, or the prefetches of two pieces could displace each other.
    interrupted: Option<i64>,
    /// How many of the first `singles` have been prefetched.
    prefetched_singles: usize,
}

impl Behind {
    pub(super) fn new() -> Behind {
        Behind {
            matcher: Matcher::new(),
            positions: BTreeSet::new(),
            singles: BTreeSet::new(),
            flood_steps: 0,
            resting: BTreeSet::new(),
            cycle_calls: 0,
            sweep: 0,
            nearest_next: true,
            history: Gate::default(),
            previous: Gate::default(),
            interrupted: None,
            prefetched_singles: 0,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.positions.len()
    }

    pub(super) fn has_work(&self) -> bool {
        self.len() > 0 || !self.resting.is_empty()
    }

    pub(super) fn awaits_disk(&self) -> bool {
        self.history.is_waiting() || self.previous.is_waiting()
    }

    /// Adds a watcher; returns the number of its key or range.
    pub(super) fn join(&mut self, watcher: u32, (key, end): (&Bytes, &RangeEnd), position: i64) -> u32 {
        let number = self.matcher.number_of(key, end);
        self.matcher.get_mut(number).insert(watcher);
        self.positions.insert((position, watcher));
        if *end == RangeEnd::Single {
            self.singles.insert(watcher);
        }
        number
    }

    /// Removes a watcher.
    pub(super) fn leave(&mut self, watcher: u32, number: u32, position: i64) {
        self.positions.remove(&(position, watcher));
        self.singles.remove(&watcher);
        let watchers = self.matcher.get_mut(number);
        watchers.remove(&watcher);
        if watchers.is_empty() {
            self.matcher.remove(number);
        }
    }

    pub(super) fn move_to(&mut self, watcher: u32, from: i64, to: i64) {
        self.positions.remove(&(from, watcher));
        self.positions.insert((to, watcher));
    }

    /// The watchers with a position in the range.
    fn within(&self, range: Range<i64>) -> Vec<(i64, u32)> {
        self.positions.range((range.start, 0)..(range.end, 0)).copied().collect()
    }

    /// Whether this call should serve watchers from the key index.
    fn is_flooded(&mut self) -> bool {
        if self.len() < FLOOD_WATCHERS || self.singles.is_empty() {
            return false;
        }
        self.flood_steps = (self.flood_steps + 1) % FLOOD_PIECES_EACH;
        self.flood_steps != 0
    }

    /// The position to read from next.
    fn pick(&mut self) -> Option<i64> {
        if let Some(from) = self.interrupted.take()
            && let Some((position, _)) = self.positions.range((from, 0)..).next()
        {
            return Some(*position);
        }
        let nearest = self.positions.last()?.0;
        self.nearest_next = !self.nearest_next;
        if !self.nearest_next {
            return Some(nearest);
        }
        let swept = self.positions.range((self.sweep, 0)..).next().or_else(|| self.positions.first());
        swept.map(|(position, _)| *position)
    }
}

/// Bytes that may still be sent in this call, per stream.
#[derive(Default)]
struct Credits(Map<u64, usize>);

impl Credits {
    fn of(&mut self, stream: u64) -> &mut usize {
        self.0.entry(stream).or_insert(STREAM_BYTES)
    }
}

impl Hub {
    /// Sends watchers that are behind about `budget` bytes of history. True when some are still behind and can be
    /// sent more: call again, after other work. Watchers of full streams do not count.
    ///
    /// It fails when the file cannot be read. What is in `out` by then counts as sent, the rest does not.
    pub fn catch_up(&mut self, view: &View, budget: usize, out: &mut Vec<HubOutput>) -> Result<bool> {
        if self.behind.len() == 0 || self.behind.resting.is_empty() || self.behind.cycle_calls >= CYCLE_CALLS
        {
            self.behind.cycle_calls = 0;
            self.resume_resting();
        }
        self.cancel_compacted(view, out);
        let mut credits = Credits::default();
        let mut left = budget.max(1);
        if self.behind.is_flooded() {
            let mut arena = Arena::default();
            while left > 0
                && !self.next_key_awaits_disk(view)
                && let Some(number) = self.behind.singles.pop_first()
            {
                left = left.saturating_sub(self.read_key(view, number, &mut arena, out)?);
            }
            left = 0;
        }
        while left > 0 && !self.behind.awaits_disk() {
            let Some(from) = self.behind.pick() else { break };
            let (moved, bytes) = self.read_piece(view, from, left.min(PIECE_BYTES), &mut credits, out)?;
            if !moved {
                self.behind.interrupted = self.behind.awaits_disk().then_some(from);
                break;
            }
            left = left.saturating_sub(bytes.max(STEP_BYTES));
        }
        let sent: usize = credits.0.values().map(|credit| STREAM_BYTES - credit).sum();
        self.behind.cycle_calls += if sent < budget / 4 { SEARCH_CALLS } else { 1 };
        Ok(self.behind.has_work())
    }

    /// Ends the watchers that need what compaction has removed.
    fn cancel_compacted(&mut self, view: &View, out: &mut Vec<HubOutput>) {
        let compact_revision = view.compact_revision();
        for (_, number) in self.behind.within(i64::MIN..compact_revision) {
            self.kill(number);
            let Watcher { stream, id, .. } = self.watcher(number);
            let kind = Kind::Compacted { compact_revision };
            out.push(HubOutput { stream: *stream, watch_ids: Arc::new([*id]), kind });
        }
    }

    /// Whether the next watcher of a single key must wait for its record. Those of the following ones are prefetched too.
    fn next_key_awaits_disk(&mut self, view: &View) -> bool {
        let Behind { singles, history, prefetched_singles, .. } = &mut self.behind;
        if *prefetched_singles > 0 || history.is_waiting() || !history.samples() {
            *prefetched_singles = prefetched_singles.saturating_sub(1);
            return history.is_waiting();
        }
        let missed = |number: &u32| {
            let watcher = self.watchers.get(*number);
            let record = view.key_state(&watcher.key, view.revision())?.modified;
            (record.main >= watcher.position()?).then_some(record)
        };
        if singles.first().and_then(missed).is_some_and(|record| history.misses(view, record)) {
            history.prefetch_records(view, singles.iter().take(PARALLEL_READS).filter_map(missed).collect());
            *prefetched_singles = PARALLEL_READS;
        }
        history.is_waiting()
    }

    /// Sends the watcher of a single key all that it misses, unless that is much. Returns what the work counts as.
    fn read_key(
        &mut self,
        view: &View,
        number: u32,
        arena: &mut Arena,
        out: &mut Vec<HubOutput>,
    ) -> Result<usize> {
        let (watcher, revision) = (self.watcher(number), self.revision());
        let position = watcher.position().expect("it is behind");
        let Some(batches) = view.key_history(&watcher.key, (position, revision), PIECE_BYTES, arena)? else {
            return Ok(STEP_BYTES);
        };
        let mut events = EventList::new(&batches);
        let hits: Vec<(u32, u32)> = events.iter().map(|(index, _)| (0, index)).collect();
        for (_, index) in hits.iter().filter(|_| watcher.options.prev_kv) {
            events.look_up(*index, view)?;
        }
        let mut sending = Sending { events: &events, revision, lists: BTreeMap::new(), bytes: 0 };
        if let sent @ 1.. = sending.send(watcher, position, &hits, out) {
            self.mark_active(number, sent);
        }
        self.advance(number, position, revision + 1);
        Ok(WATCHER_BYTES + hits.len() * EVENT_BYTES + sending.bytes)
    }

    /// Reads a piece of history and sends it to the watchers in it. Returns whether any of them advanced, and
    /// what the work counts as: the bytes that were sent, read or examined, whichever is most.
    fn read_piece(
        &mut self,
        view: &View,
        from: i64,
        budget: usize,
        credits: &mut Credits,
        out: &mut Vec<HubOutput>,
    ) -> Result<(bool, usize)> {
        let revisions = from..self.revision() + 1;
        let end = self.behind.history.admit_history(view, revisions);
        if end == from {
            return Ok((false, 0));
        }
        let matcher = &self.behind.matcher;
        let mut piece = view.history(from, end - 1, budget, &mut |key| matcher.any(key))?;
        let mut events = EventList::new(&piece.batches);
        let mut hits = matcher.hits(&events);
        let wants_previous =
            |group| matcher.get(group).iter().any(|watcher| self.watchers.get(*watcher).options.prev_kv);
        piece.next = events
            .look_up_for(&mut hits, wants_previous, view, &mut self.behind.previous)?
            .unwrap_or(piece.next);
        let mut sending =
            Sending { events: &events, revision: piece.next - 1, lists: BTreeMap::new(), bytes: 0 };
        let mut waiting = BTreeSet::new();
        let mut active = Vec::new();
        for hits in hits.chunk_by(|a, b| a.0 == b.0) {
            sending.lists.clear();
            for number in matcher.get(hits[0].0) {
                let watcher = self.watcher(*number);
                let position = watcher.position().expect("it is behind");
                if position < from || position >= piece.next {
                    continue;
                }
                let credit = credits.of(watcher.stream);
                if *credit == 0 || sending.bytes >= FAN_OUT_BYTES {
                    waiting.insert(*number);
                } else if let sent @ 1.. = sending.send(watcher, position, hits, out) {
                    *credit = credit.saturating_sub(sent);
                    active.push((*number, sent));
                }
            }
        }
        let bytes = sending.bytes.max(piece.batches.iter().map(crate::EventBatch::encoded_len).sum());
        for (number, sent) in active {
            self.mark_active(number, sent);
        }
        let mut moved = false;
        for (position, number) in self.behind.within(from..piece.next) {
            if !waiting.contains(&number) {
                self.advance(number, position, piece.next);
                moved = true;
            }
        }
        self.behind.sweep = piece.next;
        Ok((moved, bytes.max(piece.examined * RECORD_BYTES)))
    }
}

/// Responses for the watchers of a group, shared by those that want the same from the same event on.
struct Sending<'a, 'b> {
    events: &'b EventList<'a>,
    /// The last revision that was read.
    revision: i64,
    lists: BTreeMap<(usize, usize), Vec<Response>>,
    bytes: usize,
}

struct Response {
    /// For the header. Clients resume after it.
    revision: i64,
    events: Arc<[WatchEvent]>,
}

impl Sending<'_, '_> {
    /// Sends a watcher those of the group's events that it wants; returns their bytes.
    fn send(
        &mut self,
        watcher: &Watcher,
        position: i64,
        hits: &[(u32, u32)],
        out: &mut Vec<HubOutput>,
    ) -> usize {
        let (options, before) = (watcher.options, self.bytes);
        let first = hits.partition_point(|(_, index)| self.events.revision(*index) < position);
        let key = (first, options.variant());
        let lists = self
            .lists
            .entry(key)
            .or_insert_with(|| responses(self.events, &hits[first..], options, self.revision));
        for Response { revision, events } in lists.iter() {
            self.bytes += events.iter().map(WatchEvent::encoded_len).sum::<usize>();
            out.push(HubOutput {
                stream: watcher.stream,
                watch_ids: Arc::new([watcher.id]),
                kind: Kind::Events {
                    revision: *revision,
                    events: Arc::clone(events),
                    fragment: options.fragment,
                },
            });
        }
        self.bytes - before
    }
}

/// Cuts events into responses of at most [`REVISIONS_PER_RESPONSE`] revisions. Revisions without a wanted
/// event do not count. The events are complete up to the revision `read_to`.
fn responses(events: &EventList<'_>, hits: &[(u32, u32)], options: Options, read_to: i64) -> Vec<Response> {
    let wanted: Vec<u32> =
        hits.iter().map(|(_, index)| *index).filter(|index| events.passes(*index, options)).collect();
    let revisions: Vec<&[u32]> = wanted.chunk_by(|a, b| events.revision(*a) == events.revision(*b)).collect();
    let chunks = revisions.chunks(REVISIONS_PER_RESPONSE);
    let ends = chunks.clone().skip(1).map(|next| events.revision(next[0][0]) - 1).chain([read_to]);
    let response = |(chunk, revision): (&[&[u32]], i64)| Response {
        revision,
        events: events.select(chunk.iter().flat_map(|indexes| indexes.iter().copied()), options),
    };
    chunks.zip(ends).map(response).collect()
}
