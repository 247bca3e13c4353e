//! The well-behaved client of the bad-day scenarios: puts at a fixed rate, and one lease that it keeps alive.
//!
//! The probe is an open loop. A put is sent when it is due, and its latency is measured from then. A failed put is
//! included with the time that it took, so failures cannot improve the percentiles.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use api::etcdserverpb as pb;
use api::methods::Method;
use prost::Message;
use tokio::task::{JoinSet, LocalSet, spawn_local};
use tokio::time::timeout;

use super::error::{Error, Result};
use crate::h2::RpcError;
use crate::net::{Endpoints, Pool};
use crate::pace::Pacer;

pub(super) const RATE: f64 = 200.0;
/// Also limits the puts in flight, to `RATE` times this.
pub(super) const DEADLINE: Duration = Duration::from_secs(5);
pub(super) const LEASE_TTL: Duration = Duration::from_secs(5);
const KEEPALIVE_INTERVAL: Duration = Duration::from_millis(50);

/// What the probe experienced. Times are in milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Observed {
    pub(super) p50: f64,
    pub(super) p99: f64,
    pub(super) errors: usize,
    /// The longest time without a successful put.
    pub(super) write_gap: f64,
    pub(super) slowest_keepalive: f64,
    pub(super) lease_lost: bool,
}

struct Put {
    due: Instant,
    completed: Instant,
    succeeded: bool,
}

pub(super) struct Probe {
    stopped: Arc<AtomicBool>,
    /// `None` once the result has been taken.
    thread: Option<JoinHandle<Result<Observed>>>,
}

impl Probe {
    /// Returns when the probe is connected and has its lease.
    pub(super) fn start(endpoint: String) -> Result<Probe> {
        let stopped = Arc::new(AtomicBool::new(false));
        let (flag, (ready, started)) = (stopped.clone(), mpsc::channel());
        let thread = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            LocalSet::new().block_on(&runtime.map_err(Error::io("event loop"))?, run(endpoint, &ready, flag))
        });
        let mut probe = Probe { stopped, thread: Some(thread) };
        if started.recv().is_err() {
            probe.result()?;
        }
        Ok(probe)
    }

    /// Stops sending. Puts in flight still complete or time out.
    pub(super) fn stop(&self) {
        self.stopped.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_finished(&self) -> bool {
        self.thread.as_ref().is_none_or(JoinHandle::is_finished)
    }

    pub(super) fn result(&mut self) -> Result<Observed> {
        let thread = self.thread.take().expect("the result is taken once");
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }
}

impl Drop for Probe {
    fn drop(&mut self) {
        self.stop();
    }
}

async fn run(endpoint: String, ready: &mpsc::Sender<()>, stopped: Arc<AtomicBool>) -> Result<Observed> {
    let endpoints = Endpoints::new(&[endpoint], None, None, None).map_err(Error::Probe)?;
    let (pool, id) = timeout(DEADLINE, connect(endpoints))
        .await
        .map_err(|error| Error::Probe(error.to_string()))?
        .map_err(|error| Error::Probe(error.to_string()))?;
    let began = Instant::now();
    let renewed = Rc::new(Cell::new(began));
    let longest_gap = Rc::new(Cell::new(Duration::ZERO));
    spawn_local(keep_alive(pool.clone(), id, renewed.clone(), longest_gap.clone()));
    ready.send(()).map_err(|error| Error::Probe(error.to_string()))?;

    let (pacer, puts) = (Pacer::new(RATE), Rc::new(RefCell::new(Vec::new())));
    let mut in_flight = JoinSet::new();
    let send = async {
        while let Some(due) = pacer.next().await {
            let (pool, puts, key) = (pool.clone(), puts.clone(), format!("/probe/{}", in_flight.len() % 100));
            in_flight.spawn_local(async move {
                let request =
                    pb::PutRequest { key: key.into(), value: vec![0; 256].into(), ..Default::default() };
                let put = async { pool.get(0).await?.call(Method::KvPut, &request).await };
                let succeeded = matches!(timeout(DEADLINE, put).await, Ok(Ok(_)));
                puts.borrow_mut().push(Put { due, completed: Instant::now(), succeeded });
            });
        }
        Ok(())
    };
    tokio::try_join!(pacer.run(began, None, || stopped.load(Ordering::Relaxed)), send)
        .map_err(Error::io("pacer"))?;
    let (ended, lease_lost) = (Instant::now(), renewed.get().elapsed() > LEASE_TTL);
    let slowest = longest_gap.get().max(renewed.get().elapsed()).saturating_sub(KEEPALIVE_INTERVAL);
    in_flight.join_all().await;
    Ok(Observed {
        lease_lost,
        slowest_keepalive: slowest.as_secs_f64() * 1000.0,
        ..summarize(&puts.borrow(), began, ended)
    })
}

