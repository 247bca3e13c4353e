//! One transaction: build the new pages, write them, make them durable, then point a meta page at them.
//!
//! Invariants:
//! 1. Every page that a meta reaches was made durable before that meta was written.
//! 2. A page freed by transaction `t` is reused only when a meta of `t` or later is durable and no view older
//!    than `t` is pinned. So whichever meta is the newest valid one after a crash, all pages that it reaches
//!    are intact.
//! 3. The meta of `t` is written only when the meta of `t - 1`, in the other page, is durable.
//! 4. Room for all new pages is reserved before the first byte is written: a full device changes nothing.
//! 5. After a failed write or sync it is unknown what the device holds, and no further commit is accepted. The exception
//!    is a lack of space for new pages despite the reservation, because nothing reaches those pages yet.
//! 6. Until the commit is published, nothing that readers see has changed; an error while building changes nothing.

use std::sync::Arc;

use bytes::Bytes;

use planted::Fault;

use crate::alloc::Extent;
use crate::batch::{Batch, Op};
use crate::checksums::{Durability, NewChecksums};
use crate::db::{Db, SyncMode};
use crate::directory::Directory;
use crate::error::{Error, Result};
use crate::live::LivePages;
use crate::meta::{META_PAGE_USED, Meta, NO_FREELIST};
use crate::new_pages::{Finished, NewPages, Output, Placement};
use crate::page::{BUCKET_HEADER, BucketValue, HEADER, Header, Page, Pages, RawPage, Root};
use crate::read::Bucket;
use crate::rebuild::{NewRoot, Rebuild};
use crate::view::{Sizes, State};
use crate::writeback::{Pacing, PageWriter};

/// A buffer that has grown beyond this is kept only while commits are large. To fault its pages in again for each would
/// slow down a database that is already behind.
const BUFFER_KEPT: usize = 32 << 20;
/// A commit that needs less than this fraction of the buffer shows that the database is catching up.
const BUFFER_USED_ONE_IN: usize = 8;

/// An empty bucket's leaf, as the starting point of a new bucket.
static EMPTY_LEAF: [u8; HEADER] = [0, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0];

/// The outcome of a commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Committed {
    /// Number of the transaction. Durable in [`SyncMode::Full`]; in lazy mode, durable with the next commit or
    /// [`Db::force`].
    pub txid: u64,
    /// Sizes after it.
    pub sizes: Sizes,
}

/// The result of building the pages of a commit.
struct Plan {
    root: u64,
    directory: Directory,
}

impl Db {
    /// Applies `batch` as one transaction.
    pub fn commit(&mut self, batch: &Batch) -> Result<Committed> {
        self.commit_watched(batch, &mut || ())
    }

    /// The same; `built` is called between building the new pages and writing them, so that both can be
    /// measured.
    pub fn commit_watched(&mut self, batch: &Batch, built: &mut dyn FnMut()) -> Result<Committed> {
        self.commit_preferring(Placement::Dense, batch, built)
    }

    pub(crate) fn commit_preferring(
        &mut self,
        placement: Placement,
        batch: &Batch,
        built: &mut dyn FnMut(),
    ) -> Result<Committed> {
        match self.commit_to(placement, batch, built) {
            // On a full disk, any free page is better than none.
            Err(Error::NoSpace { .. }) if self.free.count() > 0 => {
                self.commit_to(Placement::Lowest, batch, built)
            }
            result => result,
        }
    }

    /// [`Db::commit`] with another use of the free pages.
    pub(crate) fn commit_with(&mut self, placement: Placement, batch: &Batch) -> Result<Committed> {
        self.commit_to(placement, batch, &mut || ())
    }

