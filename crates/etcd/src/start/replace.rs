//! Opens the data directory, and first replaces the database if that is corrupt or missing: from the WAL if possible,
//! and otherwise from a peer. `etcdserver::repair` decides what is safe.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::ids::hex;
use axum::body::Body;
use axum::extract::Request;
use axum::http::{Method, StatusCode};
use axum::response::Response;
use disk::Disk;
use etcdserver::bootstrap::{self, Recovered, StorageOptions};
use etcdserver::repair::quarantine::Health;
use etcdserver::repair::{self, Refusal, Repair, Repaired, is_database_fault};
use futures_util::FutureExt;
use parking_lot::Mutex;
use rafthttp::repair::{DATABASE_PATH, Declined, Download, PATH, Ticket, sender_term};
use telemetry::logging::Logger;
use telemetry::metrics::Page;
use tokio::sync::oneshot;
use transport::http::response::{set, text};
use wal::snap::ReceivedDb;

use super::{Listeners, directory, waiting};
use crate::http::waiting::{Pages, Server};
use crate::member::handle::now_since;
use crate::member::lines::data_remedy;
use crate::member::repair::{FINDING_VARIABLE, Repairs, Step};

/// Time between two rounds of requests to the peers.
const ROUND_INTERVAL: Duration = Duration::from_secs(1);
/// Longest wait for a database that a peer has promised.
const PUSH_TIMEOUT: Duration = Duration::from_secs(30);
/// Each transfer that fails doubles the time until the next round, up to this, because it costs the peer much.
const BACKOFF_MAX: Duration = Duration::from_secs(300);
/// Rounds after which a member whose database still opens starts with it. The others may need its vote.
const OPTIONAL_ROUNDS: u32 = 3;

/// What opening the directory needs.
pub(super) struct Opening<'a> {
    pub(super) disk: &'a Arc<dyn Disk>,
    pub(super) core: &'a etcdserver::Config,
    pub(super) config: &'a config::Config,
    pub(super) logger: &'a Logger,
    pub(super) listeners: &'a Listeners,
    pub(super) repairs: &'a Arc<Repairs>,
}

/// Why the database was not replaced.
enum Failure {
    Repair(repair::Error),
    Other(String),
}

impl<T: Into<repair::Error>> From<T> for Failure {
    fn from(error: T) -> Failure {
        Failure::Repair(error.into())
    }
}

/// A database that is arriving.
struct Push {
    body: Body,
    term: u64,
    /// Told whether the body has arrived in full.
    arrived: oneshot::Sender<bool>,
}

/// The request whose database is expected, and where that goes.
type Expected = Rc<Cell<Option<(Ticket, oneshot::Sender<Push>)>>>;

/// The result of a request to one peer.
enum Attempt {
    Repaired(Repaired),
    Declined(Declined),
    /// The transfer failed, or the database was rejected.
    Broken(String),
}

