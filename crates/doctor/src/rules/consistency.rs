//! Whether all members store the same data, and the CORRUPT alarm.

use std::collections::BTreeMap;

use api::etcdserverpb::AlarmType;

use super::names;
use super::replace::{check_files, replace};
use crate::facts::{Cluster, HashError, Member, MemberId, Observation, Responder};
use crate::finding::{Finding, Kind, Severity, Step};

/// Enough to hash the largest supported database.
const HASH_TIMEOUT: &str = "10m";

/// The result of comparing the members' hashes.
enum Verdict<'a> {
    /// Fewer than two members returned a hash.
    Unknown,
    Equal,
    /// These members differ from a majority of the voters.
    Outliers(Vec<&'a Member>),
    /// The members differ, and no majority agrees.
    Split(Vec<Vec<Responder<'a>>>),
}

pub(super) fn check(cluster: &Cluster) -> Vec<Finding> {
    let alarms = cluster.alarms.iter().filter(|alarm| alarm.alarm == AlarmType::Corrupt as i32);
    let accused: Vec<MemberId> = alarms.map(|alarm| MemberId(alarm.member_id)).collect();
    let verdict = compare(cluster);
    let mut findings: Vec<Finding> = unchecked(cluster).into_iter().collect();
    if !accused.is_empty() {
        findings.push(alarm(cluster, &accused, verdict));
        return findings;
    }
    let error = |what: String| Finding::new(Severity::Error, Kind::DataDiffers, what);
    match verdict {
        Verdict::Unknown | Verdict::Equal => {}
        Verdict::Outliers(members) => findings.extend(members.into_iter().map(|member| {
            let what = "its data differs from the majority's, so its clients get wrong results";
            error(what.into()).about(member).remedy_if(REPLACE, replace(cluster, member))
        })),
        Verdict::Split(groups) => findings.push(investigate(error(describe_split(&groups)), cluster)),
    }
    findings
}

const REPLACE: &str = "Replace the member, so that it receives a copy of the majority's data:";

fn compare(cluster: &Cluster) -> Verdict<'_> {
    let hash = |seen: &Observation| seen.hash.clone()?.ok();
    let hashed: Vec<Responder<'_>> = cluster.responders().filter(|one| hash(one.seen).is_some()).collect();
    if hashed.len() < 2 {
        return Verdict::Unknown;
    }
    // A member that lost its last writes has the right hash at the common revision. It shows by a lower revision at
    // the same applied index, which is reliable only while nothing is being applied.
    let applied = hashed[0].seen.status.raft_applied_index;
    let is_idle = hashed.iter().all(|Responder { seen, .. }| {
        let before = seen.before.as_ref().map(|before| (before.raft_applied_index, before.header));
        seen.status.raft_applied_index == applied && before == Some((applied, seen.status.header))
    });
    let mut groups: BTreeMap<_, Vec<Responder<'_>>> = BTreeMap::new();
    for one in hashed {
        let key = (hash(one.seen).map(|hash| hash.hash), is_idle.then(|| one.seen.revision()));
        groups.entry(key).or_default().push(one);
    }
    let mut groups: Vec<Vec<Responder<'_>>> = groups.into_values().collect();
    groups.sort_by_key(|group| std::cmp::Reverse(group.len()));
    match &groups[..] {
        [_] => Verdict::Equal,
        [majority, others @ ..] if majority.len() > cluster.voters() / 2 => {
            Verdict::Outliers(others.iter().flatten().map(|one| one.member).collect())
        }
        _ => Verdict::Split(groups),
    }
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
    let last = Step::manual("Follow the advice of etcdutl check for the members that it finds corrupt.");
    let condition = "If a member is down, start it and run doctor again: it may complete a majority. Otherwise, find \
                     the corrupt copy. The cluster is unavailable meanwhile:";
    finding.remedy_if(condition, stops.chain(checks).chain([last]))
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
    let suspects = match verdict {
        Verdict::Split(groups) => return investigate(error(&describe_split(&groups)), cluster),
        Verdict::Outliers(members) => members,
        // The ID 0 stands for a disagreement without a majority, which only hashes can disprove.
        Verdict::Unknown if accused.contains(&MemberId(0)) || (is_alone && !listed.is_empty()) => {
            return investigate(error("it is not known which data is right"), cluster);
        }
        Verdict::Unknown => listed,
        Verdict::Equal => listed.into_iter().filter(|member| !is_hashed(member)).collect(),
    };
    let disarm = Step::run("Clear the alarm:", cluster.etcdctl(None, "alarm disarm"));
    if suspects.is_empty() {
        return error("the data no longer differs, so only the alarm is left").remedy([disarm]);
    }
    let names: Vec<&str> = suspects.iter().map(|member| member.name.as_str()).collect();
    let finding = error(&format!("the data of {} differs from the majority's", names.join(", ")));
    let mut steps: Vec<Step> = suspects.iter().flat_map(|member| replace(cluster, member)).collect();
    if steps.is_empty() {
        return investigate(finding, cluster);
    }
    // The new member is not healthy while the alarm is active, so the alarm is cleared before the last one starts.
    steps.insert(
        steps.len() - 1,
        Step::run(disarm.text, cluster.etcdctl(suspects.last().copied(), "alarm disarm")),
    );
    finding.remedy_if(REPLACE, steps)
}

fn unchecked(cluster: &Cluster) -> Option<Finding> {
    let error = cluster.responders().find_map(|one| one.seen.hash.as_ref()?.as_ref().err())?;
    let line = &cluster.command_line;
    let (why, text, line) = match error {
        HashError::Denied => ("hashing requires the root role", "Run doctor as root:", line.as_user("root")),
        HashError::TimedOut => {
            ("hashing timed out", "Allow more time:", line.with("command-timeout", HASH_TIMEOUT))
        }
        HashError::Compacted => ("a compaction was in progress", "Run doctor again:", line.clone()),
        HashError::Failed(why) => {
            (why.as_str(), "Check the members' logs, then run doctor again:", line.clone())
        }
    };
    let what = format!("the members' data was not compared: {why}");
    Some(
        Finding::new(Severity::Note, Kind::Unchecked, what).remedy([Step::run(text, line.command("doctor"))]),
    )
}