    fn commit_to(
        &mut self,
        placement: Placement,
        batch: &Batch,
        built: &mut dyn FnMut(),
    ) -> Result<Committed> {
        self.check_writable()?;
        batch.check()?;
        self.release_pending();
        let state = self.state.clone();
        let new_pages = |free, buffer, output| {
            let mut new = NewPages::new(free, buffer, state.meta.high_water, state.pages.page_size);
            (new.output, new.placement) = (output, placement);
            new
        };
        let (mut output, part_bytes) = (Output::Buffer, self.options.stream_bytes);
        if batch.packed_bytes() > part_bytes {
            // The caller cannot bound the size of one deletion, so its pages are written while they are built. A dry run
            // finds the space that they need (invariant 4).
            let mut dry_run = new_pages(self.free.clone(), Vec::new(), Output::Discard);
            self.plan_and_reserve(&state, batch, &mut dry_run)?;
            output = Output::Stream { writer: self.page_writer(), part_bytes };
        }
        let mut new = new_pages(std::mem::take(&mut self.free), self.take_buffer_for(batch), output);
        let plan = self.plan_and_reserve(&state, batch, &mut new);
        let mut writer = match std::mem::take(&mut new.output) {
            Output::Stream { writer, .. } => writer,
            Output::Buffer | Output::Discard => self.page_writer(),
        };
        if plan.is_ok() {
            built();
            new.write_rest(&mut writer);
        }
        match self.check_page_write(writer.result).and(plan) {
            Ok(plan) => self.write(&state, plan, new.finish(self.lowering), writer.checksums),
            Err(error) => {
                (self.free, self.buffer) = new.abandon();
                Err(error)
            }
        }
    }

    /// Applies invariant 5 to the result of writing unused pages.
    pub(crate) fn check_page_write(&mut self, result: Result<()>) -> Result<()> {
        result.inspect_err(|error| self.broken |= !matches!(error, Error::NoSpaceToOverwrite(_)))
    }

    fn plan_and_reserve(&mut self, state: &State, batch: &Batch, new: &mut NewPages) -> Result<Plan> {
        let plan = self.plan(state, batch, new)?;
        self.reserve(new.high_water(), batch.reserve, &|| new.free_in_runs())?;
        Ok(plan)
    }

    fn page_writer(&self) -> PageWriter {
        PageWriter {
            file: self.shared.file.clone(),
            pacing: Pacing {
                page_size: self.state.pages.page_size,
                slice_bytes_min: self.options.pace_bytes as usize,
            },
            checksums: self.checksums.is_some().then(NewChecksums::default),
            result: Ok(()),
        }
    }

    /// A buffer that grows while it is filled exists twice during each move. Unused capacity takes no memory.
    fn take_buffer_for(&mut self, batch: &Batch) -> Vec<u8> {
        let changes = batch.buckets.values().flat_map(|bucket| &bucket.changes);
        let bytes: usize = changes.map(|(_, op)| if let Op::Put(value) = op { value.len() } else { 0 }).sum();
        let buffer = std::mem::take(&mut self.buffer);
        if buffer.capacity() >= bytes + bytes / 2 { buffer } else { Vec::with_capacity(2 * bytes) }
    }

    /// Builds the pages of `batch`, to see where [`Placement::Lowest`] would put them. Nothing is written or changed.
    pub(crate) fn build_only(&self, batch: &Batch) -> Result<Finished> {
        batch.check()?;
        let state = &self.state;
        let mut new =
            NewPages::new(self.free.clone(), Vec::new(), state.meta.high_water, state.pages.page_size);
        self.plan(state, batch, &mut new)?;
        Ok(new.finish(false))
    }

    /// Whether committing `batch` would leave the file shorter than `size_limit` bytes, or at least no longer than it is.
    pub(crate) fn stays_below(&self, size_limit: u64, placement: Placement, batch: &Batch) -> Result<bool> {
        let (state, old) = (&self.state, self.state.meta.high_water);
        // Rewriting leaves cannot double the file.
        if state.sizes.total < size_limit / 2 {
            return Ok(true);
        }
        let mut dry_run = NewPages::new(self.free.clone(), Vec::new(), old, state.pages.page_size);
        (dry_run.output, dry_run.placement) = (Output::Discard, placement);
        self.plan(state, batch, &mut dry_run)?;
        Ok(dry_run.high_water() == old || state.pages.offset(dry_run.high_water()) < size_limit)
    }

    /// Makes the last commit durable, if it is not yet.
    pub fn force(&mut self) -> Result<()> {
        if self.options.read_only {
            return Ok(());
        }
        self.check_writable()?;
        if self.durable == self.state.meta.txid {
            return Ok(());
        }
        self.sync()?;
        self.durable = self.state.meta.txid;
        self.record_checksums(Durability::Unsynced);
        Ok(())
    }

