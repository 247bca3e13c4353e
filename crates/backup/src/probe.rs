//! Polls the cluster for what a watch does not report: its current revision, and the state of authentication.

use api::etcdserverpb::{RangeRequest, ResponseHeader};
use client::{Client, Context, Error};

use super::auth::{self, Method};
use super::checkpoint::AuthState;
use super::feed::{ANSWER_WAIT, now};

/// The result of one poll.
pub(super) struct Observation {
    /// Taken before the requests were sent, in Unix milliseconds.
    pub(super) at: i64,
    pub(super) header: Result<ResponseHeader, Error>,
    /// `None` if it was not requested, or the cluster is unavailable.
    pub(super) auth: Option<Result<AuthState, Error>>,
}

/// Polls the revision, and the state of authentication if a method is given.
pub(super) async fn observe(client: &Client, method: Option<Method>) -> Observation {
    let at = now();
    let header = present(client).await;
    let auth = match (&header, method) {
        (Err(error), _) => auth::is_denial(error).then_some(Ok(auth::DENIED)),
        (Ok(_), Some(method)) => Some(method.read(client).await),
        (Ok(_), None) => None,
    };
    Observation { at, header, auth }
}

/// The current revision, term and ids of a cluster, from a linearizable read.
pub(super) async fn present(client: &Client) -> Result<ResponseHeader, Error> {
    let request = RangeRequest { key: "\0".into(), count_only: true, ..Default::default() };
    let answer = client.call(request, Context::timeout(ANSWER_WAIT)).await?;
    Ok(answer.header.unwrap_or_default())
}

/// The revisions of the watch and of the cluster at the last comparison.
pub(super) struct Pace {
    pub(super) told: i64,
    pub(super) present: i64,
}

impl Pace {
    /// Whether the watch has delivered nothing since the last comparison although it was behind. A member can be
    /// partitioned or stalled without closing its connections.
    pub(super) fn is_lost(&mut self, told: i64, present: i64) -> bool {
        let is_lost = told == self.told && told < self.present;
        *self = Pace { told, present };
        is_lost
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A member whose disk stalled kept responding to pings. Nothing was saved, and nothing was logged.
    #[test]
    fn a_stalled_watch_is_noticed() {
        let mut pace = Pace { told: 5, present: 5 };
        let looks = [(5, 5), (5, 6), (6, 9), (6, 9), (8, 9), (9, 9), (9, 9)];
        let lost = looks.map(|(told, present)| pace.is_lost(told, present));
        assert_eq!(lost, [false, false, false, true, false, false, false]);
    }
}
