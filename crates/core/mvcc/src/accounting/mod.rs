//! Keys and bytes by key prefix. The key index reports every change to a [`Ledger`].
//!
//! Invariants:
//! - a record counts in the row of its [`Prefix`]. If the limits allow no such row, it has *spilled*: into the row of its
//!   first directory, or else into that of the empty prefix;
//! - a row gets no new rows below it while it holds spilled records, and a row goes only when it is empty. So a key finds
//!   the same row for as long as it has records, and every row is exact;
//! - only the store's writer changes sizes, so it needs no atomic additions. Readers may see a transaction in part.

mod prefix;
mod tracked;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::key_index::IndexView;
pub use prefix::Prefix;
pub use tracked::{Census, LiveSize, TrackedPrefix};

/// The most rows for Kubernetes, and again for all other keys, so that neither can displace the other.
const ROWS_MAX: usize = 1024;
/// The most rows directly below another one, except for the resources of Kubernetes.
const CHILDREN_MAX: u64 = 256;
const KUBERNETES: &[u8] = b"/registry/";

/// One row. All of its figures are current, also in an older view.
#[derive(Debug)]
pub struct PrefixUsage {
    prefix: Prefix,
    keys: AtomicU64,
    live_bytes: AtomicU64,
    history_bytes: AtomicU64,
    writes: AtomicU64,
    reads: AtomicU64,
    /// The part of `history_bytes` that has spilled.
    spilled_bytes: AtomicU64,
    children: AtomicU64,
}

impl PrefixUsage {
    fn new(prefix: &[u8]) -> PrefixUsage {
        let (keys, live_bytes, history_bytes, writes, reads, spilled_bytes, children) = Default::default();
        let prefix = Prefix::of(prefix);
        PrefixUsage { prefix, keys, live_bytes, history_bytes, writes, reads, spilled_bytes, children }
    }

    /// The prefix.
    pub fn prefix(&self) -> &Prefix {
        &self.prefix
    }

    /// The keys that exist.
    pub fn live(&self) -> LiveSize {
        LiveSize { keys: self.keys.load(Relaxed), bytes: self.live_bytes.load(Relaxed) }
    }

    /// Bytes of keys and values in all records that no compaction has given up.
    pub fn history_bytes(&self) -> u64 {
        self.history_bytes.load(Relaxed)
    }

    /// Keys put or deleted since the store was opened.
    pub fn writes(&self) -> u64 {
        self.writes.load(Relaxed)
    }

    /// The sum of [`PrefixUsage::add_reads`].
    pub fn reads(&self) -> u64 {
        self.reads.load(Relaxed)
    }

    /// Counts reads, from any thread.
    pub fn add_reads(&self, reads: u64) {
        self.reads.fetch_add(reads, Relaxed);
    }
}

fn add(counter: &AtomicU64, amount: i64) {
    counter.store(counter.load(Relaxed).wrapping_add_signed(amount), Relaxed);
}

/// Which rows exist.
#[derive(Clone, Debug)]
pub struct Accounts {
    /// Sorted. The first has the empty prefix, and always exists.
    rows: Vec<Arc<PrefixUsage>>,
}

impl Accounts {
    /// Sorted by prefix.
    pub fn rows(&self) -> &[Arc<PrefixUsage>] {
        &self.rows
    }

    /// The position in [`Accounts::rows`] where this key counts.
    pub fn position_of(&self, key: &[u8]) -> usize {
        let split = prefix::split(key);
        self.search(&key[..split.len]).or_else(|_| self.search(&key[..split.top_len])).unwrap_or(0)
    }

    fn search(&self, prefix: &[u8]) -> Result<usize, usize> {
        self.rows.binary_search_by(|row| row.prefix.as_bytes().cmp(prefix))
    }
}

/// What a new record does to its key. Sizes are those of values, and `None` if the key does not exist.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Change {
    pub(crate) before: Option<u32>,
    pub(crate) after: Option<u32>,
}

/// The writer's side of the [`Accounts`].
pub(crate) struct Ledger {
    accounts: Arc<Accounts>,
    /// The position of the row that was used last. It is only a hint.
    last: usize,
    kubernetes_rows: usize,
    tracked: Vec<Arc<TrackedPrefix>>,
}

impl Ledger {
    pub(crate) fn new() -> Ledger {
        let accounts = Accounts { rows: vec![Arc::new(PrefixUsage::new(b""))] };
        Ledger { accounts: Arc::new(accounts), last: 0, kubernetes_rows: 0, tracked: Vec::new() }
    }