    /// Whether the memory of a large commit is being kept for the next one.
    pub fn has_large_buffer(&self) -> bool {
        self.buffer.capacity() > BUFFER_KEPT
    }

    /// Frees that memory. A small commit does so too.
    pub fn release_large_buffer(&mut self) {
        if self.has_large_buffer() {
            self.buffer = Vec::new();
        }
    }

    pub(crate) fn check_writable(&self) -> Result<()> {
        let path = || self.state.pages.path.to_path_buf();
        if self.options.read_only {
            return Err(Error::ReadOnly { path: path() });
        }
        if self.broken {
            return Err(Error::Broken { path: path() });
        }
        Ok(())
    }

    pub(crate) fn sync(&mut self) -> Result<()> {
        self.shared.file.sync_data().inspect_err(|_| self.broken = true)?;
        Ok(())
    }

    /// Returns to the allocator the pages that nothing can reach any more (invariant 2).
    pub(crate) fn release_pending(&mut self) {
        let mut oldest = self.shared.oldest_pin().unwrap_or(u64::MAX);
        if Fault::IgnorePins.is_on() {
            oldest = u64::MAX;
        }
        let durable = if Fault::ReuseEarly.is_on() { u64::MAX } else { self.durable };
        while let Some((txid, _)) = self.pending.front()
            && *txid <= oldest.min(durable)
        {
            let (txid, extents) = self.pending.pop_front().expect("looked at it");
            self.released = txid;
            for extent in extents {
                self.pending_pages -= extent.pages;
                self.free.release(extent);
                if let Some(checksums) = &self.checksums {
                    checksums.table.release(extent);
                }
            }
        }
    }

    /// Builds all pages of the commit: the changed buckets, then the bucket of buckets.
    fn plan(&self, state: &State, batch: &Batch, new: &mut NewPages) -> Result<Plan> {
        let pages = &state.pages;
        let empty =
            RawPage { pages, offset: 0, header: Header::decode(&EMPTY_LEAF), bytes: &EMPTY_LEAF }.check()?;
        let empty = BucketValue { root: Root::Inline(empty), sequence: 0 };
        let top = Bucket::top(pages, state.meta.root, state.meta.sequence);
        let mut directory = None;
        let mut roots: Vec<(Bytes, Op)> = Vec::new();
        for (name, change) in &batch.buckets {
            let mut old = top.bucket(name)?;
            let is_directory = self.options.directory_bucket.is_some_and(|bucket| bucket == name);
            if change.delete
                && let Some(bucket) = old.take()
            {
                free_bucket(pages, bucket.value().root, new)?;
                if is_directory {
                    directory = Some(Directory::default());
                }
                if !change.create {
                    roots.push((name.clone(), Op::Delete));
                }
            }
            let value = match old {
                Some(_) if change.changes.is_empty() => continue,
                Some(bucket) => bucket.value(),
                None if change.create => empty,
                None if change.changes.is_empty() => continue,
                None => return Err(Error::BucketMissing { name: name.clone() }),
            };
            let mut rebuild = Rebuild::new(pages, new, self.options.leaf_pages, false);
            rebuild.keeps_corrupt_leaves = change.keeps_corrupt_leaves;
            let (root, leaves) = rebuild.run(value.root, &change.changes, true)?;
            if is_directory {
                let before = directory.as_ref().unwrap_or(&state.directory);
                directory = Some(before.apply(&leaves, pages)?);
            }
            roots.push((name.clone(), Op::Put(bucket_value(root, value.sequence))));
        }
        let mut root = state.meta.root;
        if !roots.is_empty() {
            let rebuild = Rebuild::new(pages, new, 1, true);
            match rebuild.run(Root::Tree(root), &roots, false)?.0 {
                NewRoot::Tree(id) => root = id,
                NewRoot::Inline(_) => unreachable!("asked for a tree"),
            }
        }
        if state.meta.freelist != NO_FREELIST {
            let (header, _) = pages.extent(state.meta.freelist)?;
            new.free(Extent { start: header.id, pages: u64::from(header.overflow) + 1 });
        }
        Ok(Plan { root, directory: directory.unwrap_or_else(|| state.directory.clone()) })
    }

