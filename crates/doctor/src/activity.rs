//! The usage and the recent events of a member.
//!
//! They need the root role, and upstream etcd does not have them. Whatever cannot be read is left out without a finding:
//! the other checks report a member that does not respond.

use std::time::Duration;

use client::{Client, page};
use serde::de::DeserializeOwned;
use tokio::time::Instant;
use usage::history::{self, Event, History};
use usage::report::{self, Report};

use super::facts::MemberId;

/// A watcher that is this many revisions behind lags.
pub(crate) const WATCHER_LAG_MIN: u64 = 1_000;
/// The time between two reports, which shows whether a problem persists.
const PAUSE: Duration = Duration::from_secs(1);
/// How far back events are read.
const EVENTS_SECONDS: u64 = 24 * 3_600;

#[derive(Clone, Debug, Default)]
pub(crate) struct Activity {
    pub(crate) usage: Option<Report>,
    /// The report a moment earlier. There is one only if it showed a lagging watcher or an exceeded limit.
    pub(crate) before: Option<Report>,
    /// The oldest first.
    pub(crate) events: Vec<Event>,
}

/// Where the reports are requested.
#[derive(Clone, Copy)]
pub(super) struct Source<'a> {
    pub(super) client: &'a Client,
    pub(super) endpoint: &'a str,
    pub(super) timeout: Duration,
}

impl Activity {
    pub(super) async fn fetch(source: Source<'_>, id: MemberId) -> Activity {
        // Behind a load balancer, a request may reach another member.
        let usage =
            async || source.json::<Report>(report::PATH).await.filter(|one| one.member_id == id.to_string());
        let Some(first) = usage().await else { return Activity::default() };
        let history: Option<History> =
            source.json(&format!("{}?seconds={EVENTS_SECONDS}", history::PATH)).await;
        let events = history.unwrap_or_default().events;
        let is_suspect = first.watchers.iter().any(|watcher| watcher.lag >= WATCHER_LAG_MIN)
            || first.limits.iter().any(|limit| limit.exceeded > 0);
        if is_suspect {
            tokio::time::sleep(PAUSE).await;
            if let Some(second) = usage().await {
                return Activity { usage: Some(second), before: Some(first), events };
            }
        }
        Activity { usage: Some(first), before: None, events }
    }
}

impl Source<'_> {
    async fn json<T: DeserializeOwned>(self, path: &str) -> Option<T> {
        let until = Instant::now() + self.timeout;
        let response = page::get_as(self.client, self.endpoint, path, until).await.ok()?.response;
        let response = Some(response).filter(|response| response.status().is_success())?;
        serde_json::from_str(&page::text(response, until).await.ok()?).ok()
    }
}
