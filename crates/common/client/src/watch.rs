//! A watch that resumes after a broken connection.
//!
//! Invariants:
//! - `next_revision` is one more than the newest revision delivered, so that a resume neither loses nor
//!   repeats events.
//! - After a cancellation or a permanent error nothing more is delivered.

use std::collections::VecDeque;
use std::pin::Pin;
use std::task::{Context as TaskContext, Poll};
use std::time::Duration;

use api::ErrorCode;
use api::error::Code;
use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::{WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse};
use tokio::sync::mpsc;
use tonic::Streaming;
use tonic::codegen::tokio_stream::Stream;

use crate::call::{Context, is_of_learner, next};
use crate::client::Client;
use crate::error::Error;

/// Wait before a broken stream is opened again.
const RESUME_WAIT: Duration = Duration::from_millis(100);
/// Maximum number of refusals by learners in a row. The next stream goes to the next endpoint, which may be a voter.
const LEARNERS_MAX: u32 = 20;
/// Maximum number of requests that wait to be sent on a stream. Only repeated progress requests can exceed
/// it, and those are dropped.
const OUTGOING_MAX: usize = 64;

/// What to watch.
#[derive(Clone, Debug, Default)]
pub struct WatchOptions {
    /// The request that creates the watch. A resume changes only its start revision.
    pub create: WatchCreateRequest,
}

/// The stream of requests to the server, for [`Client::duplex`].
#[derive(Debug)]
pub struct Outgoing<T>(pub mpsc::Receiver<T>);

impl<T> Stream for Outgoing<T> {
    type Item = T;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut TaskContext<'_>) -> Poll<Option<T>> {
        self.0.poll_recv(cx)
    }
}

/// An open stream. Dropping it ends its requests.
struct Open {
    requests: mpsc::Sender<WatchRequest>,
    answers: Streaming<WatchResponse>,
}

/// A running watch.
pub struct Watch {
    client: Client,
    options: WatchOptions,
    context: Context,
    next_revision: i64,
    open: Option<Open>,
    /// Fragments of one answer that is not complete yet.
    fragments: VecDeque<WatchResponse>,
    progress: mpsc::Receiver<()>,
    ask: mpsc::Sender<()>,
    learners: u32,
    ended: bool,
    overlap: Overlap,
}

/// Whether streams start one revision early; see [`Watch::with_idle_progress`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Overlap {
    Never,
    /// The next stream does.
    Wanted,
    /// The current stream does. Events before `from` are dropped.
    Active {
        from: i64,
    },
    /// The next stream cannot, because that revision has been compacted.
    Compacted,
}

impl Watch {
    /// Prepares a watch. The first call of [`Watch::next`] opens the stream.
    #[must_use]
    pub fn new(client: &Client, options: WatchOptions) -> Watch {
        let (ask, progress) = mpsc::channel(OUTGOING_MAX);
        let next_revision = options.create.start_revision;
        Watch {
            client: client.clone(),
            options,
            context: Context::none(),
            next_revision,
            open: None,
            fragments: VecDeque::new(),
            progress,
            ask,
            learners: 0,
            ended: false,
            overlap: Overlap::Never,
        }
    }

    /// Ends the watch with an error when its member has no leader. Without this it waits until there is one.
    #[must_use]
    pub fn with_leader(self) -> Watch {
        Watch { context: Context::none().with_leader(), ..self }
    }

    /// Gets progress on an idle cluster too. A member reports none to a watch that starts after its current revision,
    /// as one does that has seen everything so far. So each stream starts one revision early, and the events of that
    /// revision are dropped.
    #[must_use]
    pub fn with_idle_progress(self) -> Watch {
        Watch { overlap: Overlap::Wanted, ..self }
    }

    /// Returns a handle for requesting progress. A request has no effect while many others are waiting.
    #[must_use]
    pub fn progress_handle(&self) -> mpsc::Sender<()> {
        self.ask.clone()
    }

