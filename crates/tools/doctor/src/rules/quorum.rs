//! Lost quorum: which survivor has the most complete log, and how to rebuild the cluster from it.

use std::collections::BTreeSet;

use cli::remedy::REVISION_BUMP;
use client::probe::Failure;

use super::replace::{check_files, directories, etcdutl_arguments, location, rejoin};
use crate::facts::{Cluster, Contact, Member, Problem, Responder};
use crate::finding::{Finding, Kind, Severity, Step};

pub(super) fn is_lost(cluster: &Cluster) -> bool {
    let responding = cluster.responders().filter(|one| one.member.is_voter()).count();
    let is_minority = !cluster.is_membership_known || responding <= cluster.voters() / 2;
    // A member with a full disk or outdated data fails the probes although its leader has a quorum.
    let has_leader = cluster
        .responders()
        .any(|one| (super::space::is_disk_full(one.seen) || one.seen.is_outdated()) && one.seen.has_leader());
    cluster.responders().next().is_some() && is_minority && !has_leader && !cluster.has_quorum()
}

pub(super) fn check(cluster: &Cluster) -> Option<Finding> {
    if !is_lost(cluster) {
        return None;
    }
    let survivors = ranked(cluster);
    let best = *survivors.first()?;
    let responding = survivors.iter().filter(|one| one.member.is_voter()).count();
    let count = if cluster.is_membership_known {
        format!("only {responding} of {} voting members respond", cluster.voters())
    } else {
        "no responding member has a working leader".to_owned()
    };
    let logs: Vec<String> = survivors.iter().map(|one| describe_log(*one)).collect();
    let verdict = if is_ranking_certain(&survivors) {
        format!("{} has the most complete log of the responding members", best.member.label())
    } else {
        format!(
            "None has committed more than {}, but only etcdutl check shows which log is the most complete",
            best.member.label()
        )
    };
    let what = format!("quorum is lost, so no write can succeed: {count}. {}. {verdict}", logs.join(". "));
    let finding = Finding::new(Severity::Error, Kind::NoQuorum, what + scope(cluster))
        .remedy_if("First, try to bring the missing members back. This loses nothing:", bring_back(cluster));
    let only_if = "Only if the missing members are lost for good and cannot be running elsewhere";
    let unchecked = unchecked_survivors(cluster);
    if !unchecked.is_empty() {
        let text = format!(
            "Do not rebuild the cluster yet: {} is running and may have a more complete log. Add it to --endpoints and \
             run doctor again. If it does not respond, stop all survivors and compare their data directories with \
             etcdutl check.",
            unchecked.join(", ")
        );
        return Some(finding.remedy_if(&format!("{only_if}:"), [Step::manual(text)]));
    }
    let condition = format!(
        "{only_if}, rebuild the cluster from {0}. Writes that never reached {0} are lost, even if they were acknowledged:",
        best.member.label()
    );
    Some(finding.remedy_if(&condition, rebuild(cluster, &survivors)))
}

/// A caveat for the case that members were not even tried.
fn scope(cluster: &Cluster) -> &'static str {
    let lacks_addresses =
        cluster.members.iter().any(|member| matches!(member.contact, Contact::AddressUnknown));
    if cluster.is_membership_known && !lacks_addresses {
        return "";
    }
    ". The member list cannot be read without logging in, so only the given endpoints were checked. If they are merely \
     cut off, the other members may still have quorum: list all members in --endpoints"
}

/// The members that did not respond although a survivor has a peer connection to them.
fn unchecked_survivors(cluster: &Cluster) -> Vec<String> {
    let connected = cluster.responders().flat_map(|one| &one.seen.metrics().active_peers);
    let unchecked = connected.filter(|id| !cluster.responders().any(|one| one.member.id == Some(**id)));
    let names = unchecked.map(|id| cluster.member(*id).map_or(id.to_string(), Member::label));
    names.collect::<BTreeSet<String>>().into_iter().collect()
}

/// The responding members, the most complete first. A longer log wins even if less of it is known to be committed:
/// the leader may have acknowledged entries before this member learned of their commit.
fn ranked(cluster: &Cluster) -> Vec<Responder<'_>> {
    let mut survivors: Vec<Responder<'_>> = cluster.responders().collect();
    let has_all_positions = survivors.iter().all(|one| one.seen.last_entry().is_some());
    survivors.sort_by_key(|Responder { member, seen }| {
        let position = seen.last_entry().filter(|_| has_all_positions);
        (std::cmp::Reverse((position, seen.status.raft_index, member.is_voter())), &member.name)
    });
    survivors
}

