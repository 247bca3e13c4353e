//! Clients that go on writing through whatever happens to a cluster, each time to a new key: what was acknowledged must be
//! there in the end, with the value that it was given.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use api::etcdserverpb as pb;
use client::{Client, Config, Context};
use harness::{PATIENCE, joined};

/// Time between two writes of one client.
const PACE: Duration = Duration::from_millis(10);
/// Longest wait for one answer.
const ANSWER_LIMIT: Duration = Duration::from_secs(5);
/// Longest time without any acknowledged write while a majority lives.
const STANDSTILL_LIMIT: Duration = Duration::from_secs(30);
/// Acknowledged writes that show that the cluster goes on.
const ENOUGH: usize = 20;

/// What the clients have seen.
#[derive(Debug, Default)]
struct Seen {
    acknowledged: Vec<String>,
    /// The errors of all other writes, and how many there were of each.
    failures: BTreeMap<String, usize>,
}

/// Clients at work. They end when this is dropped.
#[derive(Debug)]
pub struct Writers {
    stop: Arc<AtomicBool>,
    seen: Arc<Mutex<Seen>>,
    threads: Vec<JoinHandle<()>>,
}

fn lock(seen: &Mutex<Seen>) -> MutexGuard<'_, Seen> {
    seen.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The value of a key that a writer wrote.
pub fn value_of(key: &str) -> String {
    format!("value of {key}")
}

impl Writers {
    /// Starts `count` clients, which write below `prefix`.
    pub fn start(config: &Config, prefix: &str, count: usize) -> Writers {
        let (stop, seen) = (Arc::new(AtomicBool::new(false)), Arc::new(Mutex::new(Seen::default())));
        let threads = (0..count).map(|writer| {
            let (config, stop, seen) = (config.clone(), stop.clone(), seen.clone());
            let prefix = format!("{prefix}{writer}/");
            std::thread::spawn(move || crate::rpc::runtime().block_on(write(&config, &prefix, &stop, &seen)))
        });
        Writers { threads: threads.collect(), stop, seen }
    }

    /// Waits until more writes are acknowledged.
    ///
    /// Panics when there are hardly any for half a minute.
    pub fn go_on(&self) {
        let (from, began) = (lock(&self.seen).acknowledged.len(), Instant::now());
        while lock(&self.seen).acknowledged.len() < from + ENOUGH {
            let is_late = began.elapsed() > STANDSTILL_LIMIT;
            assert!(!is_late, "hardly a write is acknowledged any more: {:?}", lock(&self.seen).failures);
            std::thread::sleep(PACE);
        }
    }

    /// Ends the clients: the keys whose writes were acknowledged, and why others were not, with numbers.
    pub fn end(mut self) -> (Vec<String>, BTreeMap<String, usize>) {
        self.stop.store(true, Ordering::Release);
        for thread in self.threads.drain(..) {
            joined(thread, "a writer");
        }
        let seen = std::mem::take(&mut *lock(&self.seen));
        (seen.acknowledged, seen.failures)
    }
}

impl Drop for Writers {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Release);
    }
}

async fn write(config: &Config, prefix: &str, stop: &AtomicBool, seen: &Mutex<Seen>) {
    let mut client = None;
    let mut number = 0;
    while !stop.load(Ordering::Acquire) {
        tokio::time::sleep(PACE).await;
        let Some(client) = &client else {
            match Client::connect(config.clone()).await {
                Ok(connected) => client = Some(connected),
                Err(error) => *lock(seen).failures.entry(format!("no client: {error}")).or_default() += 1,
            }
            continue;
        };
        number += 1;
        let key = format!("{prefix}{number}");
        let request =
            pb::PutRequest { key: key.clone().into(), value: value_of(&key).into(), ..Default::default() };
        match client.call(request, Context::timeout(ANSWER_LIMIT)).await {
            Ok(_) => lock(seen).acknowledged.push(key),
            Err(error) => *lock(seen).failures.entry(error.to_string()).or_default() += 1,
        }
    }
}

/// Those of `keys` that a member does not have as they were written.
///
/// # Errors
/// What reading them failed with.
pub async fn missing(member: &Client, prefix: &str, keys: &[String]) -> Result<Vec<String>, client::Error> {
    let (key, range_end) = client::prefix_range(prefix.as_bytes());
    let request = pb::RangeRequest { key: key.into(), range_end: range_end.into(), ..Default::default() };
    let found = member.call(request, Context::timeout(PATIENCE)).await?;
    let found: BTreeMap<_, _> = found.kvs.into_iter().map(|kv| (kv.key, kv.value)).collect();
    let is_lost = |key: &&String| found.get(key.as_bytes()).is_none_or(|value| *value != value_of(key));
    Ok(keys.iter().filter(is_lost).cloned().collect())
}
