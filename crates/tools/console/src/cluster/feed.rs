//! The background task that polls the cluster and publishes the result to the views.

use std::cell::{Ref, RefCell};
use std::rc::Rc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::journal::Journal;
use super::{Cluster, unix_ms};
use crate::app::App;

const INTERVAL: Duration = Duration::from_secs(2);
/// How long a round waits for the slower members.
const ROUND_WAIT: Duration = Duration::from_millis(800);
/// How long the first round waits for the login, and the first request for that round.
const START_GRACE: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct Feed {
    cluster: RefCell<Rc<Cluster>>,
    journal: RefCell<Journal>,
    published: Notify,
    wake: Notify,
}

impl Feed {
    pub(crate) fn cluster(&self) -> Rc<Cluster> {
        self.cluster.borrow().clone()
    }

    pub(super) fn journal(&self) -> Ref<'_, Journal> {
        self.journal.borrow()
    }

    /// Waits briefly for the first round. Views show a loading state if it takes longer.
    pub(crate) async fn started(&self) {
        if !self.cluster().is_polled() {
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
    loop {
        let next = Instant::now() + INTERVAL;
        let previous = app.feed.cluster();
        let cluster = app.monitor.poll(ROUND_WAIT).await.into_overview();
        if !previous.is_polled() && cluster.responding().next().is_none() {
            (app.options.warn)("No member responds at the given endpoints. The console keeps trying.");
        }
        app.feed.journal.borrow_mut().record(&previous, &cluster, unix_ms());
        app.feed.cluster.replace(Rc::new(cluster));
        app.feed.published.notify_waiters();
        let _woken_or_due = timeout_at(next, app.feed.wake.notified()).await;
    }
}