fn is_ranking_certain(survivors: &[Responder<'_>]) -> bool {
    survivors.len() == 1 || survivors.iter().all(|one| one.seen.last_entry().is_some())
}

fn describe_log(Responder { member, seen }: Responder<'_>) -> String {
    let last = match seen.last_entry() {
        Some(last) => format!("last term {}, last index {}", last.term, last.index),
        None => "last term and index not reported".to_owned(),
    };
    format!(
        "{}: {last}, commit index {}, revision {}",
        member.label(),
        seen.status.raft_index,
        seen.revision()
    )
}

fn missing(cluster: &Cluster) -> impl Iterator<Item = &Member> {
    cluster.members.iter().filter(|member| member.id.is_some() && cluster.responder(member).is_none())
}

/// Whether a member that did not respond accepts connections, or has a peer connection to a survivor.
fn is_running(cluster: &Cluster, member: &Member) -> bool {
    matches!(member.contact, Contact::Failed(Problem::Connection(Failure::Silent) | Problem::Login(_)))
        || matches!(&member.contact, Contact::Failed(Problem::Waiting(status)) if status.is_repairing())
        || cluster.is_connected(member) == Some(true)
}

fn bring_back(cluster: &Cluster) -> Vec<Step> {
    let step = |member: &Member| match member.contact {
        Contact::NeverStarted => super::reach::first_start(cluster, member),
        Contact::Failed(Problem::Waiting(_)) => Step::manual(format!(
            "{} has no usable data. If its volume is merely not mounted, mount it and restart the member.",
            member.label()
        )),
        _ => {
            let text =
                format!("Start {} on its existing data, or restore its network connection.", member.label());
            Step::start(member, text, Vec::new())
        }
    };
    let (running, stopped): (Vec<&Member>, Vec<&Member>) =
        missing(cluster).filter(|member| member.is_voter()).partition(|member| is_running(cluster, member));
    let mut steps: Vec<Step> = stopped.into_iter().map(step).collect();
    steps.extend(running.iter().map(|member| {
        Step::manual(format!(
            "{} is already running. After a start, it serves clients only once quorum is back. If quorum does not \
             return, check the peer network, and whether its process is paused or stuck on its disk.",
            member.label()
        ))
    }));
    if steps.is_empty() {
        steps.push(Step::manual(
            "Start the other members on their existing data, and check the peer network.",
        ));
    }
    steps
}

/// Whether a member that did not report its log may nevertheless be running.
fn may_have_unseen_survivors(cluster: &Cluster) -> bool {
    let may_run = |member: &Member| match &member.contact {
        Contact::Failed(Problem::Connection(Failure::Refused)) | Contact::NeverStarted => false,
        _ if member.is_waiting_empty() => false,
        _ => cluster.responder(member).is_none(),
    };
    !cluster.is_membership_known || cluster.members.iter().any(may_run)
}

/// The rebuilt cluster has a new ID, which a member with the flags of a first start does not accept.
fn join(member: &Member, best: &Member) -> Step {
    let url = format!("--join={}", best.peer_urls.join(","));
    Step::restart(member, vec!["--initial-cluster-state=existing".to_owned(), url])
}

fn rebuild(cluster: &Cluster, survivors: &[Responder<'_>]) -> Vec<Step> {
    let best = survivors[0].member;
    let mut steps: Vec<Step> = survivors.iter().map(|one| Step::stop(one.member)).collect();
    let mut caution =
        "A member that did not respond may have a more complete log. If its data directory can still be \
                       read, run etcdutl check on it."
            .to_owned();
    if may_have_unseen_survivors(cluster) {
        caution.insert_str(0, "Stop every other member that is still running. ");
    }
    if !is_ranking_certain(survivors) {
        steps.extend(survivors.iter().map(|one| check_files(one.member, "read its last term and index")));
    }
    steps.push(Step::manual(format!(
        "{caution} Continue with {} only if no other member has a higher last term, or the same term and a higher \
         last index. Otherwise use that member in its place.",
        best.label()
    )));
    steps.push(repair(best));
    let text = format!(
        "Start {} with its usual settings, and wait until it responds. It is now a single-member cluster.",
        best.label()
    );
    steps.push(Step::start(best, text, Vec::new()));
    let command_line = cluster.command_line.at(std::slice::from_ref(&best.endpoint));
    let mut members = vec![best];
    for other in &survivors[1..] {
        members.push(other.member);
        steps.extend(rejoin(cluster, other.member, &members, |arguments| command_line.command(arguments)));
    }
    let waiting =
        cluster.members.iter().filter(|member| member.is_waiting_empty() && !best.peer_urls.is_empty());
    let joins: Vec<Step> = waiting.map(|member| join(member, best)).collect();
    let has_autopilot = !joins.is_empty();
    steps.extend(joins);
    if has_autopilot {
        steps.push(Step::manual(format!(
            "The cluster has a new id, so keep those two flags. Add them to the settings of {} as well, with another \
             member's peer URL, so that it can rejoin if it ever loses its data.",
            best.label()
        )));
    }
    steps.push(Step::manual(
        "If members are still missing, replace them by new ones with unique names and empty data directories. Restart \
         clients that cache data, such as kube-apiserver.",
    ));
    steps
}

fn repair(member: &Member) -> Step {
    let flags = format!("--new-cluster --in-place --bump-revision={REVISION_BUMP}");
    let purpose =
        "create the new cluster. The old files are kept, and the revision is bumped, as Kubernetes requires";
    match directories(member) {
        Some(directories) => Step::run(
            format!("{}, {purpose}:", location(member, &directories)),
            format!("etcdutl repair {} {flags}", etcdutl_arguments(&directories)),
        ),
        None => Step::manual(format!(
            "On {}, run etcdutl repair on the data directory with {flags} to {purpose}.",
            member.label()
        )),
    }
}
