//! Takes back the changes that some revisions made under a prefix.
//!
//! Invariants:
//! 1. A key gets the state that it had just before its first change in those revisions.
//! 2. It is written only if all of its changes since then are in those revisions. The history shows that up to the
//!    revision at which it was read, and the key's `mod_revision` from then on.
//! 3. Nothing is planned unless every state that it needs was read.
//! 4. An absent key has no `mod_revision`, so its history is read again after it was restored.
//!
//! Reading order: this file, `events.rs`, `deletions.rs`, `provenance.rs`.

mod deletions;
mod events;
mod provenance;

use std::ops::RangeInclusive;

use api::ErrorCode;
use api::etcdserverpb::ResponseHeader;
use api::mvccpb::KeyValue;
use bytes::Bytes;
use kubernetes::Encoding;

use self::events::Events;
pub use self::provenance::Identity;
use crate::apply::{Applied, OnRejection, apply};
use crate::changes::{Archive, Executor, Item, Live, Query, Repository, Selection, state_from};
use crate::cluster::Cluster;
use crate::index::{Builder, Index};
use crate::lookup::Reader;
use crate::plan::{ExistingKeys, Leases, Plan, Rules};
use crate::revisions::Revisions;
use crate::spool::Spool;
use crate::stored::{Stored, Values};
use crate::{Entry, Error};

/// Why revisions cannot be undone.
#[derive(Debug)]
pub enum Obstacle {
    /// The cluster has only reached this revision.
    Future(i64),
    /// The cluster has compacted a state that is needed.
    Compacted,
    /// The files end with this revision, which is too early.
    EndsEarly(i64),
    /// The files lack the state at this revision.
    NoState(i64),
    /// The revisions begin or end inside this gap.
    InsideGap(Revisions),
    /// The files are of another cluster, or of another history with the same IDs.
    OtherHistory,
}

impl std::fmt::Display for Obstacle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Obstacle::Future(current) => write!(f, "the cluster has only reached revision {current}"),
            Obstacle::Compacted => f.write_str(
                "the cluster has compacted the state before these revisions. Add --backup, or --snapshot with a snapshot \
                 that was saved after them",
            ),
            Obstacle::EndsEarly(end) => write!(
                f,
                "the backup or snapshot ends with revision {end}. Use a later one, or update the backup with etcdctl \
                 backup --once"
            ),
            Obstacle::NoState(revision) => write!(
                f,
                "the backup or snapshot lacks the state at revision {revision}, which was compacted. A gap can only be \
                 undone as a whole; etcdctl history with the same source shows its revisions"
            ),
            Obstacle::InsideGap(gap) => write!(
                f,
                "the backup has only the states before and after revisions {gap}, so they can only be undone as a whole, \
                 with --rev {gap}"
            ),
            Obstacle::OtherHistory => f.write_str(
                "the backup or snapshot is not of this cluster's history, so its revisions mean nothing here. To copy \
                 keys from it, use etcdctl export and import",
            ),
        }
    }
}

/// A backup or a snapshot that has the revisions.
#[derive(Clone, Copy)]
pub struct Files<'a> {
    /// Its files.
    pub repository: &'a dyn Repository,
    /// Its last revision.
    pub end: i64,
    /// Whose it claims to be.
    pub identity: &'a Identity,
}

impl Files<'_> {
    fn state_from(self, prefix: &[u8], revision: i64) -> Result<Stored, Error> {
        state_from(self.repository, prefix, revision)?.ok_or(Error::Undo(Obstacle::NoState(revision)))
    }

    fn state(self, prefix: &[u8], revision: i64) -> Result<Stored, Error> {
        let state = self.state_from(prefix, revision)?;
        if state.revision == revision { Ok(state) } else { Err(Error::Undo(Obstacle::NoState(revision))) }
    }
}

