//! Searches the keys under a prefix for a text. etcd has no such request, so this reads them in batches.

use std::time::Instant;

use api::etcdserverpb::RangeRequest;
use api::mvccpb::KeyValue;
use client::prefix_range;

use super::listing::{Entry, Listing};
use super::secret::is_secret;
use super::{BUDGET, PAGE, Store, contains, range, successor};
use crate::error::Error;

/// Batches grow towards this size while they take little time.
const BATCH_BYTES: usize = 2 << 20;
const BATCH_KEYS_MAX: usize = 16_384;

#[derive(Clone, Copy)]
pub(crate) struct Query<'a> {
    pub(crate) text: &'a str,
    pub(crate) in_values: bool,
}

impl Query<'_> {
    /// A match in a secret would reveal a part of it.
    fn matches(self, kv: &KeyValue) -> bool {
        contains(&kv.key, self.text) || contains(&kv.value, self.text) && !is_secret(kv)
    }
}

/// `remaining` of the result is the number of keys that have not been searched.
pub(crate) async fn search(
    store: &Store,
    prefix: &[u8],
    from: &[u8],
    query: Query<'_>,
) -> Result<Listing, Error> {
    let started = Instant::now();
    let (start, end) = prefix_range(prefix);
    let (mut cursor, mut entries) = (from.max(&start).to_vec(), Vec::new());
    let mut limit = if query.in_values { 128 } else { 4096 };
    loop {
        let sent = Instant::now();
        let request =
            RangeRequest { limit: limit as i64, keys_only: !query.in_values, ..range(&cursor, &end) };
        let response = store.batch(request).await?;
        let (mut remaining, mut bytes) = (response.count.unsigned_abs(), 1);
        for kv in &response.kvs {
            if entries.len() == PAGE {
                return Ok(Listing { entries, remaining, next: Some(kv.key.to_vec()) });
            }
            if query.matches(kv) {
                // A copy, because a slice would keep the whole response in memory.
                entries.push(Entry::Key(KeyValue {
                    key: kv.key.to_vec().into(),
                    value: Vec::new().into(),
                    ..*kv
                }));
            }
            remaining = remaining.saturating_sub(1);
            bytes += kv.key.len() + kv.value.len();
        }
        let Some(last) = response.kvs.last().filter(|_| response.more) else {
            return Ok(Listing { entries, remaining: 0, next: None });
        };
        cursor = successor(&last.key);
        if started.elapsed() + sent.elapsed() > BUDGET {
            return Ok(Listing { entries, remaining, next: Some(cursor) });
        }
        limit = (response.kvs.len() * BATCH_BYTES / bytes).clamp(8, (limit * 2).min(BATCH_KEYS_MAX));
    }
}