    /// The next answer: events, progress, or the cancellation that ends the watch. `None` after that.
    ///
    /// # Errors
    /// A permanent error, which has ended the watch.
    pub async fn next(&mut self) -> Result<Option<WatchResponse>, Error> {
        while !self.ended {
            let received = self.receive().await;
            match received {
                Ok(Some(answer)) => {
                    self.learners = 0;
                    if let Some(answer) = self.take(answer) {
                        return Ok(Some(answer));
                    }
                }
                Ok(None) => self.lost().await,
                Err(error) if ends(&error) && !self.leaves_learner(&error) => {
                    self.ended = true;
                    return Err(error);
                }
                Err(_) => self.lost().await,
            }
        }
        Ok(None)
    }

    /// Whether a learner has refused the watch, and the next endpoint is tried.
    fn leaves_learner(&mut self, error: &Error) -> bool {
        let is_learner = is_of_learner(error, self.client.pool().count());
        self.learners = if is_learner { self.learners + 1 } else { 0 };
        is_learner && self.learners <= LEARNERS_MAX
    }

    async fn lost(&mut self) {
        self.open = None;
        self.fragments.clear();
        tokio::time::sleep(RESUME_WAIT).await;
    }

    async fn receive(&mut self) -> Result<Option<WatchResponse>, Error> {
        if self.open.is_none() {
            let start_revision = self.plan_start();
            self.open = Some(self.open(start_revision).await?);
        }
        let Some(open) = &mut self.open else { return Ok(None) };
        loop {
            tokio::select! {
                answer = next(&mut open.answers) => return answer,
                Some(()) = self.progress.recv() => {
                    let request = RequestUnion::ProgressRequest(WatchProgressRequest {});
                    // If the queue is full, earlier requests for progress are still waiting, and their
                    // answers serve this one too.
                    if open.requests.try_send(WatchRequest { request_union: Some(request) }).is_err() {
                        continue;
                    }
                }
            }
        }
    }

    /// Chooses the start revision of the next stream.
    fn plan_start(&mut self) -> i64 {
        let from = self.next_revision;
        match self.overlap {
            Overlap::Never => return from,
            Overlap::Wanted | Overlap::Active { .. } if from > 1 => {
                self.overlap = Overlap::Active { from };
                return from - 1;
            }
            _ => self.overlap = Overlap::Wanted,
        }
        from
    }

    async fn open(&self, start_revision: i64) -> Result<Open, Error> {
        let (requests, outgoing) = mpsc::channel(OUTGOING_MAX);
        let create = WatchCreateRequest { start_revision, ..self.options.create.clone() };
        let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        requests.try_send(create).map_err(|_| Error::unavailable("the request queue is full"))?;
        let answers = self.client.duplex(Outgoing(outgoing), self.context).await?;
        Ok(Open { requests, answers })
    }

    /// Updates `next_revision` and merges fragments. Returns the answer if it is for the caller.
    fn take(&mut self, mut answer: WatchResponse) -> Option<WatchResponse> {
        let revision = answer.header.as_ref().map_or(0, |header| header.revision);
        if let Overlap::Active { from } = self.overlap {
            if answer.compact_revision == from {
                // Only the additional revision is gone.
                self.overlap = Overlap::Compacted;
                self.open = None;
                self.fragments.clear();
                return None;
            }
            let had_events = !answer.events.is_empty();
            answer.events.retain(|event| event.kv.as_ref().is_none_or(|kv| kv.mod_revision >= from));
            // Without its events, the answer would pass for progress up to its header's revision.
            if had_events && answer.events.is_empty() {
                return None;
            }
        }
        if answer.canceled {
            self.ended = true;
            return Some(answer);
        }
        if answer.created {
            if self.next_revision == 0 {
                self.next_revision = revision + 1;
            }
            return None;
        }
        if answer.fragment {
            self.fragments.push_back(answer);
            return None;
        }
        if !self.fragments.is_empty() {
            let mut events = Vec::new();
            for part in self.fragments.drain(..) {
                events.extend(part.events);
            }
            events.append(&mut answer.events);
            answer.events = events;
        }
        match answer.events.last().and_then(|event| event.kv.as_ref()) {
            Some(kv) => self.next_revision = kv.mod_revision + 1,
            None => self.next_revision = self.next_revision.max(revision + 1),
        }
        Some(answer)
    }
}

