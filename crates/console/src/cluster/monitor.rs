//! The background task that polls all members.
//!
//! A member is identified by the ID in its responses, never by its address.

use std::cell::{Ref, RefCell};
use std::rc::Rc;
use std::time::Duration;

use api::etcdserverpb as pb;
use client::{Context, Endpoint};
use futures_util::future::join_all;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::connection::Poll;
use super::journal::Journal;
use super::probe::{Probe, Unavailable, probe};
use super::{Cluster, Member, MemberId, unix_ms};
use crate::app::App;

const INTERVAL: Duration = Duration::from_secs(2);
/// The most endpoints, and the most members, that are polled.
const MEMBERS_MAX: usize = 64;
/// Rates are averages over this many usage reports.
const REPORTS_KEPT: usize = 4;
/// How long the first round waits for the login, and the first request for that round.
const START_GRACE: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct Monitor {
    cluster: RefCell<Rc<Cluster>>,
    journal: RefCell<Journal>,
    published: Notify,
    wake: Notify,
}

impl Monitor {
    pub(crate) fn cluster(&self) -> Rc<Cluster> {
        self.cluster.borrow().clone()
    }

    pub(super) fn journal(&self) -> Ref<'_, Journal> {
        self.journal.borrow()
    }

    /// Waits briefly for the first round. Views show a loading state if it takes longer.
    pub(crate) async fn started(&self) {
        if !self.cluster().is_polled {
            let _or_loading = timeout(START_GRACE, self.published.notified()).await;
        }
    }

    /// Starts a round now and waits briefly for it, so that the next view shows the effect of an action.
    pub(crate) async fn refresh(&self) {
        self.wake.notify_one();
        let _or_next_refresh = timeout(START_GRACE, self.published.notified()).await;
    }
}

pub(crate) async fn run(app: &App) {
    let grace = Instant::now() + START_GRACE;
    while app.connection.is_logging_in() && Instant::now() < grace {
        sleep(Duration::from_millis(10)).await;
    }
    let mut member_list = Vec::new();
    loop {
        let next = Instant::now() + INTERVAL;
        let previous = app.monitor.cluster();
        let cluster = poll(app, &mut member_list, &previous).await;
        if !previous.is_polled && cluster.responding().next().is_none() {
            (app.options.warn)("No member responds at the given endpoints. The console keeps trying.");
        }
        app.monitor.journal.borrow_mut().record(&previous, &cluster, unix_ms());
        app.monitor.cluster.replace(Rc::new(cluster));
        app.monitor.published.notify_waiters();
        let _woken_or_due = timeout_at(next, app.monitor.wake.notified()).await;
    }
}

/// `member_list` keeps its contents while the list cannot be read.
async fn poll(app: &App, member_list: &mut Vec<pb::Member>, previous: &Cluster) -> Cluster {
    let (connection, any) = (&app.connection, app.connection.any());
    let given = app.options.config.endpoints.iter().take(MEMBERS_MAX);
    let list = connection.unless_denied(Poll::MemberList, async {
        let request = pb::MemberListRequest { linearizable: false };
        Ok(any.call(request, Context::timeout(connection.poll_timeout())).await?)
    });
    let (mut probes, listed) =
        tokio::join!(join_all(given.map(|endpoint| probe(connection, endpoint))), list);
    let given = probes.len();
    if let Ok(listed) = listed {
        *member_list = listed.members.into_iter().take(MEMBERS_MAX).collect();
    }
    let roster =
        if member_list.is_empty() { roster_without_login(app, &probes) } else { member_list.clone() };
    let missing = roster.iter().filter(|listed| !probes.iter().any(|one| one.is_of(MemberId(listed.id))));
    let urls = missing.flat_map(|listed| listed.client_ur_ls.iter().take(2));
    let urls = urls.filter(|url| !probes.iter().any(|one| is_same_address(&one.endpoint, url)));
    let others = join_all(urls.map(|url| probe(connection, url))).await;
    probes.extend(others);

    let mut members: Vec<Member> = roster.iter().map(|listed| member(listed, &probes, previous)).collect();
    members.sort_by(|one, other| one.name.cmp(&other.name));
    let leads_to_member =
        |one: &Probe| members.iter().any(|member| member.endpoint == one.endpoint || one.is_of(member.id));
    let strays = probes.into_iter().take(given).filter(|one| !leads_to_member(one));
    let strays =
        strays.map(|one| (one.endpoint, one.status.err().unwrap_or(Unavailable::OtherMember))).collect();
    Cluster { is_polled: true, members, has_member_list: !member_list.is_empty(), strays }
}

/// The members that `doctor` has found, and those that respond.
fn roster_without_login(app: &App, probes: &[Probe]) -> Vec<pb::Member> {
    let mut roster = app.checkup.latest().map(|result| result.members.clone()).unwrap_or_default();
    for status in probes.iter().filter_map(|one| one.status.as_ref().ok()) {
        if roster.iter().all(|listed| listed.id != status.id.0) {
            roster.push(pb::Member { id: status.id.0, ..pb::Member::default() });
        }
    }
    roster
}

fn member(listed: &pb::Member, probes: &[Probe], previous: &Cluster) -> Member {
    let id = MemberId(listed.id);
    let before = previous.member(id);
    let urls = || before.map(|before| &before.endpoint).into_iter().chain(&listed.client_ur_ls);
    let at_its_address =
        || urls().find_map(|url| probes.iter().find(|one| is_same_address(&one.endpoint, url)));
    let found = probes.iter().find(|one| one.is_of(id)).or_else(at_its_address);
    let status = match found {
        Some(Probe { status: Ok(status), .. }) if status.id != id => Err(Unavailable::OtherMember),
        Some(found) => found.status.clone(),
        None => Err(Unavailable::AddressUnknown),
    };
    let report = status.clone().and_then(|_| found.ok_or(Unavailable::AddressUnknown)?.usage.clone());
    let usage = report.and_then(|report| {
        if report.member_id != id.to_string() {
            return Err(Unavailable::OtherMember);
        }
        let earlier = before.and_then(|before| before.usage.as_deref().ok()).unwrap_or_default();
        let kept = earlier.iter().rev().take(REPORTS_KEPT - 1).rev();
        let mut reports: Vec<_> =
            kept.filter(|one| one.started_unix_ms == report.started_unix_ms).cloned().collect();
        reports.push(report);
        Ok(reports)
    });
    Member {
        id,
        name: if listed.name.is_empty() { id.to_string() } else { listed.name.clone() },
        endpoint: found.map(|found| found.endpoint.clone()).unwrap_or_default(),
        is_learner: status.as_ref().map_or(listed.is_learner, |status| status.is_learner),
        status,
        usage,
    }
}

fn is_same_address(one: &str, other: &str) -> bool {
    !other.is_empty() && Endpoint::parse(one).authority() == Endpoint::parse(other).authority()
}
