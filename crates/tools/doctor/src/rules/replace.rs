//! The steps that give a member a fresh copy of the cluster's data.

use client::probe::Failure;
use gotext::for_shell;

use crate::facts::{Cluster, Contact, Member, Problem};
use crate::finding::Step;
use crate::settings::Directories;

/// etcd rejects a membership change unless the members have been connected for five seconds.
const RETRY_HINT: &str = "on \"unhealthy cluster\", retry once the other members have been up for 5 seconds";

pub(super) const IF_IT_PERSISTS: &str =
    "If that does not help, for example because it runs on a copy of another member's directory, replace it:";

/// Removes a member and adds it again with an empty data directory. Empty if that is not possible: the other members
/// must keep quorum, and one of them must have an intact database.
pub(super) fn replace(cluster: &Cluster, member: &Member) -> Vec<Step> {
    let working = cluster.responders().filter(|one| one.member.is_voter() && one.seen.has_leader());
    let (own, others): (Vec<_>, Vec<_>) = working.partition(|one| one.member.id == member.id);
    if others.iter().all(|one| one.seen.is_corrupt()) {
        return Vec::new();
    }
    let others = others.iter().filter(|one| one.seen.replicates()).count();
    // A member that does not respond to doctor may still replicate.
    let may_vote = !own.is_empty() || member.is_voter() && cluster.is_connected(member) == Some(true);
    let is_needed_for_quorum = may_vote && cluster.voters() > 2 && others <= cluster.voters() / 2;
    let Some(removal) = remove(cluster, member).filter(|_| !is_needed_for_quorum) else { return Vec::new() };
    let is_running = matches!(
        member.contact,
        Contact::Responded(_)
            | Contact::Failed(Problem::Connection(Failure::Silent) | Problem::Login(_) | Problem::Waiting(_))
    );
    let mut steps: Vec<Step> = is_running.then(|| Step::stop(member)).into_iter().collect();
    // A cluster of two loses quorum when one of them stops, so there the removal comes first.
    steps.insert(if cluster.voters() > 2 { steps.len() } else { 0 }, removal);
    let members: Vec<&Member> = cluster.members.iter().filter(|member| member.id.is_some()).collect();
    steps.extend(rejoin(cluster, member, &members, |arguments| cluster.etcdctl(Some(member), arguments)));
    steps
}

/// `None` unless another voter can take the request.
pub(super) fn remove(cluster: &Cluster, member: &Member) -> Option<Step> {
    let mut others = cluster.responders().filter(|other| other.member.id != member.id);
    if !cluster.has_quorum() || !others.any(|other| other.member.is_voter() && other.seen.replicates()) {
        return None;
    }
    let command = cluster.etcdctl(Some(member), &format!("member remove {}", member.id?));
    Some(Step::run(format!("Remove {} from the cluster ({RETRY_HINT}):", member.label()), command))
}

/// Adds a stopped member that is no longer part of the cluster. `members` is the membership including it.
pub(super) fn rejoin(
    cluster: &Cluster,
    member: &Member,
    members: &[&Member],
    etcdctl: impl Fn(&str) -> String,
) -> Vec<Step> {
    let (name, label) = (&member.name, member.label());
    let mut steps = vec![set_data_aside(member, &cluster.set_aside_suffix)];
    if members.iter().any(|member| member.peer_urls.is_empty()) {
        let text =
            format!("Add {label} as a new member, and start it with the settings that etcdctl then prints.");
        steps.push(Step::manual(text));
        return steps;
    }
    // A voter is added only if the others keep quorum until it has started.
    let becomes_voter = member.awaits_promotion()
        && cluster.voters() > 1
        && cluster.members.iter().all(|one| !one.is_voter() || one.observation().is_some());
    let learner = if member.is_learner && !becomes_voter { " --learner" } else { "" };
    let urls = for_shell(&member.peer_urls.join(","));
    let add = etcdctl(&format!("member add --peer-urls={urls}{learner} -- {}", for_shell(name)));
    let merges_members = members.iter().any(|one| one.has_shared_name);
    let caution = if merges_members { ", and ignore the settings that the command prints" } else { "" };
    steps.push(Step::run(format!("Add {label} as a new member{caution} ({RETRY_HINT}):"), add));
    // A server that runs on a copy of this member's directory publishes its own name in place of this member's.
    let mut hint = if member.has_shared_name {
        format!(". If its --name is not {name}, use its own name in --initial-cluster")
    } else {
        String::new()
    };
    if member.has_peer_tls() && member.observation().is_none() {
        hint += ". For a reinstalled host of a cluster that etcdctl setup created, use setup invite and setup join instead";
    }
    let text = format!("Start {label} with these settings, and wait until it is healthy{hint}:");
    steps.push(Step::start(member, text, join_flags(member, members)));
    steps
}

