//! Queries one endpoint, with or without a login.

use std::time::Duration;

use api::ErrorCode;
use api::etcdserverpb as pb;
use client::probe::{Failure, probe};
use client::{Client, Config, Context, Endpoint, Error};
use tokio::time::Instant;

use super::activity::{self, Activity};
use super::facts::{Denial, HashError, KvHash, Observation, Problem};
use super::pages::{Pages, Source, now};

/// Reads per member. The fastest one is reported, so that a single hiccup does not count as slow.
const READS: usize = 3;

/// Opens connections with the user's settings.
pub(super) struct Connector {
    config: Config,
    connect_timeout: Duration,
    request_timeout: Duration,
}

/// An endpoint that has responded.
#[derive(Clone)]
pub(super) struct Connection {
    pub(super) endpoint: String,
    pub(super) seen: Observation,
    client: Client,
    timeout: Duration,
}

impl Connector {
    pub(super) fn new(config: &Config) -> Connector {
        let connect_timeout = config.dial_timeout.max(Duration::from_secs(1));
        let request_timeout = connect_timeout.saturating_mul(2);
        // Failed calls become findings, so the client need not log them.
        let config = Config { log: None, dial_timeout: request_timeout, ..config.clone() };
        Connector { config, connect_timeout, request_timeout }
    }

    fn source<'a>(&'a self, endpoint: &'a str) -> Source<'a> {
        Source { endpoint, tls: self.config.tls.as_ref(), until: Instant::now() + self.request_timeout }
    }

    /// A learner accepts tokens but issues none, so it needs `voter`, a connection that has logged in.
    pub(super) async fn open(
        &self,
        endpoint: &str,
        voter: Option<&Connection>,
    ) -> Result<Connection, Problem> {
        let until = Instant::now() + self.connect_timeout;
        let result = match probe(&Endpoint::parse(endpoint), self.config.tls.as_ref(), until).await {
            Ok(reached) => self.query(endpoint, voter).await.map(|mut connection| {
                connection.seen.certificate_left = reached.certificate_expiry.map(|end| end - now() as i64);
                connection
            }),
            Err(failure) => Err(Problem::Connection(failure)),
        };
        if matches!(
            result,
            Err(Problem::Connection(Failure::NotGrpc | Failure::ServerRequiresTls) | Problem::Request(_))
        ) && let Some(status) = self.source(endpoint).waiting_status().await
        {
            return Err(Problem::Waiting(status));
        }
        // With TLS, the peer port of upstream etcd speaks HTTP/2, and only the request fails.
        if matches!(result, Err(Problem::Connection(Failure::NotGrpc) | Problem::Request(_)))
            && let Some(client_urls) = self.source(endpoint).client_urls_of_peer().await
        {
            return Err(Problem::PeerPort(client_urls));
        }
        result
    }

    async fn query(&self, endpoint: &str, voter: Option<&Connection>) -> Result<Connection, Problem> {
        let pages = Pages::fetch(self.source(endpoint)).await;
        let config = Config { endpoints: vec![endpoint.to_owned()], ..self.config.clone() };
        let has_password = matches!(config.credentials, Some(client::Credentials::Password { .. }));
        let anonymous = Config { credentials: None, ..config.clone() };
        let login = match voter {
            Some(voter) => voter.client.only(endpoint),
            // Logging in would only wait for its timeout.
            None if has_password && pages.status().is_some_and(|status| status.leader == 0) => {
                Err(ErrorCode::NoLeader.into())
            }
            None => Client::connect(config).await,
        };
        let (client, mut denial) = match login {
            Ok(client) => (client, None),
            Err(error) => {
                let client = Client::connect(anonymous).await;
                let client = client.map_err(|error| Problem::Request(error.to_string()))?;
                (client, Some(denial_of(&error).unwrap_or(Denial::LoginUnavailable)))
            }
        };
        let status = match client.call(pb::StatusRequest {}, Context::timeout(self.request_timeout)).await {
            Ok(status) => status,
            Err(error) => {
                let denied = denial_of(&error).ok_or_else(|| problem_of(&error))?;
                let denied = *denial.get_or_insert(denied);
                pages.status().ok_or(Problem::Login(denied))?
            }
        };
        let mut seen = Observation { status, denial, ..Observation::default() };
        seen.pages = pages.of_member(seen.member_id());
        Ok(Connection { endpoint: endpoint.to_owned(), seen, client, timeout: self.request_timeout })
    }

