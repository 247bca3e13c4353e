//! Which CAs the running members accept. A leaked certificate works for as long as one member accepts its CA.

use std::collections::BTreeSet;

use super::configuration::{describe, group_by};
use super::names;
use crate::GENERATED_CA_PREFIX;
use crate::facts::{Cluster, Responder};
use crate::finding::{Finding, Kind, Severity};

const FINISH: &str =
    "run etcdctl certs rotate-ca finish. If that is done and the member runs upstream etcd, restart it.";

pub(super) fn check(cluster: &Cluster) -> Vec<Finding> {
    let rotating: Vec<_> = cluster.responders().filter(|one| generated(*one).len() > 1).collect();
    if rotating.is_empty() {
        return Vec::from_iter(differences(cluster));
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
    one.seen
        .accepted_cas
        .iter()
        .flat_map(|cas| &cas.names)
        .filter(|name| name.starts_with(GENERATED_CA_PREFIX))
        .collect()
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
        Finding::new(Severity::Warning, Kind::CaRotation, what)
            .about(one.member)
            .advice(format!("On the host of {}, {FINISH}", one.member.label()))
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