/// The flags with which a member joins. `members` is the membership including it.
pub(super) fn join_flags(joining: &Member, members: &[&Member]) -> Vec<String> {
    // Of the names in the flag, only the member's own matters.
    let name =
        |member: &Member| if member.id == joining.id { member.name.clone() } else { member.unique_name() };
    vec![
        format!("--initial-cluster={}", initial_cluster(members, name)),
        "--initial-cluster-state=existing".to_owned(),
    ]
}

pub(super) fn initial_cluster(members: &[&Member], name: impl Fn(&Member) -> String) -> String {
    let pairs = members.iter().flat_map(|one| one.peer_urls.iter().map(|url| format!("{}={url}", name(one))));
    pairs.collect::<Vec<_>>().join(",")
}

pub(super) fn set_data_aside(member: &Member, suffix: &str) -> Step {
    let Some(directories) = directories(member) else {
        return Step::manual(format!(
            "On {}, move the data directory aside, if there still is one.",
            member.label()
        ));
    };
    // With -T, mv fails if the new name is taken, as it is when the command is run a second time.
    let may_be_missing = member.observation().is_some_and(crate::facts::Observation::has_lost_files);
    let rename = |path: &str| {
        let command = format!("mv -T -- {} {}", for_shell(path), for_shell(&format!("{path}{suffix}")));
        if may_be_missing { format!("{{ [ ! -e {} ] || {command}; }}", for_shell(path)) } else { command }
    };
    let mut command = rename(&format!("{}/member", directories.data.trim_end_matches('/')));
    if let Some(wal) = directories.wal.as_ref().filter(|_| directories.nested_wal().is_none()) {
        command = format!("{command} && {}", rename(wal.trim_end_matches('/')));
    }
    Step::run(format!("{}, move its old data aside:", location(member, &directories)), command)
}

pub(super) fn directories(member: &Member) -> Option<Directories> {
    member.observation()?.pages.directories()
}

/// Where a command on a member's files must run.
pub(super) fn location(member: &Member, directories: &Directories) -> String {
    let is_absolute = directories.wal.iter().chain([&directories.data]).all(|path| path.starts_with('/'));
    let directory = if is_absolute { "" } else { ", in etcd's working directory" };
    format!("On the machine of {}{directory}", member.label())
}

/// The arguments that name a member's files to `etcdutl`.
pub(super) fn etcdutl_arguments(directories: &Directories) -> String {
    let wal = directories.wal.as_ref().map(|wal| format!(" --wal-dir={}", for_shell(wal)));
    format!("{}{}", for_shell(&directories.data), wal.unwrap_or_default())
}

/// Runs `etcdutl check` on a stopped member.
pub(super) fn check_files(member: &Member, purpose: &str) -> Step {
    match directories(member) {
        Some(directories) => Step::run(
            format!("{}, {purpose}:", location(member, &directories)),
            format!("etcdutl check {}", etcdutl_arguments(&directories)),
        ),
        None => Step::manual(format!(
            "On {}, run etcdutl check on the data directory to {purpose}.",
            member.label()
        )),
    }
}