/// What is to be undone.
#[derive(Clone, Copy)]
pub struct Request<'a> {
    /// The keys.
    pub prefix: &'a [u8],
    /// Not empty.
    pub revisions: &'a Revisions,
    /// `None` for the cluster's own history.
    pub files: Option<Files<'a>>,
}

/// The plan of an undo.
pub struct Undo {
    /// The earlier state of each key that the revisions changed.
    pub states: Stored,
    /// How the cluster differs from those.
    pub plan: Plan,
    /// Later revisions whose changes are unknown. A key that was created and deleted again in them seems unchanged.
    pub unsearched: Revisions,
    /// Revisions to undo whose changes are unknown, so that a later write in them is taken back too.
    pub gaps: Revisions,
    /// The history was read up to this revision.
    read_up_to: i64,
}

const RULES: Rules = Rules { existing: ExistingKeys::Guarded, leases: Leases::Restored };

impl Undo {
    /// Changes nothing.
    pub fn prepare(
        executor: Executor<'_>,
        cluster: Cluster<'_>,
        request: Request<'_>,
    ) -> Result<Undo, Error> {
        let Request { prefix, revisions, files } = request;
        let (first, last) = revisions.span().expect("there are revisions to undo").into_inner();
        let header = current_header(executor, cluster, prefix)?;
        if last > header.revision {
            return Err(Error::Undo(Obstacle::Future(header.revision)));
        }
        let query = |first, last| Query { selection: Selection::Prefix(prefix), first, last };
        let mut events = Events::new(request);
        let (mut earlier, mut live_from) = (Earlier::default(), first);
        if let Some(files) = files {
            if files.end < last {
                return Err(Error::Undo(Obstacle::EndsEarly(files.end)));
            }
            provenance::check(executor, cluster, &header, files, prefix, last)?;
            live_from = files.end + 1;
        }
        let live = Live::new(executor, cluster, query(live_from, header.revision));
        let archive = files.map(|files| Archive::new(files.repository, query(first, files.end)));
        for item in live.chain(archive.into_iter().flatten()) {
            match item? {
                Item::Change(change) => events.add(&change)?,
                Item::Missing(gap) => events.add_gap(gap)?,
                Item::Searched(..) | Item::Compacted(_) => {}
            }
        }
        let (changed, unsearched, gaps) = events.finish()?;
        match files {
            None => executor.block_on(earlier.read_cluster(cluster, changed.keys()))?,
            Some(files) => {
                for range in revisions.ranges() {
                    earlier.read_state(&files.state(prefix, range.start() - 1)?, range, changed.keys())?;
                }
            }
        }
        let states = Stored {
            revision: first - 1,
            index: earlier.index.finish()?,
            values: Values::Spooled(earlier.values),
        };
        let plan = executor.block_on(Plan::new(cluster, &states, RULES))?;
        Ok(Undo { states, plan, unsearched, gaps, read_up_to: header.revision })
    }

    /// Keeps the keys that were deleted since the plan was made, which [`Undo::apply`] would restore for a moment.
    /// Returns whether it has planned again.
    pub fn update(
        &mut self,
        executor: Executor<'_>,
        cluster: Cluster<'_>,
        prefix: &[u8],
    ) -> Result<bool, Error> {
        let last = current_header(executor, cluster, prefix)?.revision;
        let query = Query { selection: Selection::Prefix(prefix), first: self.read_up_to + 1, last };
        let (mut deleted, mut is_outdated) = (Builder::default(), false);
        for item in Live::new(executor, cluster, query) {
            match item? {
                Item::Change(change) if change.is_deletion => {
                    deleted.add(Entry { key: Bytes::copy_from_slice(&change.kv.key), ..Entry::default() })?;
                }
                Item::Missing(gap) => self.unsearched.insert(gap),
                _ => continue,
            }
            is_outdated = true;
        }
        self.read_up_to = last;
        if is_outdated {
            self.states.index = without_guards(&self.states.index, &deleted.finish()?)?;
            self.plan = executor.block_on(Plan::new(cluster, &self.states, RULES))?;
        }
        Ok(is_outdated)
    }

