//! The two resolutions for members whose data differs. Both keep every copy of the data.

use cli::remedy::REVISION_BUMP;
use gotext::for_shell;

use super::replace::{directories, initial_cluster, location, rejoin, replace, set_data_aside};
use crate::facts::{Cluster, Member};
use crate::finding::{Finding, Step};

pub(super) const KEEP_MAJORITY: &str = "To keep the majority's data, replace the member. Keys that only it has are then \
                                        lost to clients, and remain in its old files:";

/// Empty if the other members have no quorum without this one.
pub(super) fn keep_majority(cluster: &Cluster, member: &Member) -> Vec<Step> {
    let mut steps = replace(cluster, member);
    if !steps.is_empty() {
        steps.splice(..0, save_snapshot(cluster, member));
    }
    steps
}

/// Adds the remedy that restores the data of `source` on all members, if a snapshot of it can be saved.
pub(super) fn offer_restore(
    finding: Finding,
    cluster: &Cluster,
    source: &Member,
    last: Option<&Step>,
) -> Finding {
    let Some(save) = save_snapshot(cluster, source) else { return finding };
    let condition = format!(
        "To keep the data of {}, restore it on all members. Stop the clients first. Keys that only other members have \
         are then lost to clients, and remain in their old files:",
        source.label()
    );
    let members = cluster.members.iter().filter(|member| member.id.is_some());
    let (mut joined, learners): (Vec<&Member>, Vec<&Member>) =
        members.clone().partition(|one| one.is_voter());
    let mut steps = vec![save];
    if !cluster.has_member_list {
        steps.push(Step::manual(
            "Stop all members, move their data aside, and run etcdutl snapshot restore on each.",
        ));
        return finding.remedy_if(&condition, steps);
    }
    steps.extend(members.map(|member| match member.observation() {
        Some(_) => Step::stop(member),
        None => Step::manual(format!("Make sure that {} is stopped.", member.label())),
    }));
    for member in &joined {
        steps.extend([
            set_data_aside(member, &cluster.set_aside_suffix),
            restore(cluster, source, member, &joined),
        ]);
    }
    for (started, member) in (1..).zip(&joined) {
        let wait = if started == joined.len() { ", and wait until the cluster has a leader" } else { "" };
        steps.push(Step::start(
            member,
            format!("Start {} with its usual settings{wait}.", member.label()),
            Vec::new(),
        ));
    }
    steps.extend(last.cloned());
    for learner in learners {
        joined.push(learner);
        steps.extend(rejoin(cluster, learner, &joined, |arguments| cluster.etcdctl(None, arguments)));
    }
    finding.remedy_if(&condition, steps)
}

/// Named by ID, because a member's name may contain slashes.
fn snapshot_file(cluster: &Cluster, member: &Member) -> String {
    format!("member-{}{}.db", member.id.unwrap_or_default(), cluster.set_aside_suffix)
}

/// `None` for a member that would reject the request.
fn save_snapshot(cluster: &Cluster, member: &Member) -> Option<Step> {
    member.observation().filter(|seen| member.is_voter() && !seen.is_corrupt())?;
    let line = cluster.command_line.at(std::slice::from_ref(&member.endpoint));
    let command = line.command(&format!("snapshot save {}", snapshot_file(cluster, member)));
    Some(Step::run(format!("Save the data of {}:", member.label()), command))
}

fn restore(cluster: &Cluster, source: &Member, member: &Member, voters: &[&Member]) -> Step {
    // Clients may have seen the revisions of any member, and none of those may be used again.
    let highest = cluster.responders().map(|one| one.seen.revision()).max().unwrap_or_default();
    let behind = source.observation().map_or(0, |seen| highest.saturating_sub(seen.revision()));
    let bump = REVISION_BUMP.parse::<i64>().expect("the constant is a number").saturating_add(behind);
    let suffix = &cluster.set_aside_suffix;
    // The token gives the cluster a new ID, so that a member that still has its old data cannot join.
    let command = format!(
        "etcdutl snapshot restore {} --name={} --initial-advertise-peer-urls={} --initial-cluster={} \
         --initial-cluster-token=restored{suffix} --bump-revision={bump} --mark-compacted",
        snapshot_file(cluster, source),
        for_shell(&member.unique_name()),
        for_shell(&member.peer_urls.join(",")),
        for_shell(&initial_cluster(voters, Member::unique_name)),
    );
    let Some(directories) = directories(member) else {
        return Step::manual(format!(
            "On {}, add its --data-dir and --wal-dir to this command: {command}",
            member.label()
        ));
    };
    // A restore needs an empty directory, and the data directory now holds the old files.
    let data = directories.data.trim_end_matches('/');
    let (staging, data) = (for_shell(&format!("{data}/restored{suffix}")), for_shell(data));
    let wal =
        directories.wal.as_ref().map(|wal| format!(" --wal-dir={}", for_shell(wal))).unwrap_or_default();
    Step::run(
        format!(
            "{}, copy the snapshot file into the working directory, and restore it as the user that runs etcd:",
            location(member, &directories)
        ),
        format!(
            "{command} --data-dir={staging}{wal} && mv -T -- {staging}/member {data}/member && rmdir -- {staging}"
        ),
    )
}
