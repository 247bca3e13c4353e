//! Whether the member list has the peer URL that a member is configured with. etcd reads that flag only when it creates
//! a member, so a restore without it, or a new address, leaves a URL at which nothing listens.

use gotext::for_shell;

use super::resolve_first;
use crate::facts::{Cluster, Responder};
use crate::finding::{Action, Finding, Kind, Severity, Step};

/// Adds the findings, and withholds the remedies that would pass a stale URL to another member.
pub(super) fn check(cluster: &Cluster, findings: &mut Vec<Finding>) {
    let own: Vec<Finding> = cluster.responders().filter_map(|one| mismatch(cluster, one)).collect();
    // Without quorum the URL cannot be changed, and a joining member must match the member list as it is.
    let stale = own.iter().filter(|finding| finding.severity == Severity::Warning && cluster.has_quorum());
    let stale: Vec<&String> = stale.flat_map(|finding| &finding.member.peer_urls).collect();
    let has_stale_url = |step: &Step| match &step.action {
        Action::Start { flags, .. } => flags
            .iter()
            .flat_map(|flag| flag.split(['=', ',']))
            .any(|word| stale.iter().any(|url| *url == word)),
        _ => false,
    };
    for remedy in findings.iter_mut().flat_map(|finding| &mut finding.remedies) {
        if remedy.steps.iter().any(has_stale_url) {
            remedy.steps = vec![resolve_first(Kind::PeerUrl)];
        }
    }
    findings.extend(own);
}

fn mismatch(cluster: &Cluster, Responder { member, seen }: Responder<'_>) -> Option<Finding> {
    let (configured, stored) = (seen.pages.configured_peer_urls()?, member.peer_urls.join(","));
    let is_stored = |url: &str| member.peer_urls.iter().any(|it| it.eq_ignore_ascii_case(url.trim()));
    if stored.is_empty() || configured.split(',').any(is_stored) {
        return None;
    }
    let links: Vec<_> = cluster.responders().filter_map(|one| one.member.link_to(member)).collect();
    // After member update, it is the flag that is outdated, which does no harm.
    if links.iter().any(|link| link.failure.is_none()) {
        return None;
    }
    let may_work = links.is_empty() && cluster.is_connected(member) == Some(true);
    let what = format!(
        "other members connect to {stored}, its peer URL in the member list, but its --initial-advertise-peer-urls \
         is {configured}"
    );
    let update = if cluster.has_quorum() {
        let arguments = format!("member update {} --peer-urls={}", member.id?, for_shell(configured));
        Step::run("Update the member list:", cluster.etcdctl(None, &arguments))
    } else {
        Step::manual(
            "The member list cannot be changed without quorum. Restore quorum, then run doctor again.",
        )
    };
    let restart = Step::restart(member, vec![format!("--initial-advertise-peer-urls={stored}")]);
    let finding =
        Finding::new(if may_work { Severity::Note } else { Severity::Warning }, Kind::PeerUrl, what)
            .about(member)
            .remedy_if("If the setting is right, as after a restore without it:", [update])
            .remedy_if("If the member list is right:", [restart]);
    Some(finding)
}