    /// Tries a read, waits for `pause`, and takes a second sample.
    pub(super) async fn examine(&self, connection: &mut Connection, pause: Duration) {
        connection.read().await;
        let (activity, ()) = tokio::join!(connection.activity(), tokio::time::sleep(pause));
        let id = connection.seen.member_id();
        let (status, pages) = tokio::join!(
            connection.client.call(pb::StatusRequest {}, connection.context()),
            Pages::fetch(self.source(&connection.endpoint))
        );
        let (seen, pages) = (&mut connection.seen, pages.of_member(id));
        seen.activity = activity;
        let status =
            status.ok().filter(|status| status.header.is_some_and(|header| header.member_id == id.0));
        if let Some(status) = status.or_else(|| pages.status()) {
            seen.before = Some(std::mem::replace(&mut seen.status, status));
        }
        if pages.metrics.member_id.is_some() {
            (seen.pages.metrics, seen.pages.clock_ahead) = (pages.metrics, pages.clock_ahead);
        }
        seen.pages.mainstay = pages.mainstay.or(seen.pages.mainstay.take());
        seen.pages.vars = pages.vars.or(seen.pages.vars.take());
    }
}

impl Connection {
    fn context(&self) -> Context {
        Context::timeout(self.timeout)
    }

    /// Whether requests that need a login and a leader can succeed.
    pub(super) fn is_usable(&self) -> bool {
        self.seen.denial.is_none() && self.seen.has_leader() && !self.seen.status.is_learner
    }

    /// Only Mainstay reports this, and only to a caller who is logged in.
    async fn activity(&self) -> Activity {
        if self.seen.denial.is_some() || self.seen.pages.mainstay.is_none() {
            return Activity::default();
        }
        let source =
            activity::Source { client: &self.client, endpoint: &self.endpoint, timeout: self.timeout };
        Activity::fetch(source, self.seen.member_id()).await
    }

    async fn read(&mut self) {
        if !self.seen.has_leader() || self.seen.denial.is_some() {
            return;
        }
        // Learners reject linearizable reads.
        let serializable = self.seen.status.is_learner;
        let request =
            pb::RangeRequest { key: "health".into(), serializable, count_only: true, ..Default::default() };
        let mut fastest = Duration::MAX;
        for _ in 0..READS {
            let started = Instant::now();
            match self.client.call(request.clone(), self.context().with_leader()).await {
                Ok(_) => {}
                // Both are checked after the leader has confirmed the read. The alarm has its own finding.
                Err(error) if error.is(ErrorCode::PermissionDenied) || error.is(ErrorCode::Corrupt) => {}
                Err(error) => {
                    self.seen.denial = denial_of(&error);
                    self.seen.read = self.seen.denial.is_none().then(|| Err(error.to_string()));
                    return;
                }
            }
            fastest = fastest.min(started.elapsed());
        }
        self.seen.read = Some(Ok(fastest));
    }

    /// The member's own view of the membership, which needs no quorum.
    pub(super) async fn member_list(&self) -> Option<Vec<pb::Member>> {
        let response = self.client.call(pb::MemberListRequest { linearizable: false }, self.context()).await;
        // A gRPC proxy lists itself, without an ID, instead of the members.
        response
            .ok()
            .map(|response| response.members)
            .filter(|members| members.iter().all(|member| member.id != 0))
    }

    pub(super) async fn alarms(&self) -> Result<Vec<pb::AlarmMember>, Error> {
        Ok(self.client.call(pb::AlarmRequest::default(), self.context()).await?.alarms)
    }

    /// The hash of the keys up to `revision`; 0 stands for the member's current revision.
    pub(super) async fn hash(&self, revision: i64, timeout: Duration) -> Result<KvHash, HashError> {
        match self.client.call(pb::HashKvRequest { revision }, Context::timeout(timeout)).await {
            Ok(response) if response.header.unwrap_or_default().member_id != self.seen.member_id().0 => {
                Err(HashError::Failed(format!("{} forwards requests to several members", self.endpoint)))
            }
            Ok(response) => Ok(KvHash {
                revision: if revision == 0 { response.header.unwrap_or_default().revision } else { revision },
                compact_revision: response.compact_revision.max(0),
                hash: response.hash,
            }),
            Err(Error::DeadlineExceeded) => Err(HashError::TimedOut),
            Err(error) if error.is(ErrorCode::Compacted) => Err(HashError::Compacted),
            Err(error) if denial_of(&error).is_some() => Err(HashError::Denied),
            Err(error) => Err(HashError::Failed(error.to_string())),
        }
    }
}

fn denial_of(error: &Error) -> Option<Denial> {
    let denials = [
        (ErrorCode::UserEmpty, Denial::NoCredentials),
        (ErrorCode::AuthFailed, Denial::WrongPassword),
        (ErrorCode::InvalidAuthToken, Denial::InvalidToken),
        (ErrorCode::AuthOldRevision, Denial::InvalidToken),
        (ErrorCode::PermissionDenied, Denial::Permission),
        // The common name of the client certificate is not a user.
        (ErrorCode::UserNotFound, Denial::Permission),
    ];
    denials.into_iter().find(|(code, _)| error.is(*code)).map(|(_, denial)| denial)
}

fn problem_of(error: &Error) -> Problem {
    match error {
        Error::DeadlineExceeded => Problem::Connection(Failure::Silent),
        error => Problem::Request(error.to_string()),
    }
}
