//! Watchers of all keys, which resume after every failure. Together they build the history, and each must agree with it.

use std::sync::Arc;
use std::time::Duration;

use api::ErrorCode;
use api::etcdserverpb as pb;
use api::etcdserverpb::watch_request::RequestUnion;
use e2e::load::revision_of;
use tokio::sync::mpsc::Sender;
use tokio::task::JoinSet;
use tonic::Status;

use super::record::Record;

const RETRY_PAUSE: Duration = Duration::from_millis(20);
const RESPONSES_PER_PROGRESS_REQUEST: u32 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Watcher {
    /// Stays with this member.
    Fixed(usize),
    /// Starts with this member, requires a leader, and moves to the next member after a failure.
    Moving(usize),
}

pub(super) fn start(record: &Arc<Record>, members: &[usize]) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    for (at, &i) in members.iter().enumerate() {
        tasks.spawn(Watcher::Fixed(i).run(record.clone(), vec![i]));
        if !record.is_single_member() {
            tasks.spawn(Watcher::Moving(i).run(record.clone(), [&members[at..], &members[..at]].concat()));
        }
    }
    tasks
}

impl Watcher {
    async fn run(self, record: Arc<Record>, members: Vec<usize>) {
        for i in members.into_iter().cycle() {
            if self
                .follow(&record, i)
                .await
                .is_err_and(|error| error.message() == ErrorCode::NoLeader.message())
            {
                record.state.lock().leaderless += 1;
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    async fn follow(self, record: &Record, i: usize) -> Result<(), Status> {
        let link =
            if matches!(self, Watcher::Moving(_)) { record.link(i).with_leader() } else { record.link(i) };
        let last = *record.state.lock().watched.entry(self).or_insert(1);
        let was_upstream = record.is_upstream(i);
        let (requests, mut responses) = link.watch_all(last + 1).await?;
        let mut cursor = Cursor { last, may_lack_prev_kv: was_upstream || record.is_upstream(i) };
        let mut count = 0_u32;
        while let Some(response) = responses.message().await? {
            if let Err(wrong) = cursor.advance(record, &response) {
                record.book.fail(format!("{self:?} on m{i}: {wrong}"));
                break;
            }
            record.state.lock().watched.insert(self, cursor.last);
            count += 1;
            if count.is_multiple_of(RESPONSES_PER_PROGRESS_REQUEST) {
                request_progress(&requests);
            }
        }
        Ok(())
    }
}

pub(super) fn request_progress(requests: &Sender<pb::WatchRequest>) {
    let request_union = Some(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}));
    // If the queue is full, a request for progress is already waiting.
    drop(requests.try_send(pb::WatchRequest { request_union }));
}

/// The position of a watch in the history.
pub(super) struct Cursor {
    pub(super) last: i64,
    pub(super) may_lack_prev_kv: bool,
}

impl Cursor {
    pub(super) fn advance(&mut self, record: &Record, response: &pb::WatchResponse) -> Result<(), String> {
        if response.canceled {
            return Err(format!("the watch was cancelled: {response:?}"));
        }
        let revision = revision_of(response.header.as_ref());
        record.book.see(revision);
        let last =
            record.book.history.lock().take(self.last + 1, &response.events, self.may_lack_prev_kv)? - 1;
        if !response.created && response.events.is_empty() && revision > last {
            return Err(format!(
                "progress at revision {revision} has overtaken the events, which are at {last}"
            ));
        }
        if !response.events.is_empty() && revision < last {
            return Err(format!("a response of revision {revision} has events of revision {last}"));
        }
        self.last = last;
        Ok(())
    }
}
