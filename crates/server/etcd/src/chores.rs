//! Work that is done now and then: removing old files, automatic compaction, returning memory to the system,
//! the first ticks after a start, telling clients that there is no leader, and the flight recorder.

mod by_age;
pub(crate) mod checkpoint;
pub(crate) mod purge;
pub(crate) mod recorder;
mod recorder_inputs;
pub(crate) mod scrub;
pub(crate) mod warm_up;

use std::sync::Arc;
use std::time::{Duration, Instant};

use api::error::ErrorCode;
use api::etcdserverpb as pb;
use config::AutoCompaction;
use etcdserver::apply::policy::field;
use etcdserver::bootstrap::baseline::Baseline;
use etcdserver::effect::Proposal;
use etcdserver::limits::Buffers;
use prost::Message;
use telemetry::logging::Field;
use telemetry::system::memory;

use crate::mail::{Mail, MemberInput};
use crate::member::handle::Shared;
use by_age::ByAge;

/// Time between two compactions by number of revisions, as in etcd.
const REVISION_INTERVAL: Duration = Duration::from_secs(300);
/// Time between two checks of how many files are open, as in etcd.
const FILES_INTERVAL: Duration = Duration::from_secs(600);
/// Time between two measurements of memory, and how many of them pass between two returns of unused memory.
const MEMORY_INTERVAL: Duration = Duration::from_secs(1);
const GIVE_BACK_ROUNDS: u64 = 5;
/// How long a proposed compaction may take to be applied, and how often that is checked.
const COMPACTION_WAIT: Duration = Duration::from_secs(5);
const COMPACTION_POLL: Duration = Duration::from_millis(5);
/// Time between two attempts to write the baseline.
const BASELINE_RETRY: Duration = Duration::from_secs(1);

/// Writes the baseline that the start could not, as on a full disk. The start has logged the error.
pub(crate) async fn write_baseline(shared: Arc<Shared>, baseline: Baseline) {
    loop {
        tokio::time::sleep(BASELINE_RETRY).await;
        let (shared, baseline) = (shared.clone(), baseline.clone());
        let stored = tokio::task::spawn_blocking(move || baseline.store(&*shared.disk, &shared.core)).await;
        if !matches!(stored, Ok(Err(_))) {
            return;
        }
    }
}

/// Adapts the memory budget to the limit and to the memory in use, and returns what a burst no longer needs to the system.
pub(crate) async fn follow_memory(shared: Arc<Shared>) {
    let (budget, mut files) = (&shared.budget, memory::LimitFiles::default());
    for round in 1.. {
        if round % GIVE_BACK_ROUNDS == 0 {
            memory::give_back(false);
        }
        let before = budget.limit() as u64;
        let limit = files.read().unwrap_or(before);
        budget.set_socket_bytes(files.socket_bytes(limit).unwrap_or(0) as usize);
        budget.refresh(limit);
        shared.transport.set_memory_limit(budget.limit());
        if budget.limit() as u64 != before {
            shared.member.push(MemberInput::Resize(Buffers::within(limit, shared.core.max_request_bytes)));
            shared.logger.info(
                "the memory limit has changed",
                &[("from-bytes", before.into()), ("to-bytes", limit.into())],
            );
        }
        tokio::time::sleep(MEMORY_INTERVAL).await;
    }
}

/// Warns when 80% of the file descriptors are in use.
pub(crate) async fn watch_files(shared: Arc<Shared>) {
    loop {
        let (used, limit) = (telemetry::metrics::open_files(), telemetry::metrics::file_limit());
        if limit > 0 && used >= limit / 5 * 4 {
            shared
                .logger
                .warn("80% of file descriptors are used", &[("used", used.into()), ("limit", limit.into())]);
        }
        tokio::time::sleep(FILES_INTERVAL).await;
    }
}

/// Proposes compactions as `--auto-compaction-mode` and `--auto-compaction-retention` say, while this member
/// leads.
pub(crate) async fn compact(shared: Arc<Shared>) {
    let state = || shared.published.load();
    match shared.config.auto_compaction {
        // A malformed setting has already ended the start.
        Ok(AutoCompaction::Off) | Err(_) => {}
        Ok(AutoCompaction::Revision(keep)) => {
            let mut last = 0;
            loop {
                tokio::time::sleep(REVISION_INTERVAL).await;
                let revision = state().store.view.revision() - keep;
                if state().role.is_leader && revision > 0 && revision != last {
                    let setting = ("revision-compaction-retention", keep.into());
                    if propose(&shared, "revision", revision, setting, REVISION_INTERVAL).await {
                        last = revision;
                    }
                }
            }
        }
        Ok(AutoCompaction::Periodic(period)) => {
            let (start, mut plan) = (Instant::now(), ByAge::new(period));
            loop {
                plan.begin_step(state().store.view.revision());
                tokio::time::sleep(plan.step()).await;
                if state().role.is_leader
                    && let Some(revision) = plan.due(start.elapsed())
                    && propose(&shared, "periodic", revision, ("compact-period", period.into()), plan.step())
                        .await
                {
                    plan.done(revision, start.elapsed());
                }
            }
        }
    }
}

