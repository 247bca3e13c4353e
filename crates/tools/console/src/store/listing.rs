//! One page of the keys under a prefix, as a level of the tree or as a flat list.
//!
//! A directory is skipped with one request, however many keys it has. Upstream etcd counts all keys in the range of a
//! request even if it has a limit, so where that is slow, ranges are narrowed to the names that resemble the last ones.

use std::time::{Duration, Instant};

use api::etcdserverpb::RangeRequest;
use api::mvccpb::KeyValue;
use client::{prefix_end, prefix_range};

use super::{BUDGET, PAGE, Store, range, successor};
use crate::error::Error;

/// A request with more keys in its range that takes longer is taken for one that counted them.
const COSTLY: (i64, Duration) = (20_000, Duration::from_millis(5));

pub(crate) enum Entry {
    Directory {
        prefix: Vec<u8>,
        keys: u64,
    },
    /// Without its value.
    Key(KeyValue),
}

#[derive(Default)]
pub(crate) struct Listing {
    pub(crate) entries: Vec<Entry>,
    /// The keys from the start of this page to the end of the prefix. For a level, only its first page has this.
    pub(crate) remaining: u64,
    /// Where the next page starts.
    pub(crate) next: Option<Vec<u8>>,
}

async fn keys(store: &Store, from: &[u8], end: &[u8]) -> Result<api::etcdserverpb::RangeResponse, Error> {
    store.batch(RangeRequest { limit: PAGE as i64, keys_only: true, ..range(from, end) }).await
}

pub(crate) async fn flat(store: &Store, prefix: &[u8], from: &[u8]) -> Result<Listing, Error> {
    let (start, end) = prefix_range(prefix);
    between(store, from.max(&start), &end).await
}

pub(crate) async fn between(store: &Store, start: &[u8], end: &[u8]) -> Result<Listing, Error> {
    let response = keys(store, start.max(&[0]), end).await?;
    Ok(Listing {
        remaining: response.count.unsigned_abs(),
        next: response.kvs.last().filter(|_| response.more).map(|last| successor(&last.key)),
        entries: response.kvs.into_iter().map(Entry::Key).collect(),
    })
}

pub(crate) async fn level(store: &Store, prefix: &[u8], from: &[u8]) -> Result<Listing, Error> {
    let started = Instant::now();
    let (start, end) = prefix_range(prefix);
    let mut cursor = from.max(&start).to_vec();
    // A page may continue one that ran out of time, so it starts with the names that resemble its first.
    let stem = &from[..from.len().saturating_sub(2)];
    let mut window = Some(prefix_end(stem))
        .filter(|end| end.starts_with(prefix) && end.len() > prefix.len() && *end > cursor);
    let (mut listing, mut is_costly) = (Listing::default(), false);
    loop {
        let sent = Instant::now();
        let response = keys(store, &cursor, window.as_ref().unwrap_or(&end)).await?;
        is_costly |= response.count > COSTLY.0 && sent.elapsed() > COSTLY.1;
        listing.remaining = listing.remaining.max(response.count.unsigned_abs());
        response.kvs.into_iter().for_each(|kv| add(&mut listing.entries, prefix, kv));
        let narrowed = window.take();
        cursor = match (listing.entries.last_mut().filter(|_| response.more), narrowed) {
            (None, None) => return Ok(cut(listing, None)),
            (None, Some(window_end)) => window_end,
            (Some(last), _) => {
                let next = skip(store, last).await?;
                window = similar_names_end(&listing.entries, prefix).filter(|end| is_costly && *end > next);
                next
            }
        };
        if listing.entries.len() >= PAGE || started.elapsed() > BUDGET {
            return Ok(cut(listing, Some(cursor)));
        }
    }
}

fn add(entries: &mut Vec<Entry>, parent: &[u8], kv: KeyValue) {
    let Some(directory) = directory_of(&kv.key, parent) else { return entries.push(Entry::Key(kv)) };
    match entries.last_mut() {
        Some(Entry::Directory { prefix, keys }) if prefix == directory => *keys += 1,
        _ => entries.push(Entry::Directory { prefix: directory.to_vec(), keys: 1 }),
    }
}

/// The slash with which most keys start does not make a level of its own.
fn directory_of<'a>(key: &'a [u8], parent: &[u8]) -> Option<&'a [u8]> {
    let start = parent.len().max(1);
    let slash = key.get(start..)?.iter().position(|byte| *byte == b'/')?;
    Some(&key[..=start + slash])
}

/// Returns the first key after an entry. A directory may extend beyond the batch, so its keys are counted.
async fn skip(store: &Store, entry: &mut Entry) -> Result<Vec<u8>, Error> {
    match entry {
        Entry::Key(kv) => Ok(successor(&kv.key)),
        Entry::Directory { prefix, keys } => {
            let end = prefix_end(prefix);
            *keys = store
                .call(RangeRequest { count_only: true, ..range(prefix, &end) })
                .await?
                .count
                .unsigned_abs();
            Ok(end)
        }
    }
}

/// The end of the names that start as the last two entries do, if that is before the end of the parent.
fn similar_names_end(entries: &[Entry], parent: &[u8]) -> Option<Vec<u8>> {
    let [.., one, other] = entries else { return None };
    let shared = one.name().iter().zip(other.name()).take_while(|(one, other)| one == other).count();
    let end = prefix_end(&other.name()[..shared]);
    (end.len() > parent.len() && end != [0]).then_some(end)
}

fn cut(mut listing: Listing, next: Option<Vec<u8>>) -> Listing {
    listing.next = listing.entries.get(PAGE).map(|entry| entry.name().to_vec()).or(next);
    listing.entries.truncate(PAGE);
    listing
}

impl Entry {
    pub(crate) fn name(&self) -> &[u8] {
        match self {
            Entry::Directory { prefix, .. } => prefix,
            Entry::Key(kv) => &kv.key,
        }
    }
}