    pub(crate) fn accounts(&self) -> &Arc<Accounts> {
        &self.accounts
    }

    /// Accounts for a new record.
    #[inline]
    pub(crate) fn record(&mut self, key: &[u8], change: Change) {
        let size = |value: Option<u32>| value.map_or(0, |len| key.len() as i64 + i64::from(len));
        let keys = i64::from(change.after.is_some()) - i64::from(change.before.is_some());
        let growth = size(change.after) - size(change.before);
        let stored = key.len() as i64 + i64::from(change.after.unwrap_or(0));
        if !self.accounts.rows[self.last].prefix.is_of(key) {
            self.select(key, stored);
        }
        let row = &self.accounts.rows[self.last];
        add(&row.keys, keys);
        add(&row.live_bytes, growth);
        add(&row.history_bytes, stored);
        add(&row.writes, 1);
        for tracked in self.tracked.iter().filter(|tracked| key.starts_with(tracked.prefix())) {
            tracked.add(keys, growth);
        }
    }

    /// Makes `last` the row for a record of `stored` bytes.
    fn select(&mut self, key: &[u8], stored: i64) {
        let split = prefix::split(key);
        if let Ok(position) = self.accounts.search(&key[..split.len]) {
            self.last = position;
            return;
        }
        self.last = 0;
        for len in [split.top_len, split.len] {
            match self.accounts.search(&key[..len]) {
                Ok(position) => self.last = position,
                Err(position) if self.may_add(self.last, &key[..len]) => {
                    add(&self.accounts.rows[self.last].children, 1);
                    let row = Arc::new(PrefixUsage::new(&key[..len]));
                    Arc::make_mut(&mut self.accounts).rows.insert(position, row);
                    self.kubernetes_rows += usize::from(key.starts_with(KUBERNETES));
                    self.last = position;
                }
                Err(_) => return add(&self.accounts.rows[self.last].spilled_bytes, stored),
            }
        }
    }

    fn may_add(&self, parent: usize, prefix: &[u8]) -> bool {
        let parent = &self.accounts.rows[parent];
        let has_spilled = parent.spilled_bytes.load(Relaxed) > 0;
        if prefix.starts_with(KUBERNETES) {
            return prefix == KUBERNETES || (!has_spilled && self.kubernetes_rows < ROWS_MAX);
        }
        !has_spilled
            && parent.children.load(Relaxed) < CHILDREN_MAX
            && self.accounts.rows.len() - self.kubernetes_rows < ROWS_MAX
    }

    /// A compaction has given up records of a key, with so many bytes of keys and values.
    pub(crate) fn release(&mut self, key: &[u8], bytes: u64) {
        if !self.accounts.rows[self.last].prefix.is_of(key) {
            self.last = self.accounts.position_of(key);
        }
        let row = &self.accounts.rows[self.last];
        add(&row.history_bytes, -bytes.cast_signed());
        if !row.prefix.is_of(key) {
            add(&row.spilled_bytes, -bytes.cast_signed());
        }
        while self.last != 0 {
            let row = &self.accounts.rows[self.last];
            if row.history_bytes() > 0 || row.children.load(Relaxed) > 0 {
                return;
            }
            Arc::make_mut(&mut self.accounts).rows.remove(self.last);
            self.kubernetes_rows -= usize::from(key.starts_with(KUBERNETES));
            self.last = self.accounts.position_of(key);
            add(&self.accounts.rows[self.last].children, -1);
        }
    }

    /// The records so far were read from a file, and are no writes.
    pub(crate) fn forget_writes(&mut self) {
        for row in &self.accounts.rows {
            row.writes.store(0, Relaxed);
        }
    }

    /// Replaces the tracked prefixes. Those that stay keep their size. `index` is the current state.
    pub(crate) fn track(&mut self, prefixes: &[Vec<u8>], index: IndexView) -> Census {
        let mut new = Vec::new();
        let tracked = |prefix: &Vec<u8>| {
            let known = self.tracked.iter().find(|known| known.prefix() == &prefix[..]);
            known.cloned().unwrap_or_else(|| {
                let fresh = Arc::new(TrackedPrefix::new(prefix));
                new.push(fresh.clone());
                fresh
            })
        };
        self.tracked = prefixes.iter().map(tracked).collect();
        Census { index, prefixes: self.tracked.clone(), new }
    }
}
