//! Results of earlier lookups, which are used only while DNS is failing (compare RFC 8767).

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// A lookup that takes longer is treated as failing. Both ends of a new connection may wait this long, and the shortest
/// lease must still be renewed in time.
pub(crate) const LOOKUP_WAIT: Duration = Duration::from_millis(400);
/// How long a result is used after DNS last confirmed it.
const AGE_MAX: Duration = Duration::from_secs(24 * 3600);
const ENTRIES_MAX: usize = 1024;

/// The latest result for each key. When it is full, the oldest entry is dropped.
pub(crate) struct LastKnown<K, V>(Mutex<BTreeMap<K, (Instant, V)>>);

impl<K: Ord + Clone, V: Clone> LastKnown<K, V> {
    pub(crate) const fn new() -> Self {
        LastKnown(Mutex::new(BTreeMap::new()))
    }

    pub(crate) fn insert(&self, key: K, value: V, now: Instant) {
        let mut entries = self.0.lock();
        entries.insert(key, (now, value));
        if entries.len() > ENTRIES_MAX
            && let Some(oldest) = entries.iter().min_by_key(|(_, (at, _))| *at).map(|(key, _)| key.clone())
        {
            entries.remove(&oldest);
        }
    }

    pub(crate) fn remove(&self, key: &K) {
        self.0.lock().remove(key);
    }

    pub(crate) fn get(&self, key: &K, now: Instant) -> Option<V> {
        self.0.lock().get(key).filter(|(at, _)| now < *at + AGE_MAX).map(|(_, value)| value.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_limited_in_number_and_age() {
        let (known, start) = (LastKnown::new(), Instant::now());
        let later = start + Duration::from_secs(1);
        for key in 0..=ENTRIES_MAX {
            known.insert(key, (), if key == 7 { start } else { later });
        }
        assert_eq!([0, 7].map(|key| known.get(&key, later)), [Some(()), None]);
        assert_eq!(known.get(&0, later + AGE_MAX), None);
    }
}