async fn connect(endpoints: Endpoints) -> std::result::Result<(Rc<Pool>, i64), RpcError> {
    let pool = Pool::connect(Arc::new(endpoints), 1).await?;
    let request = pb::LeaseGrantRequest { ttl: LEASE_TTL.as_secs() as i64, id: 0 };
    let reply = pool.get(0).await?.call(Method::LeaseGrant, &request).await?;
    Ok((Rc::new(pool), pb::LeaseGrantResponse::decode(&*reply)?.id))
}

/// Like the official client, gives up the lease after a whole TTL without a renewal.
async fn keep_alive(pool: Rc<Pool>, id: i64, renewed: Rc<Cell<Instant>>, longest_gap: Rc<Cell<Duration>>) {
    loop {
        let ttl = renew(&pool, id).await.unwrap_or(0);
        if renewed.get().elapsed() > LEASE_TTL {
            return;
        }
        if ttl > 0 {
            longest_gap.update(|longest| longest.max(renewed.replace(Instant::now()).elapsed()));
        }
        tokio::time::sleep(KEEPALIVE_INTERVAL).await;
    }
}

async fn renew(pool: &Pool, id: i64) -> std::result::Result<i64, RpcError> {
    let stream = pool.get(0).await?.stream(Method::LeaseKeepAlive).await?;
    stream.send(&pb::LeaseKeepAliveRequest { id });
    let mut ttl = 0;
    stream.next(|message| ttl = pb::LeaseKeepAliveResponse::decode(message).map_or(0, |r| r.ttl)).await?;
    Ok(ttl)
}

/// `puts` are in the order of their completion.
fn summarize(puts: &[Put], began: Instant, ended: Instant) -> Observed {
    let millis = |duration: Duration| duration.as_micros() as f64 / 1000.0;
    let mut latencies: Vec<Duration> = puts.iter().map(|put| put.completed - put.due).collect();
    latencies.sort();
    let percentile = |percent: usize| {
        let rank = (latencies.len() * percent).div_ceil(100);
        latencies.get(rank.saturating_sub(1)).copied().map_or(f64::NAN, millis)
    };
    let successes = puts.iter().filter(|put| put.succeeded).map(|put| put.completed.min(ended));
    let times: Vec<Instant> = [began].into_iter().chain(successes).chain([ended]).collect();
    Observed {
        p50: percentile(50),
        p99: percentile(99),
        errors: puts.iter().filter(|put| !put.succeeded).count(),
        write_gap: times.windows(2).map(|pair| millis(pair[1] - pair[0])).fold(0.0, f64::max),
        ..Observed::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_put_is_included_in_the_latency_and_does_not_end_a_write_gap() {
        let began = Instant::now();
        let at = |millis| began + Duration::from_millis(millis);
        let put = |(due, completed, succeeded)| Put { due: at(due), completed: at(completed), succeeded };
        let puts = [(0, 2, true), (5, 505, false), (900, 903, true)].map(put);
        let expected = Observed { p50: 3.0, p99: 500.0, errors: 1, write_gap: 901.0, ..Observed::default() };
        assert_eq!(summarize(&puts, began, at(1000)), expected);
    }
}
