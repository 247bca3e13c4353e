//! Database size, quota, history and the NOSPACE alarm.
//!
//! The quota applies to the database file. Compaction frees pages inside the file, and only defragmentation shrinks it.

use std::time::Duration;

use api::etcdserverpb::AlarmType;
use cli::text::counted;
use gotext::quantity;

use super::{names, restart_order};
use crate::facts::{Cluster, MemberId, Observation, Responder};
use crate::finding::{Finding, Kind, Severity, Step};
use crate::settings::{AutoCompaction, Setting, Value};

/// A file above this share of the quota is reported.
const QUOTA_SHARE_MAX: f64 = 0.8;
/// Reclaiming space is enough if the file then stays below this share of the quota.
const QUOTA_SHARE_RECLAIMED: f64 = 0.7;
/// Uncompacted history above this share of the quota is a warning, and above this many revisions a note.
const HISTORY_SHARE_MAX: f64 = 0.25;
const HISTORY_REVISIONS_MAX: i64 = 100_000;
/// A file is fragmented if more than this many bytes, and more than half of it, are free.
const FREE_BYTES_MAX: i64 = 100 << 20;
const HOUR: f64 = 3_600.0;
/// Growth is reported if the quota would be reached within this many days.
const GROWTH_NOTICE_DAYS: f64 = 7.0;
const DEFAULT_QUOTA: i64 = 2 << 30;
const SUGGESTED_RETENTION: Duration = Duration::from_secs(3_600);
/// The default of five seconds is too short to defragment a large database.
const DEFRAG_TIMEOUT: &str = "10m";
const FREE_DISK_SPACE: &str = "Free space on the file system, or enlarge it. Do not delete files in the data directory. \
                               A deleted file keeps its space while a process has it open. The member then recovers by \
                               itself; run doctor again to see whether an alarm is left.";
const FREE_INODES: &str = "Delete files that are not needed, outside the data directory; `df -i` shows the inodes. The \
                           member then recovers by itself.";
/// Less than this in deleted files does not explain a full disk.
const DELETED_BYTES_MIN: u64 = 1 << 20;

pub(super) fn check(cluster: &Cluster) -> Vec<Finding> {
    let alarm = no_space(cluster);
    let mut findings = Vec::new();
    for responder @ Responder { member, seen } in cluster.responders() {
        let finding = if is_disk_full(seen) {
            Some(disk_full(responder))
        } else if alarm.is_some() || !cluster.has_quorum() {
            // The alarm's remedy covers every member, and without quorum nothing can be compacted.
            None
        } else {
            quota(cluster, seen)
                .or_else(|| history(cluster, seen))
                .or_else(|| fragmented(cluster, responder))
                .or_else(|| growth(cluster, seen))
        };
        findings.extend(finding.map(|finding| finding.about(member)));
    }
    findings.extend(alarm);
    findings
}

fn disk_full(Responder { member, seen }: Responder<'_>) -> Finding {
    let error = |what: &str| Finding::new(Severity::Error, Kind::DiskFull, what);
    let disk = seen.disk().unwrap_or_default();
    match disk.deleted_open_bytes.filter(|bytes| *bytes >= DELETED_BYTES_MIN) {
        _ if disk.lacks_inodes == Some(true) => {
            error("its disk is full: it has no free inodes").advice(FREE_INODES)
        }
        Some(deleted) => {
            let (size, text) = (quantity::bytes(deleted), format!("Restart {}.", member.label()));
            error(&format!("its disk is full, and it holds {size} of deleted files open, such as its log"))
                .remedy_if(
                    "A restart releases that space:",
                    [Step { text, ..Step::restart(member, Vec::new()) }],
                )
                .remedy_if("If other files take most of the space:", [Step::manual(FREE_DISK_SPACE)])
        }
        None => error("its disk is full").advice(FREE_DISK_SPACE),
    }
}

pub(super) fn is_disk_full(seen: &Observation) -> bool {
    seen.metrics().is_disk_full || seen.reports(api::error::DISK_FULL)
}

fn bytes(size: i64) -> String {
    quantity::bytes(size.unsigned_abs())
}

/// `size` as a share of the member's quota; 0 if the quota is disabled or unknown.
fn share(seen: &Observation, size: i64) -> f64 {
    seen.quota().filter(|quota| *quota > 0).map_or(0.0, |quota| size as f64 / quota as f64)
}

fn is_near_quota(seen: &Observation) -> bool {
    share(seen, seen.status.db_size) > QUOTA_SHARE_MAX
}

/// The number of revisions since the last compaction.
fn uncompacted(seen: &Observation) -> i64 {
    seen.revision().saturating_sub(seen.metrics().compact_revision.unwrap_or(0).max(1))
}

