//! Which CAs the running members accept. A leaked certificate works for as long as one member accepts its CA.

use std::collections::BTreeSet;

use super::configuration::{describe, group_by};
use super::names;
use crate::facts::{Cluster, Responder};
use crate::finding::{Finding, Kind, Severity, Step};
use crate::server::Server;
use crate::{GENERATED_CA_PREFIX, client_certificates};

const FINISH: &str = "run etcdctl certs rotate-ca finish.";

pub(super) fn check(cluster: &Cluster) -> Vec<Finding> {
    let mut findings = rotation(cluster);
    findings.extend(cluster.responders().filter_map(|one| missing_ca(cluster, one)));
    if findings.is_empty() { Vec::from_iter(differences(cluster)) } else { findings }
}

fn rotation(cluster: &Cluster) -> Vec<Finding> {
    let rotating: Vec<_> = cluster.responders().filter(|one| generated(*one).len() > 1).collect();
    if rotating.is_empty() {
        return Vec::new();
    }
    let left_behind: Vec<_> = rotating.iter().filter_map(|one| left_behind(cluster, *one)).collect();
    if !left_behind.is_empty() {
        return left_behind;
    }
    // A rotation stays open on purpose until all clients have new files.
    let what = format!(
        "a CA rotation is in progress, so certificates of the old CA are still accepted by {}",
        names(rotating)
    );
    let advice = format!("Once etcdctl certs rotate-ca status succeeds, go to each host and {FINISH}");
    vec![Finding::new(Severity::Note, Kind::CaRotation, what).advice(advice)]
}

/// The CAs from `etcdctl setup` that a member accepts, the newest first.
fn generated(one: Responder<'_>) -> Vec<&String> {
    accepted(one).filter(|name| name.starts_with(GENERATED_CA_PREFIX)).collect()
}

fn accepted(one: Responder<'_>) -> impl Iterator<Item = &String> {
    one.seen.accepted_cas.iter().flat_map(|cas| &cas.names)
}

/// How to make a change to the CAs that a member accepts. That file may be a bundle that no command updates.
fn edit_ca_file(one: Responder<'_>, change: &str) -> String {
    let path = one.seen.metrics().trusted_ca_file.as_deref().or(one.seen.pages.flag("trusted-ca-file"));
    let reload = match one.seen.server() {
        Some(Server::Mainstay { .. }) => "The member reloads it without a restart.",
        _ => "Upstream etcd reads that file only at startup, so then restart it.",
    };
    format!(
        "{change} its --trusted-ca-file{}. {reload}",
        path.map(|path| format!(" {path}")).unwrap_or_default()
    )
}

/// A CA that only other members accept, and that is needed: clients use it, or it was added to a cluster from `etcdctl
/// setup`, which does not pass it on to a new host.
fn missing_ca(cluster: &Cluster, one: Responder<'_>) -> Option<Finding> {
    let own = &one.seen.accepted_cas.as_ref()?.names;
    let in_use = client_certificates::of(cluster);
    let is_needed = |ca: &&String| {
        !generated(one).is_empty() || in_use.iter().any(|it| it.details.issuer.0 == ca.as_bytes())
    };
    let others = cluster.responders().flat_map(accepted);
    let ca = others.filter(|ca| !own.contains(ca) && !ca.starts_with(GENERATED_CA_PREFIX)).find(is_needed)?;
    let accepting = names(cluster.responders().filter(|other| accepted(*other).any(|it| it == ca)));
    let what = format!("it rejects the clients of the CA {ca:?}, unlike {accepting}");
    let finding = Finding::new(Severity::Warning, Kind::CaRotation, what).about(one.member);
    let retire = Step::manual(format!("Remove it from the --trusted-ca-file of {accepting}."));
    Some(
        finding
            .advice(edit_ca_file(one, "Add that CA to"))
            .remedy_if("Or, once no client needs that CA:", [retire]),
    )
}

fn left_behind(cluster: &Cluster, one: Responder<'_>) -> Option<Finding> {
    // Finishing drops the cross-signed certificate, which upstream etcd notices at once, unlike its new CA file.
    let has_finished = |other: &Responder<'_>| {
        let (cas, is_open) =
            (generated(*other), other.seen.accepted_cas.as_ref().is_some_and(|it| it.presents_chain));
        cas.first() == generated(one).first() && (cas.len() == 1 || !is_open)
    };
    let finished = names(cluster.responders().filter(has_finished));
    let what = format!(
        "it still accepts certificates of the old CA, including any that have leaked, although the rotation is \
         finished on {finished}"
    );
    (!finished.is_empty()).then(|| {
        Finding::new(Severity::Warning, Kind::CaRotation, what).about(one.member).advice(format!(
            "On the host of {}, {FINISH} If that is done, {}",
            one.member.label(),
            edit_ca_file(one, "make sure that the old CA is no longer in")
        ))
    })
}

/// Nothing shows which of an operator's own CAs is the old one.
fn differences(cluster: &Cluster) -> Option<Finding> {
    let groups =
        group_by(cluster, |one| one.seen.accepted_cas.clone().map(|cas| BTreeSet::from_iter(cas.names)));
    let show =
        |cas: &BTreeSet<String>| cas.iter().map(|ca| format!("{ca:?}")).collect::<Vec<_>>().join(" and ");
    let what = format!("the members accept clients of different CAs: {}", describe(&groups, show));
    let advice = "Give every member the same --trusted-ca-file, without any CA that you have replaced. Upstream etcd \
                  reads that file only at startup.";
    (groups.len() > 1).then(|| Finding::new(Severity::Note, Kind::CaRotation, what).advice(advice))
}
