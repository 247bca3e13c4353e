//! Whether all members store the same data, and the CORRUPT alarm.

use api::etcdserverpb::AlarmType;

use super::divergence::{Verdict, compare, has_other_history, sole_origin};
use super::names;
use super::replace::{check_files, replace};
use super::resolve::{
    IF_IT_BLOCKS_STARTS, KEEP_MAJORITY, keep_majority, offer_restore, start_majority_without,
};
use crate::facts::{Cluster, Member, MemberId, Observation, Responder};
use crate::finding::{Finding, Kind, Severity, Step};

pub(super) fn check(cluster: &Cluster) -> Vec<Finding> {
    let alarms = cluster.alarms.iter().filter(|alarm| alarm.alarm == AlarmType::Corrupt as i32);
    let accused: Vec<MemberId> = alarms.map(|alarm| MemberId(alarm.member_id)).collect();
    match compare(cluster) {
        verdict if !accused.is_empty() => vec![alarm(cluster, &accused, verdict)],
        Verdict::Unknown | Verdict::Equal => Vec::new(),
        Verdict::Outliers(members) => members.into_iter().map(|member| outlier(cluster, member)).collect(),
        Verdict::Split(groups) => {
            let finding = Finding::new(Severity::Error, Kind::DataDiffers, describe_split(&groups));
            vec![choose(finding, cluster, &groups, None)]
        }
    }
}

fn outlier(cluster: &Cluster, member: &Member) -> Finding {
    let seen = member.observation();
    let effect = if seen.is_some_and(Observation::is_outvoted) {
        "it serves no keys"
    } else {
        "its clients get other results"
    };
    let mut what = format!("its data differs from the majority's, so {effect}");
    if seen.is_some_and(|seen| has_other_history(cluster, seen)) {
        what += ". It has a different history, as after a restore on only some members";
    }
    let origin = sole_origin(cluster, member);
    if let Some(origin) = origin {
        what +=
            &format!(". The others agree only because they have copied the database of {}", origin.label());
    }
    what += ". The majority is not necessarily right, so decide which data to keep";
    let mut steps = keep_majority(cluster, member);
    let mut unblock = Vec::new();
    if steps.is_empty() {
        unblock = start_majority_without(cluster, member);
        steps.push(Step::manual(
            "The other members have no quorum without it. Fix them first, then run doctor again.",
        ));
        if seen.is_some_and(Observation::is_outvoted) {
            steps.push(Step::manual(format!(
                "{0} sends no snapshots, so a member that is far behind cannot catch up from it. If no other member with \
                 current data can return, copy the data directory of each member, and restart {0} with \
                 --hash-check-interval=0. It then serves its differing data, and copies it to members that need a snapshot.",
                member.label()
            )));
        }
    }
    let finding = Finding::new(Severity::Error, Kind::DataDiffers, what).about(member);
    let keys = |seen: &Observation| seen.metrics().keys;
    let mut others = cluster.responders().filter(|one| one.member.id != member.id);
    let offer_majority =
        |finding: Finding| finding.remedy_if(IF_IT_BLOCKS_STARTS, unblock).remedy_if(KEEP_MAJORITY, steps);
    // People tend to follow the first remedy, which should not be the one that leaves an empty cluster. One version
    // against another is ordered by the number of keys, as when there is no majority.
    let own_keys = seen.and_then(keys).unwrap_or_default();
    let yields = |theirs: i64| theirs < own_keys && (theirs == 0 || origin.is_some());
    if own_keys > 0 && others.all(|one| keys(one.seen).is_some_and(yields)) {
        return offer_majority(offer_restore(finding, cluster, member, None));
    }
    offer_restore(offer_majority(finding), cluster, member, None)
}

