//! Finds the members of the cluster and polls each of them independently, so that one that hangs delays no other.
//!
//! A member is identified by the id in its responses. A given endpoint is preferred to an advertised URL, which may not be
//! reachable from this machine.

use std::time::Duration;

use api::etcdserverpb as pb;
use client::{Client, Endpoint};
use futures_util::StreamExt;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::FuturesUnordered;

use crate::poll::{Polled, Problem, Reading, poll};
use crate::snapshot::{MemberData, Snapshot};

/// Most endpoints that are polled, and most members that are listed. Further ones are ignored.
const ENDPOINTS_MAX: usize = 64;

struct Source {
    endpoint: String,
    is_given: bool,
    /// `None` if the endpoint is invalid.
    client: Option<Client>,
    is_polling: bool,
    /// The member that last responded here.
    member_id: Option<u64>,
    latest: Polled,
    previous: Option<Reading>,
}

pub(crate) struct Monitor {
    client: Client,
    timeout: Duration,
    sources: Vec<Source>,
    members: Vec<pb::Member>,
    /// The cluster of the first endpoint that returned a status.
    cluster_id: Option<u64>,
    polls: FuturesUnordered<LocalBoxFuture<'static, (String, Polled)>>,
}

impl Source {
    fn has_address(&self, url: &str) -> bool {
        Endpoint::parse(&self.endpoint).authority() == Endpoint::parse(url).authority()
    }

    fn is_url_of(&self, member: &pb::Member) -> bool {
        member.client_ur_ls.iter().any(|url| self.has_address(url))
    }

    fn data(&self) -> MemberData<'_> {
        MemberData {
            name: self.latest.usage.as_ref().map_or(&self.endpoint, |reading| &reading.report.name).clone(),
            id: self.member_id,
            endpoint: &self.endpoint,
            status: self.latest.status.as_ref(),
            usage: self.latest.usage.as_ref().map_err(Problem::clone),
            previous: self.previous.as_ref(),
        }
    }
}

impl Monitor {
    pub(crate) fn new(client: Client, timeout: Duration) -> Monitor {
        let (sources, members, polls) = Default::default();
        let mut monitor = Monitor { client, timeout, sources, members, cluster_id: None, polls };
        for endpoint in monitor.client.endpoints() {
            monitor.add_source(endpoint);
        }
        monitor.sources.iter_mut().for_each(|source| source.is_given = true);
        monitor
    }

    fn add_source(&mut self, endpoint: String) {
        if self.sources.len() == ENDPOINTS_MAX
            || self.sources.iter().any(|known| known.has_address(&endpoint))
        {
            return;
        }
        let (client, problem) = match self.client.only(&endpoint) {
            Ok(client) => (Some(client), Problem::Connecting),
            Err(error) => (None, Problem::Unreachable(error.to_string())),
        };
        self.sources.push(Source {
            endpoint,
            is_given: false,
            client,
            is_polling: false,
            member_id: None,
            latest: Polled::failed(problem),
            previous: None,
        });
    }

    /// Polls every endpoint whose last poll has finished.
    pub(crate) fn start_polls(&mut self) {
        self.start_where(|_| true);
    }

    /// Polls the endpoints that have returned a report.
    pub(crate) fn start_polls_for_rates(&mut self) {
        self.start_where(|source| source.latest.usage.is_ok());
    }

    fn start_where(&mut self, is_wanted: fn(&Source) -> bool) {
        for source in self.sources.iter_mut().filter(|source| !source.is_polling && is_wanted(source)) {
            let Some(client) = source.client.clone() else { continue };
            let (endpoint, timeout) = (source.endpoint.clone(), self.timeout);
            source.is_polling = true;
            self.polls.push(Box::pin(async move {
                let polled = poll(&client, &endpoint, timeout).await;
                (endpoint, polled)
            }));
        }
    }

    pub(crate) fn is_polling(&self) -> bool {
        !self.polls.is_empty()
    }

    pub(crate) async fn finish_polls(&mut self) {
        while self.is_polling() {
            self.finish_poll().await;
        }
    }

    /// Waits for one poll, and polls the members that it has revealed. Cancelling this loses nothing.
    pub(crate) async fn finish_poll(&mut self) {
        let Some((endpoint, mut polled)) = self.polls.next().await else { return };
        if let Some(header) = polled.status.as_ref().and_then(|status| status.header)
            && *self.cluster_id.get_or_insert(header.cluster_id) != header.cluster_id
        {
            polled = Polled::failed(Problem::Failed("it belongs to another cluster".into()));
        }
        let members = polled.members.take();
        let Some(source) = self.sources.iter_mut().find(|source| source.endpoint == endpoint) else { return };
        source.is_polling = false;
        source.member_id = polled.member_id().or(source.member_id);
        source.previous = std::mem::replace(&mut source.latest, polled).usage.ok();
        if let Some(members) = members {
            self.set_members(members);
        }
    }

    fn set_members(&mut self, mut members: Vec<pb::Member>) {
        members.truncate(ENDPOINTS_MAX);
        let is_covered = |member: &&pb::Member| {
            self.sources.iter().any(|source| source.is_given && source.latest.member_id() == Some(member.id))
        };
        let urls =
            members.iter().filter(|member| !is_covered(member)).flat_map(|member| &member.client_ur_ls);
        let urls: Vec<String> = urls.cloned().collect();
        self.sources.retain(|source| source.is_given || urls.iter().any(|url| source.has_address(url)));
        urls.into_iter().for_each(|url| self.add_source(url));
        self.members = members;
        self.start_where(|source| matches!(source.latest.usage, Err(Problem::Connecting)));
    }

    pub(crate) fn snapshot(&self) -> Snapshot {
        let mut all: Vec<MemberData<'_>> = self.members.iter().map(|member| self.data_of(member)).collect();
        for source in self.sources.iter().filter(|source| source.is_given) {
            let is_shown = match source.member_id {
                Some(id) => all.iter().any(|data| data.id == Some(id)),
                None => self.members.iter().any(|member| source.is_url_of(member)),
            };
            if !is_shown {
                all.push(source.data());
            }
        }
        Snapshot::of(&all)
    }

    fn data_of<'a>(&'a self, member: &'a pb::Member) -> MemberData<'a> {
        let is_candidate = |source: &&Source| match source.member_id {
            Some(id) => id == member.id,
            None => source.is_url_of(member),
        };
        let rank = |source: &&Source| (source.latest.usage.is_err(), source.latest.status.is_none());
        let name = if member.name.is_empty() { format!("{:x}", member.id) } else { member.name.clone() };
        let id = Some(member.id);
        if let Some(source) = self.sources.iter().filter(is_candidate).min_by_key(rank) {
            return MemberData { name, id, ..source.data() };
        }
        let (endpoint, problem) = match member.client_ur_ls.first() {
            Some(url) => (url.as_str(), Problem::SharedUrl),
            None => ("", Problem::NotStarted),
        };
        MemberData { name, id, endpoint, status: None, usage: Err(problem), previous: None }
    }
}
