//! Gets a database from a peer, for a member that cannot rebuild its own.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::ids::hex;
use axum::body::Body;
use axum::extract::Request;
use axum::http::{Method, StatusCode};
use axum::response::Response;
use etcdserver::repair::compare::Sample;
use etcdserver::repair::decision::{Action, Database, Evidence, Source, decide};
use etcdserver::repair::quarantine::Health;
use etcdserver::repair::{self, Delay, Refusal, Repair, Repaired, Sender};
use futures_util::FutureExt;
use parking_lot::Mutex;
use rafthttp::repair::{DATABASE_PATH, Declined, Download, PATH, Ticket, sender_term};
use rafthttp::snapshot::{FillError, fill};
use rafthttp::survey::{Surveyor, describe};
use tokio::sync::oneshot;
use transport::http::response::{set, text};
use wal::snap::ReceivedDb;

use super::{Failure, Opening};
use crate::member::handle::now_since;
use crate::member::lines::data_remedy;
use crate::member::repair::Step;

/// Time between two rounds of requests to the peers.
const ROUND_INTERVAL: Duration = Duration::from_secs(1);
/// Longest wait for a database that a peer has promised.
const PUSH_TIMEOUT: Duration = Duration::from_secs(30);
/// Each transfer that fails doubles the time until the next round, up to this, because it costs the peer much.
const BACKOFF_MAX: Duration = Duration::from_secs(300);
/// How long peers that start at the same time get to respond, before the member settles for less evidence.
const GRACE_PERIOD: Duration = Duration::from_secs(5);
/// The pause after a survey is at least this many times as long as the peers took for their hashes.
const SURVEY_REST_FACTOR: u32 = 10;

/// A database that is arriving.
pub(super) struct Push {
    body: Body,
    term: u64,
    /// Told whether the body has arrived in full.
    arrived: oneshot::Sender<bool>,
}

/// The request whose database is expected, and where that goes.
pub(super) type Expected = Mutex<Option<(Ticket, oneshot::Sender<Push>)>>;

/// What the requests for a database have shown so far.
#[derive(Default)]
struct Requests {
    /// The peers that have repairs turned off.
    unsupported: BTreeSet<u64>,
    /// The responses of this round, for the log.
    responses: Vec<String>,
    /// Time until the next round.
    pause: Duration,
}

/// The result of a request to one peer.
enum Attempt {
    Repaired(Repaired),
    Declined(Declined),
    /// The transfer failed, or the database was rejected.
    Broken(String),
}