impl Opening<'_> {
    /// As [`directory::recover`]. If the database cannot be repaired, the result is that of opening it unchanged.
    pub(super) fn recover(&self, options: &StorageOptions) -> Result<Recovered, bootstrap::Error> {
        let open = || directory::recover(self.disk, self.core, options, self.logger);
        let opened = open();
        if opened.as_ref().is_ok_and(|recovered| recovered.report.is_rebuilt) {
            [Step::Detected, Step::Rebuilt].into_iter().for_each(|step| self.repairs.count(step));
        }
        if self.repairs.refusal().is_some() {
            return opened;
        }
        let is_quarantined = std::env::var_os(FINDING_VARIABLE).is_some();
        if is_quarantined {
            self.repairs.count(Step::Quarantined);
        }
        let rounds = match opened {
            Err(error) if is_database_fault(&error) => {
                self.repairs.record(Step::Detected, &[("error", error.to_string().into())]);
                None
            }
            Ok(recovered) if is_quarantined && !recovered.report.is_new => {
                self.repairs.count(Step::Detected);
                Some(OPTIONAL_ROUNDS)
            }
            opened => return opened,
        };
        self.replace(options, rounds).unwrap_or_else(|failure| {
            let reason = match failure {
                Failure::Repair(error) => error.to_string(),
                Failure::Other(reason) => reason,
            };
            self.repairs.refuse(reason, self.core);
        });
        self.repairs.resume();
        open()
    }

    fn replace(&self, options: &StorageOptions, rounds: Option<u32>) -> Result<(), Failure> {
        let began = Instant::now();
        let repair = Repair::begin(self.disk, self.core, options, now_since(began))?;
        let expected = Expected::default();
        let server = self.server(&repair, expected.clone());
        let repair = Arc::new(Mutex::new(repair));
        let work = async {
            if let Some(repaired) =
                on_worker(&repair, move |repair| repair.rebuild(now_since(began))).await??
            {
                return Ok((Step::Rebuilt, repaired));
            }
            self.fetch(&repair, &expected, rounds).await.map(|repaired| (Step::Installed, repaired))
        };
        let (step, repaired) = waiting::run(self.listeners, server, work).map_err(Failure::Other)??;
        let kept = ("old-database-dir", repaired.archived.display().to_string().into());
        self.repairs
            .record(step, &[("index", repaired.index.into()), kept, ("took", began.elapsed().into())]);
        Ok(())
    }

    /// Requests a database from one peer after the other, for `rounds` rounds or without limit.
    async fn fetch(
        &self,
        repair: &Arc<Mutex<Repair>>,
        expected: &Expected,
        rounds: Option<u32>,
    ) -> Result<Repaired, Failure> {
        let urls = repair.lock().peers()?.concat();
        let mut pause = ROUND_INTERVAL;
        for _ in 0..rounds.unwrap_or(u32::MAX) {
            let (mut responses, mut unsupported) = (Vec::new(), 0);
            let mut reason = "no member of a healthy quorum can send its database";
            for url in &urls {
                match self.attempt(repair, expected, url).await? {
                    Attempt::Repaired(repaired) => return Ok(repaired),
                    Attempt::Declined(Declined::NotAMember) => return Err(Refusal::NotAMember.into()),
                    // All members try their peers in the same order, so waiting here repairs one at a time.
                    Attempt::Declined(Declined::Busy) => {
                        reason = "another member is repaired first";
                        break;
                    }
                    Attempt::Declined(declined) => {
                        unsupported += usize::from(declined == Declined::Unsupported);
                        responses.push(format!("{url}: {declined}"));
                    }
                    Attempt::Broken(error) => {
                        let fields = [("remote-peer-url", url.into()), ("error", error.into())];
                        self.logger.warn("failed to receive a database from a peer", &fields);
                        pause = (pause * 2).min(BACKOFF_MAX);
                    }
                }
            }
            if unsupported == urls.len() {
                return Err(Refusal::NoCapablePeer.into());
            }
            let remedy =
                format!("Start the other members, or else stop this one. {}", data_remedy(self.core));
            self.repairs
                .postpone(reason.to_owned(), &[("peers", responses.into()), ("remedy", remedy.into())]);
            tokio::time::sleep(pause).await;
        }
        Err(Failure::Other("no peer has sent its database".to_owned()))
    }

    async fn attempt(
        &self,
        repair: &Arc<Mutex<Repair>>,
        expected: &Expected,
        url: &str,
    ) -> Result<Attempt, Failure> {
        let token = telemetry::system::random_u64().map_err(|error| Failure::Other(error.to_string()))?;
        let ticket = {
            let repair = repair.lock();
            Ticket { cluster_id: repair.cluster_id(), member_id: repair.member_id(), token }
        };
        let (sender, push) = oneshot::channel();
        expected.set(Some((ticket, sender)));
        let timeout = Duration::from_nanos(self.core.request_timeout_ns()) + ROUND_INTERVAL;
        if let Err(declined) = rafthttp::repair::request(&self.listeners.dialer, url, ticket, timeout).await {
            expected.set(None);
            return Ok(Attempt::Declined(declined));
        }
        self.repairs.resume();
        self.repairs.record(Step::Requested, &[("remote-peer-url", url.into())]);
        let Ok(Ok(Push { body, term, arrived })) = tokio::time::timeout(PUSH_TIMEOUT, push).await else {
            expected.set(None);
            return Ok(Attempt::Broken(
                "the database did not arrive; check this member's peer URL".to_owned(),
            ));
        };
        let (download, feed) = Download::new(body);
        let (disk, dir) = (self.disk.clone(), self.core.snap_dir());
        let installed = on_worker(repair, move |repair| {
            install(repair, ReceivedDb::create(&*disk, &dir)?, download, term)
        });
        // The peer may have closed the connection.
        let (installed, _told) = tokio::join!(installed, feed.map(|is_complete| arrived.send(is_complete)));
        installed?
    }

    fn server(&self, repair: &Repair, expected: Expected) -> Server {
        let (repairs, cluster_id, member_id) =
            (self.repairs.clone(), repair.cluster_id(), repair.member_id());
        let pages = move || {
            let mut page = Page::default();
            repairs.put_metrics(&mut page, true);
            page.value("etcd_server_has_leader", 0.0);
            let state = repairs.delay().map_or_else(
                || "it is being replaced".to_owned(),
                |delay| format!("the repair waits: {delay}"),
            );
            let ids = [("cluster_id", cluster_id), ("member_id", member_id)];
            Pages {
                reason: "repair",
                message: format!("the database is corrupt or missing, and {state}"),
                status: ids.into_iter().map(|(name, id)| (name.to_owned(), id.into())).collect(),
                metrics: page.render(),
            }
        };
        Server {
            config: self.config.clone(),
            logger: self.logger.clone(),
            pages: Box::new(pages),
            peer: Box::new(move |request| respond(request, cluster_id, expected.clone()).boxed_local()),
        }
    }
}

