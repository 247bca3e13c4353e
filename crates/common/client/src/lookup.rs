//! Lookups of names. None can be cancelled: it lasts for as long as the name servers are silent.
//!
//! So each runs on a thread of its own, and all who ask the same share the one under way. If they took the few worker
//! threads of the runtime instead, one name without an answer would soon keep all others from being found.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::sync::watch;

/// An answer, once there is one.
type Answer<V> = watch::Receiver<Option<V>>;

/// The lookups under way, by what is asked.
#[derive(Debug)]
pub struct Lookups<K, V>(Mutex<BTreeMap<K, Answer<V>>>);

impl<K: Ord + Clone + Send + 'static, V: Clone + Send + Sync + 'static> Lookups<K, V> {
    /// No lookup is under way.
    #[must_use]
    pub const fn none() -> Lookups<K, V> {
        Lookups(Mutex::new(BTreeMap::new()))
    }

    /// The answer of the lookup that is under way, or of a new one; `None` if no thread can be started.
    pub async fn find(&'static self, asked: K, ask: impl FnOnce(&K) -> V + Send + 'static) -> Option<V> {
        let mut lookup = self.join(asked, ask);
        let answer = lookup.wait_for(Option::is_some).await;
        answer.map(|found| (*found).clone()).ok().flatten()
    }

    fn join(&'static self, asked: K, ask: impl FnOnce(&K) -> V + Send + 'static) -> Answer<V> {
        let mut lookups = self.lock();
        if let Some(lookup) = lookups.get(&asked) {
            return lookup.clone();
        }
        let (tell, lookup) = watch::channel(None);
        let of = asked.clone();
        let work = move || {
            let found = ask(&of);
            self.lock().remove(&of);
            tell.send_replace(Some(found));
        };
        if std::thread::Builder::new().name("lookup".into()).spawn(work).is_ok() {
            lookups.insert(asked, lookup.clone());
        }
        lookup
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<K, Answer<V>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