    fn write(
        &mut self,
        state: &State,
        plan: Plan,
        finished: Finished,
        written: Option<NewChecksums>,
    ) -> Result<Committed> {
        let Finished { free, high_water, buffer, mut freed, mut taken } = finished;
        let start = state.meta.high_water;
        taken.push(Extent { start, pages: high_water.saturating_sub(start) });
        let live = state.live.after(&taken, &freed);
        if Fault::LosePages.is_on() {
            freed.pop();
        }
        let mut meta =
            Meta { root: plan.root, freelist: NO_FREELIST, high_water, txid: self.next_txid(), ..state.meta };
        assert!((2..high_water).contains(&meta.root), "root {} of {high_water} pages", meta.root);
        self.free = free;
        if !Fault::SkipDataSync.is_on() {
            self.sync()?;
        }
        // The sync covered the previous meta too, because that was written before it.
        self.durable = state.meta.txid;
        self.record_checksums(Durability::Unsynced);
        if let Some((checksums, written)) = self.checksums.as_mut().zip(written) {
            checksums.add_commit(&state.meta, &mut meta, written, &freed);
        }
        self.write_meta(&meta)?;
        if self.options.sync == SyncMode::Full {
            self.sync()?;
            self.durable = meta.txid;
        }
        self.pending_pages += freed.iter().map(|extent| extent.pages).sum::<u64>();
        self.pending.push_back((meta.txid, freed));
        self.previous_high_water = state.meta.high_water;
        self.slot = meta.slot();
        self.buffer = buffer;
        if self.buffer.len() < self.buffer.capacity() / BUFFER_USED_ONE_IN {
            self.release_large_buffer();
        }
        self.publish(meta, plan.directory, live)
    }

    /// Transaction `n` goes to page `n mod 2`; a number is skipped where that would overwrite the newest meta.
    fn next_txid(&self) -> u64 {
        let next = self.state.meta.txid + 1;
        if next % 2 == self.slot { next + 1 } else { next }
    }

    fn publish(&mut self, meta: Meta, directory: Directory, live: LivePages) -> Result<Committed> {
        self.measure()?;
        let sizes = self.sizes_of(meta.high_water);
        let checksums = self.checksums.as_ref().map(|checksums| checksums.table.clone());
        let pages = Pages { high_water: meta.high_water, checksums, ..self.state.pages.clone() };
        let directory_bucket = self.options.directory_bucket;
        let state = Arc::new(State { meta, pages, directory_bucket, directory, live, sizes });
        self.state = state.clone();
        self.shared.publish(state);
        self.record_checksums(Durability::Unsynced);
        self.settle_rest();
        self.cut_excess()?;
        Ok(Committed { txid: meta.txid, sizes: self.sizes() })
    }

    fn write_meta(&mut self, meta: &Meta) -> Result<()> {
        let page: [u8; META_PAGE_USED] = meta.encode(meta.slot());
        let offset = meta.slot() * u64::from(meta.page_size);
        self.shared.file.write_all_at(&page, offset).inspect_err(|_| self.broken = true)?;
        Ok(())
    }
}

/// The value of a bucket element.
pub(crate) fn bucket_value(root: NewRoot, sequence: u64) -> Bytes {
    let (mut value, root) = match root {
        NewRoot::Inline(value) => (value, 0),
        NewRoot::Tree(root) => (vec![0; BUCKET_HEADER], root),
    };
    value[..8].copy_from_slice(&root.to_le_bytes());
    value[8..BUCKET_HEADER].copy_from_slice(&sequence.to_le_bytes());
    value.into()
}

/// Frees all pages of a bucket and of the buckets in it. None of them is freed twice: the walk at opening has
/// made sure that each is reached once.
fn free_bucket(pages: &Pages, root: Root<'_>, new: &mut NewPages) -> Result<()> {
    let mut waiting: Vec<u64> = Vec::new();
    if let Root::Tree(id) = root {
        waiting.push(id);
    }
    while let Some(id) = waiting.pop() {
        let page: Page<'_> = pages.page_to_replace(id)?;
        new.free(Extent { start: id, pages: page.span() });
        for i in 0..page.count() {
            if !page.is_leaf() {
                waiting.push(page.child(i)?.1);
            } else if page.element(i)?.bucket
                && let Root::Tree(nested) = page.bucket(i)?.root
            {
                waiting.push(nested);
            }
        }
    }
    Ok(())
}
