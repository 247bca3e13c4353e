//! The clients: one that writes and reads through each member, and watchers.

use std::sync::Arc;
use std::time::{Duration, Instant};

use api::etcdserverpb as pb;
use api::mvccpb::{Event, KeyValue};
use client::Rpc;
use e2e::rpc::Link;
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};
use tonic::Status;
use tonic::transport::Endpoint;

use crate::ledger::{self, Ledger};
use crate::plan::MACHINES;

pub(crate) const REQUEST_LIMIT: Duration = Duration::from_secs(3);
/// The key whose values only take up disk space. Reads and watches end before it.
pub(crate) const BALLAST: &str = "~ballast";
const PACE: Duration = Duration::from_millis(250);
const WRITES_PER_READ: usize = 3;
/// So small that a watcher that does not read soon blocks the member's stream.
const WATCH_WINDOW: u32 = 1024;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum WatchPace {
    Prompt,
    Slow,
    /// Reads nothing until the outages end.
    Stalled,
}

pub(crate) struct WatchLog {
    pub(crate) member: usize,
    pub(crate) opened: Instant,
    pub(crate) pace: WatchPace,
    pub(crate) events: Vec<Event>,
}

/// What the clients share with the steps and checks. The drill's time limit bounds its size.
#[derive(Default)]
pub(crate) struct Shared {
    pub(crate) ledger: Ledger,
    /// The checks compare members, and pause the background load for that.
    pub(crate) is_paused: bool,
    pub(crate) is_running: [bool; MACHINES],
    /// The member's checksums cover the value that a step has changed, so no transaction may be decided on it.
    pub(crate) has_checksums: [bool; MACHINES],
    /// The first wrong response of each member that has not been examined yet.
    pub(crate) wrong: [Option<String>; MACHINES],
    pub(crate) watches: Vec<WatchLog>,
}

/// A client of one member. It never retries a request.
#[derive(Clone)]
pub(crate) struct Client {
    member: usize,
    pub(crate) endpoint: Endpoint,
    link: Link,
    limit: Duration,
    shared: Arc<Mutex<Shared>>,
}

pub(crate) fn all_keys() -> pb::RangeRequest {
    pb::RangeRequest { key: "\0".into(), range_end: BALLAST.into(), ..Default::default() }
}

fn puts(write: u64) -> Vec<pb::RequestOp> {
    let put = |key: String, value: String| {
        let put = pb::PutRequest { key: key.into(), value: value.into(), ..Default::default() };
        pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) }
    };
    vec![
        put(ledger::key(write), ledger::value(write)),
        put(ledger::LATEST.into(), ledger::latest_value(write)),
    ]
}

fn is_stored(write: u64) -> Vec<pb::Compare> {
    vec![pb::Compare {
        key: ledger::key(write).into(),
        target: pb::compare::CompareTarget::Value as i32,
        target_union: Some(pb::compare::TargetUnion::Value(ledger::value(write).into())),
        ..Default::default()
    }]
}

/// A write that can be repeated safely.
pub(crate) fn initial_write(write: u64) -> pb::TxnRequest {
    pb::TxnRequest { compare: is_stored(write), success: Vec::new(), failure: puts(write) }
}

impl Client {
    pub(crate) fn new(member: usize, endpoint: Endpoint, shared: Arc<Mutex<Shared>>) -> Client {
        Client {
            member,
            link: Link::to(endpoint.clone()).as_etcd_client(),
            endpoint,
            limit: REQUEST_LIMIT,
            shared,
        }
    }

    pub(crate) fn with_limit(&self, limit: Duration) -> Client {
        Client { limit, ..self.clone() }
    }

    pub(crate) async fn call<R: Rpc>(&self, request: R) -> Result<R::Response, Status> {
        let response = timeout(self.limit, self.link.call(request)).await;
        response.unwrap_or_else(|_| Err(Status::deadline_exceeded("no response")))
    }

    pub(crate) async fn write(&self) -> Result<(), Status> {
        let (write, sent) = (self.shared.lock().ledger.next_write(), Instant::now());
        let compare = is_stored(write % ledger::TARGETS);
        let response =
            self.call(pb::TxnRequest { compare, success: puts(write), failure: puts(write) }).await?;
        let mut shared = self.shared.lock();
        shared.ledger.acknowledge(write, sent, response.header.map_or(0, |header| header.revision));
        let must_succeed =
            shared.has_checksums[self.member] || shared.ledger.doubts[self.member] == ledger::Doubt::Nothing;
        if !response.succeeded && must_succeed && shared.ledger.covers(sent) {
            shared.wrong[self.member]
                .get_or_insert(format!("transaction {write} was decided on a wrong value"));
        }
        Ok(())
    }

    /// A linearizable read of all keys, which is checked against the ledger.
    pub(crate) async fn read(&self) -> Result<Vec<KeyValue>, Status> {
        let (doubt, sent) = (self.shared.lock().ledger.doubts[self.member], Instant::now());
        let kvs = self.call(all_keys()).await?.kvs;
        let mut shared = self.shared.lock();
        if let Err(wrong) = shared.ledger.check(&kvs, sent, doubt.max(shared.ledger.doubts[self.member])) {
            shared.wrong[self.member].get_or_insert(wrong);
        }
        Ok(kvs)
    }

    fn is_active(&self) -> bool {
        let shared = self.shared.lock();
        shared.is_running[self.member] && !shared.is_paused
    }

    /// Requests may fail at any time. The checks decide when they must not.
    pub(crate) async fn keep_busy(self) {
        for round in 0.. {
            sleep(PACE).await;
            if self.is_active() {
                let _may_fail = self.write().await;
                if round % WRITES_PER_READ == 0 {
                    let _may_fail = self.read().await;
                }
            }
        }
    }

    pub(crate) async fn keep_watching(self, pace: WatchPace) {
        let link = Link::to(self.endpoint.clone().initial_stream_window_size(WATCH_WINDOW));
        loop {
            if self.is_active() {
                let _may_fail = self.watch(&link, pace).await;
            }
            sleep(4 * PACE).await;
        }
    }

    async fn watch(&self, link: &Link, pace: WatchPace) -> Result<(), Status> {
        let opened = Instant::now();
        let (_requests, mut responses) = link.watch_below(BALLAST, 0).await?;
        let at = {
            let watches = &mut self.shared.lock().watches;
            watches.push(WatchLog { member: self.member, opened, pace, events: Vec::new() });
            watches.len() - 1
        };
        while let Some(response) = responses.message().await?.filter(|response| !response.canceled) {
            self.shared.lock().watches[at].events.extend(response.events);
            if self.shared.lock().watches[at].pace == WatchPace::Slow {
                sleep(2 * PACE).await;
            }
            while self.shared.lock().watches[at].pace == WatchPace::Stalled {
                sleep(PACE).await;
            }
        }
        Ok(())
    }
}