/// Whether an error is permanent, so that a retry is useless.
fn ends(error: &Error) -> bool {
    error.is(ErrorCode::NoLeader) || !matches!(error.code(), Code::Unavailable | Code::Internal)
}

/// The reason for the cancellation of a watch.
pub(crate) fn cancel_error(answer: &WatchResponse) -> Error {
    if answer.compact_revision != 0 {
        return ErrorCode::Compacted.into();
    }
    if answer.cancel_reason.is_empty() {
        return ErrorCode::FutureRev.into();
    }
    Error::of_cancel_reason(&answer.cancel_reason)
}

impl Error {
    /// The reason for which the server cancelled a watch.
    #[must_use]
    pub fn of_canceled(answer: &WatchResponse) -> Error {
        cancel_error(answer)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;
    use tokio::net::TcpListener;

    use super::*;
    use crate::client::Config;
    use crate::connection::tests::{HEADERS, RST_STREAM, accept, frame, next as next_frame};

    /// Proxies in front of members end streams like that, some after a few minutes without an event. Watches were over,
    /// also those of all clients of a `grpc-proxy` behind them.
    #[tokio::test]
    async fn a_watch_goes_on_after_a_reset_without_a_reason() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoints = vec![listener.local_addr().unwrap().to_string()];
        let client = Client::connect(Config { endpoints, ..Config::default() }).await.unwrap();
        let mut watch = Watch::new(&client, WatchOptions::default());
        let resumed = async {
            let mut server = accept(&listener, &[]).await;
            next_frame(&mut server, HEADERS).await;
            let cut_off = [frame(HEADERS, 4, 1, &[0x88]), frame(RST_STREAM, 0, 1, &[0; 4])].concat();
            server.write_all(&cut_off).await.unwrap();
            next_frame(&mut server, HEADERS).await;
        };
        tokio::select! {
            ended = watch.next() => panic!("{ended:?}"),
            () = resumed => {}
        }
    }

    #[tokio::test]
    async fn an_overlapping_start_neither_repeats_events_nor_fails_on_a_compaction() {
        let client = Client::connect(Config::default()).await.unwrap();
        let create = WatchCreateRequest { start_revision: 5, ..Default::default() };
        let mut watch = Watch::new(&client, WatchOptions { create }).with_idle_progress();
        let events = |revisions: &[i64]| {
            let kv = |mod_revision: &i64| api::mvccpb::KeyValue {
                mod_revision: *mod_revision,
                ..Default::default()
            };
            let event = |revision| api::mvccpb::Event { kv: Some(kv(revision)), ..Default::default() };
            WatchResponse { events: revisions.iter().map(event).collect(), ..Default::default() }
        };
        let compacted =
            |compact_revision| WatchResponse { canceled: true, compact_revision, ..Default::default() };
        assert_eq!(watch.plan_start(), 4);
        assert_eq!(watch.take(events(&[4])), None);
        assert_eq!(watch.take(events(&[4, 5, 6])), Some(events(&[5, 6])));
        assert_eq!(watch.plan_start(), 6);
        assert_eq!(watch.take(compacted(7)), None);
        assert_eq!((watch.plan_start(), watch.plan_start()), (7, 6));
        assert_eq!(watch.take(compacted(8)), Some(compacted(8)));
    }

    /// With a learner among the endpoints every second watch ended at once.
    #[tokio::test]
    async fn a_watch_leaves_a_learner_for_the_next_endpoint() {
        let learner = Error::from(ErrorCode::NotSupportedForLearner);
        for (endpoints, tries) in [("a:1", 0), ("a:1 b:1", LEARNERS_MAX)] {
            let endpoints = endpoints.split(' ').map(str::to_owned).collect();
            let client = Client::connect(Config { endpoints, ..Config::default() }).await.unwrap();
            let mut watch = Watch::new(&client, WatchOptions::default());
            let tried = (0..u32::MAX).find(|_| !watch.leaves_learner(&learner));
            assert_eq!(tried, Some(tries));
        }
    }
}
