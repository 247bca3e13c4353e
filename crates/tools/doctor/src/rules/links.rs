//! Whether members can open new connections to each other. Established connections outlive an expired certificate, a
//! changed address and a new firewall rule, so such a cluster works until a member restarts.

use std::collections::BTreeMap;

use cli::check::Status;

use super::names;
use crate::facts::{Cluster, Member, MemberId, Responder};
use crate::finding::{Finding, Kind, Severity};
use crate::links::LinkFailure;

/// With more voters, the failure tolerance is a lower bound, because not every set of failures can be tried.
const ENUMERATED_VOTERS_MAX: usize = 12;

/// The members that fail to connect to `target`, by cause.
fn failures<'a>(cluster: &'a Cluster, target: &Member) -> BTreeMap<LinkFailure, Vec<Responder<'a>>> {
    let mut failures: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for source in cluster.responders() {
        if let Some(failure) = source.member.link_to(target).and_then(|link| link.failure) {
            failures.entry(failure).or_default().push(source);
        }
    }
    failures
}

fn describe(target: &Member, failure: LinkFailure, sources: Vec<Responder<'_>>) -> String {
    let urls = format!("its peer URL {}", target.peer_urls.join(","));
    format!("new connections from {} to {} fail: {}", names(sources), urls.trim_end(), failure.describe())
}

pub(super) fn check(cluster: &Cluster, target: &Member) -> Vec<Finding> {
    let responder = cluster.responder(target);
    // A member that is down has its own finding.
    if responder.is_none() && !cluster.is_out_of_reach(target) {
        return Vec::new();
    }
    let finding = |(failure, sources): (LinkFailure, Vec<Responder<'_>>)| {
        let (severity, caution) = match sources.iter().chain(&responder).all(|one| one.seen.replicates()) {
            true => {
                (Severity::Warning, " Until this is fixed, a member that restarts may be unable to rejoin.")
            }
            false => (Severity::Error, ""),
        };
        Finding::new(severity, Kind::PeerLink, describe(target, failure, sources))
            .about(target)
            .advice(advice(target, failure) + caution)
    };
    failures(cluster, target).into_iter().map(finding).chain(disconnected(cluster, target)).collect()
}

/// What the metrics show of members that do not try new connections, such as upstream etcd.
fn disconnected(cluster: &Cluster, target: &Member) -> Option<Finding> {
    cluster.responder(target)?;
    let is_cut_off = |one: &Responder<'_>| {
        one.member.link_to(target).is_none() && link_status(one.member, target).is_failure()
    };
    let sources = names(cluster.responders().filter(is_cut_off));
    let what = format!(
        "etcd_network_active_peers shows no connection from {sources} to its peer URL {}",
        target.peer_urls.join(",")
    );
    let advice = "Unless a member has just started, check the firewall and the routes between these members. Their logs \
                  have the error, with \"prober detected unhealthy status\".";
    (!sources.is_empty())
        .then(|| Finding::new(Severity::Warning, Kind::PeerLink, what).about(target).advice(advice))
}

/// Sentences for the finding of a member that runs but does not serve, as after a restart with an expired certificate.
pub(super) fn details(cluster: &Cluster, label: &str) -> Vec<String> {
    let Some(target) = cluster.members.iter().find(|one| one.label() == label) else { return Vec::new() };
    let sentence = |(failure, sources)| format!("Also, {}.", describe(target, failure, sources));
    failures(cluster, target).into_iter().map(sentence).collect()
}

pub(super) const MISSED_ROTATION: &str = "If a host from etcdctl setup has missed a CA rotation, run etcdctl certs rotate-ca \
    apply and then finish on it, or repeat its etcdctl setup join with a new invitation. Both keep its data.";

/// The advice for a member whose certificate the others reject. Neither a restart nor new data would cure that.
pub(super) fn certificate_advice(cluster: &Cluster, target: &Member) -> Option<String> {
    use LinkFailure::{CertificateExpired, CertificateName, CertificateUntrusted};
    let mut failures = failures(cluster, target).into_keys();
    let failure =
        failures.find(|it| matches!(it, CertificateExpired | CertificateUntrusted | CertificateName))?;
    Some(advice(target, failure))
}