/// Estimates the bytes that a compaction would free, assuming that old and current values are of similar size.
fn history_bytes(seen: &Observation) -> i64 {
    let metrics = seen.metrics();
    let Some(keys) = metrics.keys else { return 0 };
    // A transaction stores several values in one revision.
    let puts = metrics.puts.filter(|_| metrics.compact_revision <= Some(0)).unwrap_or(0);
    let values = uncompacted(seen).max(puts).max(1) as f64;
    (seen.status.db_size_in_use as f64 * (1.0 - keys as f64 / values).max(0.0)) as i64
}

/// Whether auto-compaction or autopilot is on, or a client such as kube-apiserver compacts repeatedly.
fn is_compacted_regularly(cluster: &Cluster) -> bool {
    cluster.responders().any(|Responder { seen, .. }| {
        let setting = seen.pages.setting(Setting::Compaction);
        let metrics = seen.metrics();
        setting.is_some_and(|value| value != Value::Compaction(AutoCompaction::Off))
            || metrics.compacts_near_quota
            || (metrics.compactions > Some(1)
                && metrics.seconds_since_compaction.is_some_and(|age| age < HOUR))
    })
}

fn no_space(cluster: &Cluster) -> Option<Finding> {
    let alarms = cluster.alarms.iter().filter(|alarm| alarm.alarm == AlarmType::Nospace as i32);
    let raised_by: Vec<MemberId> = alarms.map(|alarm| MemberId(alarm.member_id)).collect();
    if raised_by.is_empty() {
        return None;
    }
    let error = |cause: String| {
        Finding::new(Severity::Error, Kind::NoSpace, format!("the NOSPACE alarm blocks all writes: {cause}"))
    };
    let full_disks = names(cluster.responders().filter(|one| is_disk_full(one.seen)));
    if !full_disks.is_empty() {
        return Some(error(format!("the disk of {full_disks} is full")).advice(FREE_DISK_SPACE));
    }
    if !cluster.has_quorum() {
        return Some(error("it cannot be cleared without quorum".into()).advice("Restore quorum first."));
    }
    let disarm = Step::run("Clear the alarm:", cluster.etcdctl(None, "alarm disarm"));
    let full = names(cluster.responders().filter(|one| is_near_quota(one.seen)));
    let has_unknown_quota = cluster.responders().any(|one| one.seen.quota().is_none());
    let cause = if !full.is_empty() {
        format!("the database of {full} has reached its quota")
    } else if has_unknown_quota {
        "a database has reached its quota".to_owned()
    } else {
        let cause = "every responding member is well below its quota, so only the alarm is left";
        let condition = "Unless somebody raised the alarm to make the cluster read-only:";
        return Some(error(cause.into()).remedy_if(condition, [disarm]));
    };
    Some(with_space_remedies(error(cause), cluster, Some(&disarm)))
}

fn quota(cluster: &Cluster, seen: &Observation) -> Option<Finding> {
    let quota = seen.quota().filter(|_| is_near_quota(seen))?;
    let what = format!(
        "its database takes {} of its {} quota, of which {} is in use; at the quota, all writes are rejected",
        bytes(seen.status.db_size),
        bytes(quota),
        bytes(seen.status.db_size_in_use)
    );
    Some(with_space_remedies(Finding::new(Severity::Warning, Kind::Quota, what), cluster, None))
}

/// Adds the remedies that bring every member below its quota, the one most likely to be enough first.
fn with_space_remedies(finding: Finding, cluster: &Cluster, last: Option<&Step>) -> Finding {
    let fits = |size: fn(&Observation) -> i64| {
        let is_small = |seen| share(seen, size(seen)) < QUOTA_SHARE_RECLAIMED;
        cluster.responders().all(|one| one.seen.quota().is_some() && is_small(one.seen))
    };
    let then_last = |steps: Vec<Step>| steps.into_iter().chain(last.cloned()).collect::<Vec<Step>>();
    if fits(|seen| seen.status.db_size_in_use) {
        return finding.remedy(then_last(vec![defragment(cluster, cluster.responders())]));
    }
    let reclaim =
        compact(cluster).map(|step| then_last(vec![step, defragment(cluster, cluster.responders())]));
    let raise = then_last(raise_quota(cluster));
    if reclaim.is_some() && fits(|seen| seen.status.db_size_in_use - history_bytes(seen)) {
        return finding
            .remedy(reclaim.unwrap_or_default())
            .remedy_if("To keep the history, or if that does not free enough, raise the quota:", raise);
    }
    finding
        .remedy_if("Raise the quota, after checking that each member has the disk space for it:", raise)
        .remedy_if("Or, if much of the data is old revisions or deleted keys:", reclaim.unwrap_or_default())
}