/// Offers the data of each group.
fn choose(
    mut finding: Finding,
    cluster: &Cluster,
    groups: &[Vec<Responder<'_>>],
    last: Option<&Step>,
) -> Finding {
    // With different histories, each member's files may well be intact.
    if !groups.iter().flatten().any(|one| has_other_history(cluster, one.seen)) {
        finding = investigate(finding, cluster);
    } else if cluster.members.iter().any(|member| member.is_voter() && member.observation().is_none()) {
        finding =
            finding.advice("Start the missing members and run doctor again: they may complete a majority.");
    }
    if groups.iter().flatten().all(|one| one.member.is_learner) {
        let mut steps: Vec<Step> =
            groups.iter().flatten().flat_map(|one| replace(cluster, one.member)).collect();
        if let Some(start) = steps.pop() {
            steps.extend(last.cloned().into_iter().chain([start]));
        }
        finding = finding.remedy_if("To keep the data of the voters, replace the learner:", steps);
    }
    let sources = groups.iter().filter_map(|group| group.iter().find(|one| one.member.is_voter()));
    let finding =
        sources.fold(finding, |finding, source| offer_restore(finding, cluster, source.member, last));
    if finding.remedies.is_empty() { investigate(finding, cluster) } else { finding }
}

fn describe_split(groups: &[Vec<Responder<'_>>]) -> String {
    let groups: Vec<String> = groups.iter().map(|group| names(group.iter().copied())).collect();
    format!("the members store different data, and no majority agrees ({})", groups.join(" versus "))
}

/// Without a majority there is no telling which copy is right, so no member is replaced.
fn investigate(finding: Finding, cluster: &Cluster) -> Finding {
    let stops = cluster.responders().map(|one| Step::stop(one.member));
    let checks =
        cluster.responders().map(|one| check_files(one.member, "check its database against its WAL"));
    let starts = cluster.responders().map(|one| {
        Step::start(
            one.member,
            format!("Start {} again if its files are intact.", one.member.label()),
            Vec::new(),
        )
    });
    let last = Step::manual("Follow the advice of etcdutl check for the members that it finds corrupt.");
    let condition = "If a member is down, start it and run doctor again: it may complete a majority. Otherwise, find \
                     the corrupt copy. The cluster is unavailable meanwhile:";
    finding.remedy_if(condition, stops.chain(checks).chain(starts).chain([last]))
}

fn alarm(cluster: &Cluster, accused: &[MemberId], verdict: Verdict<'_>) -> Finding {
    let error = |cause: &str| {
        Finding::new(Severity::Error, Kind::Corrupt, format!("the CORRUPT alarm blocks all writes: {cause}"))
    };
    if !cluster.has_quorum() {
        return error("it cannot be cleared without quorum").advice("Restore quorum first.");
    }
    let listed: Vec<&Member> = accused.iter().filter_map(|id| cluster.member(*id)).collect();
    let is_hashed =
        |member: &&Member| member.observation().is_some_and(|seen| matches!(seen.hash, Some(Ok(_))));
    let is_alone = cluster.voters() == 1;
    let disarm = Step::run("Clear the alarm:", cluster.etcdctl(None, "alarm disarm"));
    let suspects = match verdict {
        Verdict::Split(groups) => {
            return choose(error(&describe_split(&groups)), cluster, &groups, Some(&disarm));
        }
        Verdict::Outliers(members) => members,
        // The ID 0 stands for a disagreement without a majority, which only hashes can disprove.
        Verdict::Unknown if accused.contains(&MemberId(0)) || (is_alone && !listed.is_empty()) => {
            return investigate(error("it is not known which data is right"), cluster);
        }
        Verdict::Unknown => listed,
        Verdict::Equal => listed.into_iter().filter(|member| !is_hashed(member)).collect(),
    };
    if suspects.is_empty() {
        return error("the data no longer differs, so only the alarm is left").remedy([disarm]);
    }
    let names: Vec<String> = suspects.iter().map(|member| member.label()).collect();
    let finding = error(&format!("the data of {} differs from the majority's", names.join(", ")));
    let mut steps: Vec<Step> = suspects.iter().flat_map(|member| keep_majority(cluster, member)).collect();
    if steps.is_empty() {
        return investigate(finding, cluster);
    }
    // The new member is not healthy while the alarm is active, so the alarm is cleared before the last one starts.
    steps.insert(
        steps.len() - 1,
        Step::run(&disarm.text, cluster.etcdctl(suspects.last().copied(), "alarm disarm")),
    );
    let finding = finding.remedy_if(KEEP_MAJORITY, steps);
    suspects.iter().fold(finding, |finding, member| offer_restore(finding, cluster, member, Some(&disarm)))
}
