//! Polls each endpoint in a task of its own, so that one that hangs delays no other.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use client::Client;
use futures_util::FutureExt;
use futures_util::future::{LocalBoxFuture, Shared};
use tokio::time::{Instant, timeout_at};

use super::connection::{Connection, Connector, Opened, ReadProbe};
use crate::facts::{Denial, WriteError};

/// A connection is replaced after this time. Only then are the requests repeated that leave a trace: the test write in
/// the raft log, and denied ones in the audit log.
const CONNECTION_LIFETIME: Duration = Duration::from_secs(60);

#[derive(Clone)]
struct Poll {
    started: Instant,
    /// The last round that needed this endpoint.
    round: Instant,
    task: Shared<LocalBoxFuture<'static, Opened>>,
    previous: Option<Opened>,
}

pub(super) struct Polls {
    connector: Rc<Connector>,
    /// The last client that was accepted. Its token also works on learners and without quorum, where a login does not.
    login: RefCell<Option<Client>>,
    by_endpoint: RefCell<BTreeMap<String, Poll>>,
}

impl Polls {
    pub(super) fn new(connector: Rc<Connector>) -> Polls {
        Polls { connector, login: RefCell::default(), by_endpoint: RefCell::default() }
    }

    pub(super) fn use_login(&self, client: Client) {
        self.login.replace(Some(client));
    }

    /// Polls the endpoint, unless that is in progress or was done in this round, and returns its latest result.
    pub(super) async fn latest(&self, endpoint: &str, round: Instant, patience: Duration) -> Opened {
        let Poll { started, task, previous, .. } = self.start(endpoint, round);
        let result = match previous {
            None => task.await,
            Some(previous) => timeout_at(started + patience, task).await.unwrap_or_else(|_| {
                let mut connection = previous?;
                connection.seen.is_overdue = started.elapsed() > self.connector.connect_timeout;
                Ok(connection)
            }),
        };
        if let Some(connection) = result.as_ref().ok().filter(|one| one.is_usable()) {
            self.use_login(connection.client.clone());
        }
        result
    }

    fn start(&self, endpoint: &str, round: Instant) -> Poll {
        let mut polls = self.by_endpoint.borrow_mut();
        let mut previous = None;
        if let Some(poll) = polls.get_mut(endpoint) {
            poll.round = round;
            previous = poll.task.peek().filter(|_| poll.started < round).cloned();
            if previous.is_none() {
                return poll.clone();
            }
        }
        let (kept, login) = (previous.clone().and_then(Result::ok), self.login.borrow().clone());
        let task = run(self.connector.clone(), endpoint.to_owned(), kept, login).boxed_local().shared();
        tokio::task::spawn_local(task.clone());
        let poll = Poll { started: Instant::now(), round, task, previous };
        polls.insert(endpoint.to_owned(), poll.clone());
        poll
    }

    pub(super) fn forget_unused(&self, round: Instant) {
        self.by_endpoint.borrow_mut().retain(|_, poll| poll.round >= round);
    }

    pub(super) fn connection(&self, endpoint: &str) -> Option<Connection> {
        let polls = self.by_endpoint.borrow();
        let poll = polls.get(endpoint)?;
        poll.task.peek().or(poll.previous.as_ref())?.clone().ok()
    }
}

async fn run(
    connector: Rc<Connector>,
    endpoint: String,
    mut kept: Option<Connection>,
    login: Option<Client>,
) -> Opened {
    let is_refreshed = match &mut kept {
        Some(kept) if !needs_replacing(kept) => connector.refresh(kept).await.is_ok(),
        _ => false,
    };
    let mut connection = match kept {
        Some(kept) if is_refreshed => kept,
        // A new connection also finds out why the old one has failed.
        kept => connector.open(&endpoint, login.as_ref()).await?.continuing(kept),
    };
    connection.probe_read(ReadProbe::MemberList).await;
    if matches!(connection.seen.write, None | Some(Err(WriteError::NotCommitted(_)))) {
        connection.probe_write().await;
    }
    Ok(connection)
}

fn needs_replacing(connection: &Connection) -> bool {
    let may_log_in = connection.seen.denial == Some(Denial::LoginUnavailable) && connection.seen.has_leader();
    may_log_in || connection.opened.elapsed() >= CONNECTION_LIFETIME
}
