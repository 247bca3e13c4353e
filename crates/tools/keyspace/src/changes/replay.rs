//! Reads past changes from Mainstay with watches, which it serves without delaying other requests.

use std::time::Duration;

use api::ErrorCode;
use api::error::{Code, Status};
use api::etcdserverpb::WatchCreateRequest;
use client::{Client, Watch, WatchOptions, page};
use futures_util::future::{select_ok, try_join};
use futures_util::{FutureExt, TryFutureExt};
use tokio::time::{Instant, sleep};
use usage::listeners::{self, Listeners};

use super::stack::Stack;
use super::{Change, Selection};
use crate::Error;
use crate::cluster::Cluster;

/// An endpoint that is down must not delay the others for long.
const ENDPOINT_PATIENCE: Duration = Duration::from_secs(2);
const SPAN_FIRST: i64 = 1 << 10;
/// A span with fewer bytes of changes is followed by a longer one.
const SPARSE_BYTES: usize = 1 << 20;
const SPAN_FACTOR: i64 = 16;
/// Only a report of progress shows that no further event follows, and a watcher that is catching up sends none.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(20);
/// A member is silent while it searches. This limits the wait for one that responds only to other requests.
const LIVENESS_CHECKS_MAX: usize = 600;
const LIVENESS_INTERVAL: Duration = Duration::from_secs(1);

/// How far a source has come after one step.
pub(super) enum Reached {
    /// This is the newest revision that has not been read.
    Cursor(i64),
    /// The step failed, because the history is compacted at this revision.
    Compaction(i64),
}

pub(super) struct Replay {
    /// Uses only a Mainstay member, because a cluster may have both kinds.
    client: Client,
    span: i64,
}

impl Replay {
    /// `None` unless an endpoint is known to be Mainstay.
    pub(super) async fn connect(cluster: Cluster<'_>, key: &[u8]) -> Option<Replay> {
        let endpoints = cluster.client.endpoints();
        let is_alone = endpoints.len() == 1;
        let check = |endpoint: String| {
            Box::pin(async move {
                let client = if is_alone {
                    cluster.client.clone()
                } else {
                    cluster.client.only(&endpoint).map_err(drop)?
                };
                let timeout = if is_alone { cluster.timeout } else { ENDPOINT_PATIENCE };
                let member = Cluster { client: &client, timeout, ..cluster };
                // A learner or an isolated member fails the read. Behind a load balancer, the IDs can differ.
                let (id, read) =
                    try_join(mainstay_id(member, &endpoint), member.count(key, &[], 0).map_err(drop)).await?;
                if read.header.is_some_and(|header| header.member_id == id) { Ok(client) } else { Err(()) }
            })
        };
        let (client, _) = select_ok(endpoints.into_iter().map(check)).await.ok()?;
        Some(Replay { client, span: SPAN_FIRST })
    }

    /// Reads some of the newest revisions from `first` to `last`.
    pub(super) async fn step(
        &mut self,
        cluster: Cluster<'_>,
        selection: Selection<'_>,
        (first, last): (i64, i64),
        stack: &mut Stack,
    ) -> Result<Reached, Error> {
        let (first, (key, end)) = (first.max(last - self.span + 1), selection.range());
        let member = Cluster { client: &self.client, ..cluster };
        let create = WatchCreateRequest {
            key: key.clone().into(),
            range_end: end.into(),
            // A watch may start at the compaction revision, which has lost some of its changes.
            start_revision: first - 1,
            prev_kv: matches!(selection, Selection::Patches(_)),
            fragment: true,
            ..WatchCreateRequest::default()
        };
        let (mut watch, mut bytes) = (Watch::new(&self.client, WatchOptions { create }), 0);
        let progress = watch.progress_handle();
        let receive = async {
            while let Some(response) = watch.next().await? {
                if response.compact_revision >= first {
                    return compaction(member, &key, response.compact_revision).await;
                }
                if response.canceled {
                    return Err(client::Error::of_canceled(&response).into());
                }
                let mut reached = response.header.unwrap_or_default().revision;
                for change in response.events.into_iter().filter_map(Change::of_event) {
                    reached = change.revision();
                    bytes += prost::Message::encoded_len(&change);
                    if let Some(change) =
                        selection.filter(change).filter(|_| (first..=last).contains(&reached))
                    {
                        stack.push(change)?;
                    }
                }
                if reached >= last {
                    return Ok(Reached::Cursor(first - 1));
                }
            }
            Err(Error::Cluster(ErrorCode::WatchCanceled.into()))
        };
        let request_progress = async {
            loop {
                sleep(PROGRESS_INTERVAL).await;
                let _or_still_requested = progress.try_send(());
            }
        };
        let reached = tokio::select! {
            reached = receive => reached,
            error = check_liveness(member, &key) => Err(error.into()),
            never = request_progress => never,
        };
        if bytes < SPARSE_BYTES {
            self.span = self.span.saturating_mul(SPAN_FACTOR);
        }
        reached
    }
}

/// The ID of the Mainstay member at an endpoint. A plaintext port serves the page only over HTTP/1, unless it is for gRPC alone.
async fn mainstay_id(member: Cluster<'_>, endpoint: &str) -> Result<u64, ()> {
    let until = Instant::now() + member.timeout;
    let over_http1 = async {
        let answer = page::get(endpoint, listeners::PATH, member.client.config().tls.as_ref(), until).await?;
        page::text(answer.response, until).await
    };
    let id = |text: Result<String, String>| {
        let listeners: Listeners = serde_json::from_str(&text.map_err(drop)?).map_err(drop)?;
        Ok::<_, ()>(listeners.member_id)
    };
    let over_http2 = page::get_over_http2(member.client, listeners::PATH, until);
    Ok(select_ok([over_http1.map(id).boxed_local(), over_http2.map(id).boxed_local()]).await?.0)
}

/// A watch would reconnect forever.
async fn check_liveness(member: Cluster<'_>, key: &[u8]) -> client::Error {
    for _ in 0..LIVENESS_CHECKS_MAX {
        sleep(LIVENESS_INTERVAL).await;
        if let Err(error) = member.revision(key).await {
            return error;
        }
    }
    client::Error::DeadlineExceeded
}

/// A member also reports a compaction if the events of one revision do not fit into its memory.
async fn compaction(member: Cluster<'_>, key: &[u8], revision: i64) -> Result<Reached, Error> {
    match member.count(key, &[], revision - 1).await {
        Err(error) if error.is(ErrorCode::Compacted) => Ok(Reached::Compaction(revision)),
        Err(error) => Err(error.into()),
        Ok(_) => {
            let text = "the member lacks the memory for these changes. Run etcdctl snapshot save, and use --snapshot";
            Err(client::Error::Status(Status::new(Code::Aborted, text)).into())
        }
    }
}