/// `None` if there is nothing to compact.
fn compact(cluster: &Cluster) -> Option<Step> {
    let newest = cluster.responders().map(|one| one.seen).max_by_key(|seen| seen.revision())?;
    let revision = newest.revision();
    let text = format!(
        "Discard the history before revision {revision}. Current values are kept; clients that read or watch older \
         revisions get a compaction error:"
    );
    (uncompacted(newest) > 0)
        .then(|| Step::run(text, cluster.etcdctl(None, &format!("compact --physical {revision}"))))
}

/// Lists the endpoints instead of using `--cluster`, which fails if any advertised URL is down, shared or not
/// reachable from here. Upstream learners reject the request.
fn defragment<'a>(cluster: &Cluster, members: impl Iterator<Item = Responder<'a>>) -> Step {
    let voters = members.filter(|one| one.member.is_voter());
    let endpoints: Vec<String> = voters.map(|one| one.member.endpoint.clone()).collect();
    let command =
        cluster.command_line.at(&endpoints).with("command-timeout", DEFRAG_TIMEOUT).command("defrag");
    Step::run("Release the free space in the database files. Upstream members pause in turn:", command)
}

fn raise_quota(cluster: &Cluster) -> Vec<Step> {
    let needs = cluster
        .responders()
        .map(|one| one.seen.status.db_size.max(one.seen.quota().unwrap_or(DEFAULT_QUOTA)));
    let flag = format!("--quota-backend-bytes={}", needs.max().unwrap_or(DEFAULT_QUOTA).saturating_mul(2));
    let restart = |one: Responder<'_>| {
        // A member does not report healthy while the alarm is active.
        let text =
            format!("Restart {} with this setting, and wait until it has rejoined:", one.member.label());
        Step { text, ..Step::restart(one.member, vec![flag.clone()]) }
    };
    restart_order(cluster).into_iter().map(restart).collect()
}

fn enable_auto_compaction(cluster: &Cluster) -> impl Iterator<Item = Step> {
    let value = Value::Compaction(AutoCompaction::Periodic(SUGGESTED_RETENTION));
    restart_order(cluster).into_iter().map(move |one| Step::restart(one.member, value.flags()))
}

fn history(cluster: &Cluster, seen: &Observation) -> Option<Finding> {
    let (keys, revisions) = (seen.metrics().keys?, uncompacted(seen));
    let severity = if is_compacted_regularly(cluster) {
        return None;
    } else if share(seen, history_bytes(seen)) > HISTORY_SHARE_MAX {
        Severity::Warning
    } else if revisions.saturating_sub(keys) > HISTORY_REVISIONS_MAX {
        Severity::Note
    } else {
        return None;
    };
    let what = format!(
        "history is not being compacted: {} holds {revisions} revisions of {}, and will keep growing",
        bytes(seen.status.db_size_in_use),
        counted(keys as usize, "key")
    );
    let steps = [compact(cluster)?, defragment(cluster, cluster.responders())];
    let condition = "Compact now, and from then on keep one hour of history:";
    let steps = steps.into_iter().chain(enable_auto_compaction(cluster));
    Some(Finding::new(severity, Kind::History, what).remedy_if(condition, steps))
}

fn fragmented(cluster: &Cluster, responder: Responder<'_>) -> Option<Finding> {
    let size = responder.seen.status.db_size;
    let free = size.saturating_sub(responder.seen.status.db_size_in_use);
    if free <= FREE_BYTES_MAX || free <= size / 2 || !responder.member.is_voter() {
        return None;
    }
    let what = format!("{} of its {} database file is free space", bytes(free), bytes(size));
    Some(
        Finding::new(Severity::Note, Kind::Fragmented, what)
            .remedy([defragment(cluster, [responder].into_iter())]),
    )
}

fn growth(cluster: &Cluster, seen: &Observation) -> Option<Finding> {
    let uptime = seen.metrics().uptime.filter(|uptime| *uptime > HOUR)?;
    let rate = seen.metrics().put_bytes.filter(|put| *put > 0.0)? / uptime;
    let left = seen.quota().filter(|quota| *quota > 0)?.saturating_sub(seen.status.db_size_in_use);
    let days = left.max(0) as f64 / rate / (24.0 * HOUR);
    if days >= GROWTH_NOTICE_DAYS || is_compacted_regularly(cluster) {
        return None;
    }
    let what = format!("at its write rate and without compaction, it reaches its quota in {days:.1} days");
    let condition = "Enable auto-compaction, which discards history older than one hour:";
    Some(
        Finding::new(Severity::Note, Kind::Growth, what)
            .remedy_if(condition, enable_auto_compaction(cluster)),
    )
}
