//! Autopilot in a running member: it admits other members, and promotes itself. The `autopilot` crate decides.

use std::sync::Arc;
use std::time::Duration;

use api::ids::hex;
use api::raftpb::ConfChange;
use autopilot::{Accepted, Changes, Limits, Peer, Promotion, Record, Refusal, Request, Sponsor};
use etcdserver::repair::quarantine::Health;
use futures_util::future::join_all;
use telemetry::logging::{Field, Level, Logger, Value};
use telemetry::metrics::{Counter, Page};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::member::handle::Shared;
use crate::member::{change, repair};

/// Time between two checks of whether a learner keeps up.
const PROBE_INTERVAL: Duration = Duration::from_millis(250);
/// The most peer URLs in a request. Each of them is queried.
const URLS_MAX: usize = 16;

/// A step of autopilot. Each is one log message and one value of the metric's label.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Waiting,
    Bootstrapped,
    FoundData,
    Lost,
    GaveUp,
    Joined,
    Promoted,
    Removed,
    Added,
    Rejected,
}

const STEPS: [(Step, &str, Level, &str); 10] = [
    (Step::Waiting, "waiting", Level::Warn, "waiting to become a member of the cluster"),
    (
        Step::Bootstrapped,
        "bootstrapped",
        Level::Info,
        "all initial members have confirmed that the cluster is new",
    ),
    (Step::FoundData, "found-data", Level::Info, "found new data in the data directory; starting on it"),
    (Step::Lost, "lost", Level::Error, "this member has lost data, and must rejoin under a new id"),
    (Step::GaveUp, "gave-up", Level::Warn, "gave up the old member id, and moved its files aside"),
    (Step::Joined, "joined", Level::Info, "joined the cluster"),
    (Step::Promoted, "promoted", Level::Info, "this member has caught up and is now a voter"),
    (Step::Removed, "removed", Level::Warn, "removed a member that has lost its data"),
    (Step::Added, "added", Level::Info, "added a learner at its own request"),
    (Step::Rejected, "rejected", Level::Warn, "rejected a request to join the cluster"),
];

/// The state of autopilot in this process.
pub(crate) struct Autopilot {
    logger: Logger,
    counts: [Counter; STEPS.len()],
    /// Held while a request to join is handled, so that the checks of one see the changes of another.
    admitting: Semaphore,
}

impl Autopilot {
    pub(crate) fn new(logger: &Logger) -> Autopilot {
        Autopilot { logger: logger.clone(), counts: Default::default(), admitting: Semaphore::new(1) }
    }

