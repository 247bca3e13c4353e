//! Recognizes a history whose saved revisions the cluster has compacted.
//!
//! Compaction keeps the creation revision, the last revision and the version of each key. A cluster that started empty
//! or was restored has used the same revisions for other writes, so its keys contradict a sample of the saved ones.

use std::collections::BTreeMap;

use api::etcdserverpb::RangeRequest;
use api::mvccpb::KeyValue;
use client::{Client, Context};
use serde::{Deserialize, Serialize};
use snapcopy::Sha256;

use crate::changes::Change;
use crate::feed::ANSWER_WAIT;

const SAMPLE_KEYS: i64 = 64;

/// Whether a cluster has the history of a timeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Evidence {
    Continues,
    Differs,
    None,
}

/// Which keys a sample has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Coverage {
    All,
    /// The first ones in key order.
    First,
    Some,
}

/// Keys that existed at one revision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Sample {
    revision: i64,
    coverage: Coverage,
    /// The last revision and the version, by a hash of the name and the creation revision.
    keys: BTreeMap<String, [i64; 2]>,
}

fn id(kv: &KeyValue) -> String {
    let mut hash = Sha256::new_with_prefix(kv.create_revision.to_be_bytes());
    hash.update(&kv.key);
    crate::record::hex(hash)[..16].to_owned()
}

impl Sample {
    fn new<'a>(revision: i64, coverage: Coverage, kvs: impl IntoIterator<Item = &'a KeyValue>) -> Sample {
        let keys = kvs.into_iter().map(|kv| (id(kv), [kv.mod_revision, kv.version])).collect();
        Sample { revision, coverage, keys }
    }

    /// The first keys of a cluster, in one request.
    pub(crate) async fn read(client: &Client) -> Result<Sample, client::Error> {
        let (key, range_end) = ("\0".into(), "\0".into());
        let request =
            RangeRequest { key, range_end, limit: SAMPLE_KEYS, keys_only: true, ..Default::default() };
        let page = client.call(request, Context::timeout(ANSWER_WAIT)).await?;
        let coverage = if page.more { Coverage::First } else { Coverage::All };
        Ok(Sample::new(page.header.map_or(0, |header| header.revision), coverage, &page.kvs))
    }

    /// The keys that some changes have left, for a timeline that has recorded no sample.
    pub(crate) fn of_changes(changes: &[Change]) -> Sample {
        let events = changes.iter().flat_map(|change| &change.events);
        let last: BTreeMap<_, _> =
            events.filter_map(|event| event.kv.as_ref()).map(|kv| (&kv.key, kv)).collect();
        let revision = changes.last().map_or(0, Change::revision);
        Sample::new(revision, Coverage::Some, last.into_values().filter(|kv| kv.version > 0))
    }

    /// Whether it has every key. Such a sample is cheap to take again.
    pub(crate) fn is_complete(&self) -> bool {
        self.coverage == Coverage::All
    }

    /// An empty sample says nothing about the keys that were saved after it.
    pub(crate) fn is_usable_at(&self, revision: i64) -> bool {
        !self.keys.is_empty() || self.revision >= revision
    }

    pub(crate) fn has_same_keys(&self, other: &Sample) -> bool {
        self.keys.keys().eq(other.keys.keys())
    }

    /// Whether a cluster has none of these keys, although it has others from the same revisions. A cluster that was
    /// restored from any state of the sampled history normally keeps some, and one that started empty does not.
    pub(crate) fn is_unrelated_to(&self, kvs: &[KeyValue]) -> bool {
        let mut old = kvs.iter().filter(|kv| kv.create_revision <= self.revision).peekable();
        !self.keys.is_empty() && old.peek().is_some() && old.all(|kv| !self.keys.contains_key(&id(kv)))
    }

    /// Compares it with the first keys of a cluster, in key order.
    pub(crate) fn judge(&self, kvs: &[KeyValue]) -> Evidence {
        let (mut survivors, mut has_stranger) = (0, false);
        for kv in kvs.iter().filter(|kv| kv.create_revision <= self.revision) {
            let Some(&[modified, version]) = self.keys.get(&id(kv)) else {
                has_stranger = true;
                continue;
            };
            // Each write since the sample has taken a revision.
            let is_rewritten = (1..=kv.mod_revision - self.revision).contains(&(kv.version - version));
            let is_possible = is_rewritten || [kv.mod_revision, kv.version] == [modified, version];
            if !is_possible || (has_stranger && self.coverage == Coverage::First) {
                return Evidence::Differs;
            }
            survivors += 1;
        }
        match self.coverage {
            Coverage::All if has_stranger => Evidence::Differs,
            Coverage::All if self.keys.is_empty() => Evidence::Continues,
            _ if survivors > 0 => Evidence::Continues,
            _ => Evidence::None,
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::{Rng, SeedableRng};

    use super::*;

    #[derive(Clone, Default)]
    struct Store {
        revision: i64,
        keys: BTreeMap<u8, KeyValue>,
    }

    impl Store {
        fn put(&mut self, key: u8) {
            self.revision += 1;
            let new =
                KeyValue { key: vec![key].into(), create_revision: self.revision, ..Default::default() };
            let kv = self.keys.entry(key).or_insert(new);
            (kv.mod_revision, kv.version) = (self.revision, kv.version + 1);
        }

        fn run(mut self, rng: &mut SmallRng, steps: usize) -> Store {
            for _ in 0..steps {
                let key = rng.random_range(0..100);
                if rng.random_bool(0.2) && self.keys.remove(&key).is_some() {
                    self.revision += 1;
                } else {
                    self.put(key);
                }
            }
            self
        }

        fn sample(&self) -> Sample {
            let count = SAMPLE_KEYS as usize;
            let coverage = if self.keys.len() > count { Coverage::First } else { Coverage::All };
            Sample::new(self.revision, coverage, self.keys.values().take(count))
        }

        fn kvs(&self) -> Vec<KeyValue> {
            self.keys.values().cloned().collect()
        }
    }

    #[test]
    fn a_continued_history_never_differs_and_an_emptied_one_never_continues() {
        for seed in property::seeds(0..300) {
            let rng = &mut SmallRng::seed_from_u64(seed);
            let (before, after) = (rng.random_range(30..300), rng.random_range(0..40));
            let saved = Store::default().run(rng, before);
            let (continued, emptied) =
                (saved.clone().run(rng, after), Store::default().run(rng, before + after));
            assert_eq!(saved.sample().judge(&continued.kvs()), Evidence::Continues, "seed {seed}");
            assert!(!saved.sample().is_unrelated_to(&continued.kvs()), "seed {seed}");
            assert_ne!(saved.sample().judge(&emptied.kvs()), Evidence::Continues, "seed {seed}");
        }
    }

    /// An application creates the same first key in the emptied cluster.
    #[test]
    fn a_key_that_is_created_again_at_the_same_revision_proves_nothing() {
        let (mut saved, mut emptied) = (Store::default(), Store::default());
        (0..20).for_each(|key| saved.put(key));
        (0..500).for_each(|_| emptied.put(0));
        assert_eq!(saved.sample().judge(&emptied.kvs()), Evidence::Differs);
        assert_eq!(saved.sample().judge(&[]), Evidence::None);
    }
}