/// Runs a step that blocks on the disk, so that probes still get their responses.
async fn on_worker<T: Send + 'static>(
    repair: &Arc<Mutex<Repair>>,
    step: impl FnOnce(&mut Repair) -> T + Send + 'static,
) -> Result<T, Failure> {
    let repair = repair.clone();
    let worker = tokio::task::spawn_blocking(move || step(&mut repair.lock()));
    worker.await.map_err(|error| Failure::Other(error.to_string()))
}

fn install(
    repair: &mut Repair,
    mut file: ReceivedDb<'_>,
    mut download: Download,
    term: u64,
) -> Result<Attempt, Failure> {
    loop {
        match download.next_bytes() {
            Ok(Some(bytes)) => file.write(&bytes)?,
            Ok(None) => break,
            Err(error) => return Ok(Attempt::Broken(error)),
        }
    }
    match repair.install(file, term, now_since(Instant::now())) {
        Ok(repaired) => Ok(Attempt::Repaired(repaired)),
        Err(error @ (repair::Error::Invalid(_) | repair::Error::Outdated { .. })) => {
            Ok(Attempt::Broken(error.to_string()))
        }
        Err(error) => Err(error.into()),
    }
}

/// The peer port during a repair.
async fn respond(request: Request, cluster_id: u64, expected: Expected) -> Option<Response> {
    if (request.method(), request.uri().path()) == (&Method::GET, PATH) {
        let mut response = text(StatusCode::OK, format!("{}\n", Health::Repairing.name()));
        set(&mut response, "x-etcd-cluster-id", &hex(cluster_id).to_string());
        return Some(response);
    }
    if (request.method(), request.uri().path()) != (&Method::POST, DATABASE_PATH) {
        return None;
    }
    let (ticket, term) = (Ticket::of(request.headers()), sender_term(request.headers()));
    let (sender, term) = match (expected.take(), term) {
        (Some((wanted, sender)), Some(term)) if ticket == Some(wanted) => (sender, term),
        (waiting, _) => {
            expected.set(waiting);
            return Some(text(StatusCode::FORBIDDEN, "this member has not requested that database\n"));
        }
    };
    let (arrived, is_complete) = oneshot::channel();
    sender.send(Push { body: request.into_body(), term, arrived }).ok()?;
    is_complete.await.ok()?.then(|| text(StatusCode::NO_CONTENT, ""))
}
