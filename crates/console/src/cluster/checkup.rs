//! Runs `doctor` in the background.
//!
//! `doctor` makes every member hash its database, so it does not run on a timer. It runs at the start, on request, and
//! when the overview is open and the state of the cluster differs from the one that was checked.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use api::etcdserverpb as pb;
use doctor::Finding;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::accounting::reports;
use super::probe::Alarm;
use super::{Cluster, MemberId, unix_ms};
use crate::app::App;

/// An automatic check waits this many times as long as the last one took, which limits the load on a flapping cluster.
const REST_FACTOR: u32 = 2;

/// The facts whose change makes findings obsolete.
#[derive(Debug, PartialEq, Eq)]
struct Fingerprint {
    leader: Option<MemberId>,
    responding: BTreeSet<MemberId>,
    alarms: BTreeSet<Alarm>,
    /// The members whose limits file is invalid, or whose audit log has dropped records.
    impaired: BTreeSet<MemberId>,
}

impl Fingerprint {
    fn of(cluster: &Cluster) -> Fingerprint {
        let responding = cluster.responding().map(|(member, _)| member.id).collect();
        let impaired = reports(cluster)
            .filter(|one| one.latest.limits_file_invalid || one.latest.audit_dropped.unwrap_or(0) > 0)
            .map(|one| one.member.id)
            .collect();
        Fingerprint { leader: cluster.leader(), responding, alarms: cluster.alarms(), impaired }
    }
}

pub(crate) struct Diagnosis {
    pub(crate) findings: Result<Vec<Finding>, doctor::Error>,
    pub(crate) unix_ms: u64,
    /// `doctor` finds members even without a login.
    pub(super) members: Vec<pb::Member>,
    fingerprint: Fingerprint,
    rest_until: Instant,
}

impl Diagnosis {
    pub(crate) fn is_current(&self, cluster: &Cluster) -> bool {
        self.fingerprint == Fingerprint::of(cluster)
    }
}

#[derive(Default)]
pub(crate) struct Checkup {
    latest: RefCell<Option<Rc<Diagnosis>>>,
    is_requested: Cell<bool>,
    wake: Notify,
}

impl Checkup {
    pub(crate) fn latest(&self) -> Option<Rc<Diagnosis>> {
        self.latest.borrow().clone()
    }

    pub(crate) fn is_running(&self) -> bool {
        self.is_requested.get() || self.latest().is_none()
    }

    /// Has no effect while a check runs.
    pub(crate) fn request(&self) {
        if !self.is_running() {
            self.is_requested.set(true);
            self.wake.notify_one();
        }
    }

    pub(crate) fn request_if_obsolete(&self, cluster: &Cluster) {
        if self.latest().is_some_and(|last| !last.is_current(cluster) && Instant::now() >= last.rest_until) {
            self.request();
        }
    }
}

pub(crate) async fn run(app: &App) {
    while !app.monitor.cluster().is_polled {
        app.monitor.started().await;
    }
    let options = &app.options;
    let options = doctor::Options {
        config: &options.config,
        hash_timeout: options.command_timeout,
        flags: &options.flags,
    };
    loop {
        let (started, fingerprint) = (Instant::now(), Fingerprint::of(&app.monitor.cluster()));
        let report = doctor::examine(options).await;
        let rest = (started.elapsed() * REST_FACTOR).max(Duration::from_secs(2));
        app.checkup.latest.replace(Some(Rc::new(Diagnosis {
            members: report.as_ref().map(members).unwrap_or_default(),
            findings: report.map(|report| report.findings),
            unix_ms: unix_ms(),
            fingerprint,
            rest_until: Instant::now() + rest,
        })));
        app.checkup.is_requested.set(false);
        app.checkup.wake.notified().await;
    }
}

fn members(report: &doctor::Report) -> Vec<pb::Member> {
    let json: serde_json::Value = serde_json::from_str(&report.json()).expect("doctor writes valid JSON");
    let member = |member: &serde_json::Value| {
        let endpoint = member["endpoint"].as_str().filter(|endpoint| !endpoint.is_empty());
        Some(pb::Member {
            id: member["id"].as_u64().filter(|id| *id != 0)?,
            name: member["name"].as_str()?.to_owned(),
            client_ur_ls: endpoint.map(str::to_owned).into_iter().collect(),
            ..pb::Member::default()
        })
    };
    json["members"].as_array().into_iter().flatten().filter_map(member).collect()
}