    /// Writes the keys. One whose restore turns out to follow a later deletion is deleted again, and counts as rejected.
    pub fn apply(
        &self,
        executor: Executor<'_>,
        cluster: Cluster<'_>,
        prefix: &[u8],
        on_rejection: OnRejection,
    ) -> Applied {
        let mut applied = executor.block_on(apply(cluster, &self.states, &self.plan, on_rejection));
        if let Some(query) = deletions::query(prefix, self.read_up_to, &applied)
            && let Err(error) = deletions::repeat(executor, cluster, query, &mut applied, on_rejection)
        {
            applied.failure.get_or_insert(error);
        }
        applied
    }

    /// Whether it would write or delete an object of Kubernetes, which deletes objects whose owner is missing.
    pub fn changes_objects(&self) -> Result<bool, Error> {
        for difference in self.plan.differences() {
            let difference = difference?;
            if difference.is_write()
                && (difference.live.as_ref().is_some_and(|live| live.is_object)
                    || Encoding::of(&self.states.value(&difference.stored)?).is_some())
            {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

fn current_header(
    executor: Executor<'_>,
    cluster: Cluster<'_>,
    prefix: &[u8],
) -> Result<ResponseHeader, Error> {
    let (start, end) = client::prefix_range(prefix);
    let response = executor.block_on(cluster.count(&start, &end, 0)).map_err(Error::Compare)?;
    Ok(response.header.unwrap_or_default())
}

/// A copy of `states` in which the keys of `changed` may not be written.
fn without_guards(states: &Index, changed: &Index) -> Result<Index, Error> {
    let (mut result, mut changed) = (Builder::default(), changed.entries());
    let mut next = changed.next().transpose()?;
    for entry in states.entries() {
        let entry = entry?;
        while next.as_ref().is_some_and(|next| next.key < entry.key) {
            next = changed.next().transpose()?;
        }
        let is_changed = next.as_ref().is_some_and(|next| next.key == entry.key);
        result.add(Entry { guard: entry.guard.filter(|_| !is_changed), ..entry })?;
    }
    result.finish()
}

/// Collects the state of each changed key at its entry's `position`.
#[derive(Default)]
struct Earlier {
    index: Builder,
    values: Spool,
}

impl Earlier {
    fn add(&mut self, entry: Entry, kv: Option<KeyValue>) -> Result<(), Error> {
        let (is_tombstone, KeyValue { value, lease, .. }) = (kv.is_none(), kv.unwrap_or_default());
        let (offset, value_size) = (self.values.append(&value)?, value.len() as u64);
        self.index.add(Entry { offset, value_size, lease, is_tombstone, ..entry })
    }

    async fn read_cluster(
        &mut self,
        cluster: Cluster<'_>,
        keys: impl Iterator<Item = Result<Entry, Error>>,
    ) -> Result<(), Error> {
        let mut reader = Reader::new(cluster, keys, |entry| entry.position);
        let explain = |error| match error {
            Error::Compare(error) if error.is(ErrorCode::Compacted) => Error::Undo(Obstacle::Compacted),
            error => error,
        };
        while let Some(batch) = reader.next_batch().await.map_err(explain)? {
            batch.into_iter().try_for_each(|(entry, mut response)| self.add(entry, response.kvs.pop()))?;
        }
        Ok(())
    }

    /// Adds the keys whose first change is in `range`. `state` is the one before it.
    fn read_state(
        &mut self,
        state: &Stored,
        range: &RangeInclusive<i64>,
        keys: impl Iterator<Item = Result<Entry, Error>>,
    ) -> Result<(), Error> {
        let mut finder = state.finder();
        for entry in keys {
            let entry = entry?;
            if entry.position == range.start() - 1 {
                let kv = finder.find(&entry.key)?;
                self.add(entry, kv)?;
            }
        }
        Ok(())
    }
}