/// Proposes a compaction and waits until it is applied or [`COMPACTION_WAIT`] is over. Returns whether history is
/// compacted up to the revision, or even further. `retry` is when the next attempt follows.
async fn propose(shared: &Shared, mode: &str, revision: i64, setting: Field<'_>, retry: Duration) -> bool {
    let is_done = || shared.published.load().store.view.compact_revision() >= revision;
    let mut fields = vec![("revision", revision.into()), setting];
    shared.logger.info(&format!("starting auto {mode} compaction"), &fields);
    let start = Instant::now();
    if !is_done() {
        let body = pb::CompactionRequest { revision, physical: false }.encode_to_vec().into();
        let proposal = Proposal { reply_to: None, identity: None, field: field::COMPACTION, body };
        shared.member.push(MemberInput::Propose(vec![proposal], start));
    }
    while !is_done() && start.elapsed() < COMPACTION_WAIT {
        tokio::time::sleep(COMPACTION_POLL).await;
    }
    if is_done() {
        fields.push(("took", start.elapsed().into()));
        shared.logger.info(&format!("completed auto {mode} compaction"), &fields);
    } else {
        fields.push(("retry-interval", retry.into()));
        fields.push(("error", ErrorCode::Timeout.message().into()));
        shared.logger.warn(&format!("failed auto {mode} compaction"), &fields);
    }
    is_done()
}

/// How long a starting member waits for connections to its peers before it gives up shortening its first
/// election timeout, and how often it checks.
const PEERS_WAIT: Duration = Duration::from_secs(5);
const PEERS_POLL: Duration = Duration::from_millis(50);

/// Lets most of the first election timeout pass at once when a starting member has connected to its peers: if
/// there is a leader, it has been heard from by then, and if there is none, waiting serves nobody.
pub(crate) async fn advance_ticks(shared: Arc<Shared>) {
    let ticks = shared.core.election_ticks();
    if shared.published.load().store.cluster.members().len().max(shared.core.initial_cluster.len()) <= 1 {
        return;
    }
    if !shared.config.election_tick_advance {
        return shared
            .logger
            .info("skipping initial election tick advance", &[("election-ticks", ticks.into())]);
    }
    shared.logger.info("starting initial election tick advance", &[("election-ticks", ticks.into())]);
    let start = Instant::now();
    while start.elapsed() < PEERS_WAIT {
        tokio::time::sleep(PEERS_POLL).await;
        let cluster = shared.published.load().store.cluster.clone();
        let active = cluster.members().filter(|m| shared.transport.active_since(m.id).is_some()).count();
        if active > 1 {
            let forward = ticks.saturating_sub(2);
            let skipped = shared.config.heartbeat * u32::try_from(forward).unwrap_or(u32::MAX);
            shared.logger.info(
                "initialized peer connections; fast-forwarding election ticks",
                &[
                    ("local-member-id", api::ids::hex(shared.member_id).to_string().into()),
                    ("forward-ticks", forward.into()),
                    ("forward-duration", gotext::quantity::duration(skipped).into()),
                    ("election-ticks", ticks.into()),
                    ("election-timeout", gotext::quantity::duration(shared.config.election).into()),
                    ("active-remote-members", active.into()),
                ],
            );
            return shared.member.push(MemberInput::FastForward(forward));
        }
    }
}

/// Number of election timeouts without a leader after which streams that require one are ended, as in etcd.
/// They are not ended earlier because reopening a stream costs much more than refusing a request.
const LEADERLESS_MAX: u32 = 3;

/// Tells the network threads when there has been no leader for [`LEADERLESS_MAX`] election timeouts.
pub(crate) async fn watch_leader(shared: Arc<Shared>) {
    let mut without = 0;
    loop {
        tokio::time::sleep(shared.config.election).await;
        without = if shared.published.load().role.leader == 0 { without + 1 } else { 0 };
        if without >= LEADERLESS_MAX {
            shared.tell_networks(|| Mail::NoLeader);
        }
    }
}