impl Opening<'_> {
    /// Compares the peers with each other until one sends a database that may be taken, or the decision is to give up.
    pub(super) async fn fetch(
        &self,
        repair: &Arc<Mutex<Repair>>,
        expected: &Expected,
        evidence: &mut Evidence,
    ) -> Result<Repaired, Failure> {
        let peers = repair.lock().peers()?;
        let surveyor =
            Surveyor { dialer: &self.listeners.dialer, cluster_id: repair.lock().cluster_id(), local: None };
        let mut requests = Requests { pause: ROUND_INTERVAL, ..Requests::default() };
        let (mut waiting_since, mut is_conflicting) = (Instant::now(), false);
        loop {
            let mut survey = surveyor.survey(&peers.members, peers.voters).await;
            evidence.has_waited = waiting_since.elapsed() >= GRACE_PERIOD;
            let samples = &mut survey.comparison.samples;
            samples.iter_mut().for_each(|peer| peer.can_send &= !requests.unsupported.contains(&peer.id));
            if samples.len() == peers.members.len() && samples.iter().all(|peer| !peer.can_send) {
                return Err(Refusal::NoCapablePeer.into());
            }
            let (source, senders) = survey.comparison.sources();
            // A peer that has contradicted another one still does so when it stops responding.
            let is_complete =
                survey.comparison.samples.iter().filter(|peer| peer.is_voter).count() + 1 >= peers.voters;
            is_conflicting = source == Source::Conflicting
                || (is_conflicting && !is_complete && source != Source::Confirmed);
            let source = if is_conflicting { Source::Conflicting } else { source };
            let mut action = decide(&Evidence { source, ..*evidence });
            requests.responses = describe(&survey.comparison);
            if action == Action::Fetch {
                let candidates = survey.comparison.samples.iter().zip(&survey.urls);
                let candidates = candidates.filter(|(peer, _)| senders.contains(peer));
                match self.request(repair, expected, candidates, &mut requests).await? {
                    Ok(repaired) => return Ok(repaired),
                    // Peers that have all declined offer nothing, whatever their hashes are.
                    Err(delay) => {
                        action = match decide(evidence) {
                            Action::Wait(_) => Action::Wait(delay),
                            action => action,
                        };
                    }
                }
            }
            let delay = match action {
                Action::Wait(delay) => delay,
                Action::Refuse(refusal) | Action::Rejoin(refusal) => return Err(refusal.into()),
                action => unreachable!("{evidence:?} cannot lead to {action:?}"),
            };
            let remedy = match delay {
                Delay::Disagreement => {
                    "Run `etcdctl doctor`, which shows how to keep either version".to_owned()
                }
                _ => format!("Start the other members, or else stop this one. {}", data_remedy(self.core)),
            };
            self.repairs
                .postpone(delay, &[("peers", requests.responses.clone().into()), ("remedy", remedy.into())]);
            // A member that can run, or is about to get a database, must not withhold its vote for long.
            let is_brief = evidence.database == Database::Degraded || delay == Delay::Unconfirmed;
            let pause = requests.pause.max(survey.cost * SURVEY_REST_FACTOR);
            tokio::time::sleep(pause.min(if is_brief { GRACE_PERIOD } else { BACKOFF_MAX })).await;
            // The grace period begins with the first peer that could send, because others may be starting beside it.
            if evidence.database != Database::Degraded && source == Source::Unavailable {
                waiting_since = Instant::now();
            }
        }
    }

    /// Requests the database of one peer after the other.
    async fn request(
        &self,
        repair: &Arc<Mutex<Repair>>,
        expected: &Expected,
        candidates: impl Iterator<Item = (&Sample, &String)>,
        requests: &mut Requests,
    ) -> Result<Result<Repaired, Delay>, Failure> {
        for (peer, url) in candidates {
            match self.attempt(repair, expected, url, peer.origin()).await? {
                Attempt::Repaired(repaired) => return Ok(Ok(repaired)),
                Attempt::Declined(Declined::NotAMember) => return Err(Refusal::NotAMember.into()),
                // All members try their peers in the same order, so waiting here repairs one at a time.
                Attempt::Declined(Declined::Busy) => return Ok(Err(Delay::Busy)),
                Attempt::Declined(declined) => {
                    requests.unsupported.extend((declined == Declined::Unsupported).then_some(peer.id));
                    requests.responses.push(format!("{url}: {declined}"));
                }
                Attempt::Broken(error) => {
                    let fields = [("remote-peer-url", url.into()), ("error", error.into())];
                    self.logger.warn("failed to receive a database from a peer", &fields);
                    requests.pause = (requests.pause * 2).min(BACKOFF_MAX);
                }
            }
        }
        Ok(Err(Delay::NoSource))
    }

    async fn attempt(
        &self,
        repair: &Arc<Mutex<Repair>>,
        expected: &Expected,
        url: &str,
        origin: u64,
    ) -> Result<Attempt, Failure> {
        let token = telemetry::system::random_u64().map_err(|error| Failure::Other(error.to_string()))?;
        let ticket = {
            let repair = repair.lock();
            Ticket { cluster_id: repair.cluster_id(), member_id: repair.member_id(), token }
        };
        let (sender, push) = oneshot::channel();
        *expected.lock() = Some((ticket, sender));
        let timeout = Duration::from_nanos(self.core.request_timeout_ns()) + ROUND_INTERVAL;
        if let Err(declined) = rafthttp::repair::request(&self.listeners.dialer, url, ticket, timeout).await {
            *expected.lock() = None;
            return Ok(Attempt::Declined(declined));
        }
        self.repairs.resume();
        self.repairs.record(Step::Requested, &[("remote-peer-url", url.into())]);
        let Ok(Ok(Push { body, term, arrived })) = tokio::time::timeout(PUSH_TIMEOUT, push).await else {
            *expected.lock() = None;
            return Ok(Attempt::Broken(
                "the database did not arrive; check this member's peer URL".to_owned(),
            ));
        };
        let (download, feed) = Download::new(body);
        let (repair, disk, dir) = (repair.clone(), self.disk.clone(), self.core.snap_dir());
        let installed = tokio::task::spawn_blocking(move || {
            install(&mut repair.lock(), ReceivedDb::create(&*disk, &dir)?, download, Sender { term, origin })
        });
        // The peer may have closed the connection.
        let (installed, _told) = tokio::join!(installed, feed.map(|is_complete| arrived.send(is_complete)));
        installed.map_err(|error| Failure::Other(error.to_string()))?
    }
}

fn install(
    repair: &mut Repair,
    mut file: ReceivedDb<'_>,
    mut download: Download,
    sender: Sender,
) -> Result<Attempt, Failure> {
    match fill(&mut file, || download.next_bytes()) {
        Ok(()) => {}
        Err(FillError::Transfer(why)) => return Ok(Attempt::Broken(why)),
        Err(FillError::Disk(error)) => return Err(error.into()),
    }
    match repair.install(file, sender, now_since(Instant::now())) {
        Ok(repaired) => Ok(Attempt::Repaired(repaired)),
        Err(error @ (repair::Error::Invalid(_) | repair::Error::Outdated { .. })) => {
            Ok(Attempt::Broken(error.to_string()))
        }
        Err(error) => Err(error.into()),
    }
}

/// The peer port during a repair.
pub(super) async fn respond(request: Request, cluster_id: u64, expected: &Expected) -> Option<Response> {
    if (request.method(), request.uri().path()) == (&Method::GET, PATH) {
        let mut response = text(StatusCode::OK, format!("{}\n", Health::Repairing.name()));
        set(&mut response, "x-etcd-cluster-id", &hex(cluster_id).to_string());
        return Some(response);
    }
    if (request.method(), request.uri().path()) != (&Method::POST, DATABASE_PATH) {
        return None;
    }
    let (ticket, term) = (Ticket::of(request.headers()), sender_term(request.headers()));
    let requested = expected.lock().take_if(|(wanted, _)| ticket == Some(*wanted) && term.is_some());
    let (Some((_, sender)), Some(term)) = (requested, term) else {
        return Some(text(StatusCode::FORBIDDEN, "this member has not requested that database\n"));
    };
    let (arrived, is_complete) = oneshot::channel();
    sender.send(Push { body: request.into_body(), term, arrived }).ok()?;
    is_complete.await.ok()?.then(|| text(StatusCode::NO_CONTENT, ""))
}
