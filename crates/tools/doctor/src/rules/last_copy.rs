//! Saves a member's data before a remedy stops it, if no other member is known to have that data. A stopped member may
//! not start again, and without quorum it serves nothing even if it does.

use super::health::available;
use super::resolve::save_snapshot;
use crate::facts::{Cluster, Member};
use crate::finding::{Action, Finding, Step, Subject};

pub(super) fn check(cluster: &Cluster, findings: &mut [Finding]) {
    let (available, has_quorum) = (available(cluster), cluster.has_quorum());
    let is_last = |member: &&Member| {
        let mut others = cluster.members.iter().filter(|one| one.is_voter() && one.id != member.id);
        !has_quorum || !others.any(|one| one.id.is_some_and(|id| available.contains(&id)))
    };
    let snapshots: Vec<Step> = cluster.members.iter().filter_map(|one| save_snapshot(cluster, one)).collect();
    for remedy in findings.iter_mut().flat_map(|finding| &mut finding.remedies) {
        // Such a remedy has chosen the data to keep.
        if remedy.steps.first().is_some_and(|first| snapshots.contains(first)) {
            continue;
        }
        let stopped = cluster.members.iter().filter(|one| remedy.steps.iter().any(|step| stops(step, one)));
        let saves: Vec<Step> = stopped.filter(is_last).filter_map(|one| save(cluster, one)).collect();
        remedy.steps.splice(..0, saves);
    }
}

fn stops(step: &Step, member: &Member) -> bool {
    matches!(&step.action, Action::Stop { member: it } | Action::Restart { member: it, .. } if *it == Subject::of(member))
}

/// `None` for a member without data.
fn save(cluster: &Cluster, member: &Member) -> Option<Step> {
    let can_send = member.observation().is_some_and(|seen| seen.denial.is_none() && !seen.is_disk_stalled());
    let name = member.label();
    match save_snapshot(cluster, member).filter(|_| can_send) {
        _ if member.is_waiting_empty() => None,
        Some(step) => Some(Step {
            text: format!("Save the data of {name}, or copy its data directory if this fails:"),
            ..step
        }),
        None => Some(Step::manual(format!(
            "Copy the data directory of {name}, which cannot send a snapshot now."
        ))),
    }
}
