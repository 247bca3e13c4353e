//! Schedules the comparison of the members' data.
//!
//! Every member hashes its database for it, so it does not run on a timer. It runs at the start, on request, and when
//! the overview is open and the state of the cluster differs from the one that was checked.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use super::{Alarm, Cluster, MemberId, unix_ms};
use crate::app::App;

/// An automatic check waits this many times as long as the last one took, which limits the load on a flapping cluster.
const REST_FACTOR: u32 = 2;
/// It waits this many times longer if hashes are missing although nothing has changed, because it may fail again.
const RETRY_FACTOR: u32 = 10;

/// The facts whose change calls for another examination.
#[derive(Debug, PartialEq, Eq)]
struct Fingerprint {
    leader: Option<MemberId>,
    responding: BTreeSet<MemberId>,
    alarms: BTreeSet<Alarm>,
}

impl Fingerprint {
    fn of(cluster: &Cluster) -> Fingerprint {
        let responding = cluster.responding().map(|(member, _)| member.id).collect();
        Fingerprint { leader: cluster.leader, responding, alarms: cluster.alarms.clone() }
    }
}

pub(crate) struct Examination {
    pub(crate) unix_ms: u64,
    fingerprint: Fingerprint,
    finished: Instant,
    rest: Duration,
}

impl Examination {
    fn is_obsolete(&self, cluster: &Cluster) -> bool {
        let age = self.finished.elapsed();
        age >= self.rest && self.fingerprint != Fingerprint::of(cluster)
            || age >= self.rest * RETRY_FACTOR && cluster.needs_examination
    }
}

#[derive(Default)]
pub(crate) struct Checkup {
    latest: RefCell<Option<Rc<Examination>>>,
    is_requested: Cell<bool>,
    wake: Notify,
}

impl Checkup {
    pub(crate) fn latest(&self) -> Option<Rc<Examination>> {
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
        if self.latest().is_some_and(|last| last.is_obsolete(cluster)) {
            self.request();
        }
    }
}

pub(crate) async fn run(app: &App) {
    while !app.feed.cluster().is_polled() {
        app.feed.started().await;
    }
    loop {
        let (started, fingerprint) = (Instant::now(), Fingerprint::of(&app.feed.cluster()));
        // Later polls include the results.
        app.monitor.examine().await;
        app.feed.refresh().await;
        let rest = (started.elapsed() * REST_FACTOR).max(Duration::from_secs(2));
        app.checkup.latest.replace(Some(Rc::new(Examination {
            unix_ms: unix_ms(),
            fingerprint,
            finished: Instant::now(),
            rest,
        })));
        app.checkup.is_requested.set(false);
        app.checkup.wake.notified().await;
    }
}