    #[track_caller]
    pub(crate) fn record(&self, step: Step, fields: &[Field<'_>]) {
        for ((_, _, level, message), count) in STEPS.iter().zip(&self.counts).filter(|(row, _)| row.0 == step)
        {
            count.add(1);
            self.logger.named("", *level, message, fields);
        }
    }

    pub(crate) fn has_recorded(&self, step: Step) -> bool {
        STEPS.iter().zip(&self.counts).any(|(row, count)| row.0 == step && count.get() > 0)
    }

    /// Adds the metrics. They exist only once something has happened, so that the page otherwise has upstream's.
    pub(crate) fn put_metrics(&self, page: &mut Page) {
        for ((_, label, ..), count) in STEPS.iter().zip(&self.counts).filter(|(_, count)| count.get() > 0) {
            page.labelled("mainstay_autopilot_steps_total", &[("step", label)], count.get() as f64);
        }
    }
}

/// A member id as the value of a log field.
pub(crate) fn id_value(id: u64) -> Value {
    hex(id).to_string().into()
}

/// Whether a member that has lost its data asks to be replaced.
pub(crate) fn may_replace(config: &config::Config) -> bool {
    config.autopilot.is_enabled
        && config.autopilot.replacements_per_hour > 0
        && !config.special.force_new_cluster
}

/// Handles a request to join whose sender is permitted to make it.
pub(crate) async fn admit(shared: &Shared, mut request: Request) -> Result<Accepted, Refusal> {
    let urls = change::checked_urls(&request.peer_urls).ok().filter(|urls| urls.len() <= URLS_MAX);
    request.peer_urls = urls.ok_or(Refusal::Malformed)?;
    // Before taking turns, so that without quorum every sender learns the real reason.
    if !is_current(shared).await {
        return Err(Refusal::NoQuorum);
    }
    let _turn = shared.autopilot.admitting.try_acquire().map_err(|_| Refusal::Busy)?;
    let changes = review(shared, &request).await?;
    if request.is_dry_run {
        return Ok(Accepted::Checked);
    }
    for change in changes.proposals() {
        let id = change.node_id();
        propose(shared, change).await.map_err(Refusal::Failed)?;
        let step = if id == changes.learner.id { Step::Added } else { Step::Removed };
        let name = ("member-name", (&request.name).into());
        let urls = ("member-peer-urls", request.peer_urls.clone().into());
        shared.autopilot.record(step, &[("member-id", id_value(id)), name, urls]);
    }
    let members = shared.published.load().store.cluster.members().map(Peer::from).collect();
    Ok(Accepted::Added { id: changes.learner.id, members })
}

async fn review(shared: &Shared, request: &Request) -> Result<Changes, Refusal> {
    let cluster = shared.published.load().store.cluster.clone();
    let ids = cluster.members().map(|member| member.id);
    let per_hour = shared.config.autopilot.replacements_per_hour;
    let sponsor = Sponsor {
        cluster: &cluster,
        connected: ids.filter(|id| shared.transport.active_since(*id).is_some()).collect(),
        limits: Limits {
            learners: shared.core.max_learners,
            replacements_per_hour: usize::try_from(per_hour).unwrap_or(usize::MAX),
        },
        now: shared.now(),
    };
    let changes = sponsor.review(request)?;
    let dialer = shared.transport.dialer();
    let calls: Vec<_> =
        changes.callback_urls.iter().map(|url| rafthttp::autopilot::status(dialer, url)).collect();
    if !join_all(calls).await.iter().flatten().any(|status| request.is_from(status)) {
        return Err(Refusal::Unreachable);
    }
    Ok(changes)
}

/// Whether this member is healthy, and a linearizable read succeeds on it promptly.
async fn is_current(shared: &Shared) -> bool {
    let read = timeout(2 * shared.config.election + Duration::from_secs(1), shared.read_index()).await;
    matches!(read, Ok(Ok(()))) && repair::health(shared) == Health::Healthy
}

async fn propose(shared: &Shared, change: ConfChange) -> Result<(), String> {
    match timeout(shared.request_timeout(), shared.change_members(change)).await {
        Ok(answer) => answer.map(drop).map_err(|status| status.message.to_string()),
        Err(_) => Err(api::error::ErrorCode::Timeout.message().to_owned()),
    }
}

/// Whether this member is a learner that will promote itself.
pub(crate) fn is_promotion_pending(shared: &Shared) -> bool {
    shared.config.autopilot.manages_membership()
        && Promotion::is_pending(&shared.published.load().store.cluster)
}

/// Promotes this member once it has kept up for long enough, if autopilot has added it.
pub(crate) async fn promote(shared: Arc<Shared>) {
    let after_ns = u64::try_from(shared.config.autopilot.promote_after.as_nanos()).unwrap_or(u64::MAX);
    let mut promotion = Promotion::new(after_ns);
    while is_promotion_pending(&shared) {
        if !is_current(&shared).await {
            promotion.fell_behind();
        } else if let Some(change) =
            promotion.kept_up(&shared.published.load_full().store.cluster, shared.now())
        {
            match propose(&shared, change).await {
                Ok(()) => shared
                    .autopilot
                    .record(Step::Promoted, &[("local-member-id", id_value(shared.member_id))]),
                Err(error) => {
                    shared.logger.warn("failed to promote this member; retrying", &[("error", error.into())]);
                }
            }
        }
        tokio::time::sleep(PROBE_INTERVAL).await;
    }
}

/// The leader has shown that the WAL lacks entries that this member had acknowledged. Such a WAL opens without an
/// error, so only a record keeps the next start from using the same id.
pub(crate) fn note_lost_entries(shared: &Shared) {
    if !shared.repairs.may_rejoin(&*shared.disk, &shared.core) {
        return;
    }
    match Record::of(&shared.published.load().store.cluster).save(&*shared.disk, &shared.core) {
        Ok(()) => shared.autopilot.record(Step::Lost, &[("remedy", "Start this member again".into())]),
        Err(error) => {
            shared.logger.error(
                "failed to record that this member must rejoin",
                &[("error", error.to_string().into())],
            );
        }
    }
}