fn advice(target: &Member, failure: LinkFailure) -> String {
    let (name, id) = (target.label(), target.id.unwrap_or_default());
    let if_moved =
        format!("If {name} has moved, run etcdctl member update {id} with its new URL in --peer-urls.");
    let reload = "Members reload their certificates without a restart.";
    match failure {
        LinkFailure::Dns => {
            format!("Correct the DNS record of {name}, or the resolver of the connecting members. {if_moved}")
        }
        LinkFailure::Refused | LinkFailure::OtherServer => format!(
            "Check that this URL leads to one of the --listen-peer-urls of {name}, and that no firewall rejects it. {if_moved}"
        ),
        LinkFailure::Unreachable | LinkFailure::TimedOut => {
            format!("Check the firewall, the routes and the MTU of the network between these members. {if_moved}")
        }
        LinkFailure::CertificateExpired => {
            format!("Renew the --peer-cert-file of {name} or its CA, and check the members' clocks. {reload}")
        }
        LinkFailure::CertificateUntrusted => format!(
            "{MISSED_ROTATION} Otherwise, reissue the --peer-cert-file of {name} with the cluster's CA, or add its CA to the --peer-trusted-ca-file of \
             the connecting members. {reload}"
        ),
        LinkFailure::CertificateName => {
            format!("Reissue the --peer-cert-file of {name} with the host of this URL. {reload} {if_moved}")
        }
        LinkFailure::Rejected | LinkFailure::Closed => format!(
            "Search the log of {name} for \"rejected connection\". The peer certificate of a connecting member must be \
             valid, allow client authentication, list the address that it connects from, and have a CA and a name that \
             {name} accepts. Also check the scheme of the URL, and any proxy in between."
        ),
        LinkFailure::LargePackets => {
            "Check that the MTU of these hosts fits every link and tunnel between them, and that the network is not congested."
                .to_owned()
        }
        LinkFailure::Tls | LinkFailure::Other => format!(
            "Search the log of a connecting member for \"prober detected unhealthy status\", which has the error. Check the \
             scheme of the URL, and the peer TLS settings of {name}."
        ),
    }
}

/// Whether `from` can open a new connection to `to`. An established connection does not prove that, but the lack of
/// one disproves it, because members keep trying to connect to all their peers.
fn link_status(from: &Member, to: &Member) -> Status {
    if from.id == to.id {
        return Status::Passed;
    }
    if let Some(link) = from.link_to(to) {
        return if link.failure.is_some() { Status::Failed } else { Status::Passed };
    }
    let lacks_connection = from.observation().zip(to.id).is_some_and(|(seen, id)| {
        seen.metrics().member_id.is_some() && !seen.metrics().active_peers.contains(&id)
    });
    // Upstream's gauge also drops to 0 when a single request fails, such as a snapshot for a follower.
    let follows = |follower: &Member, leader: &Member| {
        follower.observation().is_some_and(|seen| {
            leader.id == Some(MemberId(seen.status.leader))
                && follower.is_voter()
                && matches!(seen.read, Some(Ok(_)))
        })
    };
    if lacks_connection && !follows(from, to) && !follows(to, from) {
        Status::Failed
    } else {
        Status::NotChecked
    }
}

fn mutual_status(one: &Member, other: &Member) -> Status {
    link_status(one, other).max(link_status(other, one))
}

/// Whether one of these voters can connect to a quorum of them, in both directions.
pub(super) fn quorum_status(voters: &[&Member], quorum: usize) -> Status {
    let holds = |worst: Status| {
        voters
            .iter()
            .any(|leader| voters.iter().filter(|one| mutual_status(leader, one) <= worst).count() >= quorum)
    };
    [Status::Passed, Status::NotChecked].into_iter().find(|worst| holds(*worst)).unwrap_or(Status::Failed)
}

/// How many of the `available` voters can fail, whichever they are, so that one of the rest can still connect to a
/// quorum. A link that was not checked counts as working.
pub(super) fn failure_tolerance(available: &[&Member], quorum: usize) -> usize {
    let works = |one: usize, other: usize| !mutual_status(available[one], available[other]).is_failure();
    let all = 0..available.len();
    if available.len() > ENUMERATED_VOTERS_MAX {
        let fully_linked = all.clone().filter(|one| all.clone().all(|other| works(*one, other)));
        return fully_linked.count().saturating_sub(quorum);
    }
    let ends_quorum = |lost: &u32| {
        let rest: Vec<&Member> =
            all.clone().filter(|one| lost >> one & 1 == 0).map(|one| available[one]).collect();
        quorum_status(&rest, quorum).is_failure()
    };
    let fewest = (0..1 << available.len()).filter(ends_quorum).map(u32::count_ones).min();
    fewest.unwrap_or_default().saturating_sub(1) as usize
}
