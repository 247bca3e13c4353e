//! Members whose files were deleted or replaced while they ran. Stopping one destroys its copy of the data.

use super::resolve::{offer_restore, save_snapshot};
use crate::facts::{Cluster, Responder};
use crate::finding::{Finding, Kind, Severity, Step};

const BESIDE_A_QUORUM: &str = "The other members have a quorum. Such a member verifies that they have its data, and exits \
    within a minute unless other files are in place of its own. Then run doctor again to replace it. If it keeps running, \
    save it with etcdctl snapshot save. If that reports that the others have all its data, stop it and run doctor again. \
    If the others were restored or started without data, decide which data to keep before you stop it. Otherwise a \
    compaction has prevented the check: restart it if only its database is missing, or else stop it, and run doctor again.";
const WITHOUT_SNAPSHOT: &str = "If a snapshot fails because logging in needs quorum, use a client certificate. If that is \
    not possible, or the member could not write to its database, copy the open files as \"Files deleted under a running \
    member\" in the recovery guide describes. Stop no member without its copy.";

const MOVED: &str =
    "Move them back, or unmount what hides them. The member then exits, and can be started again.";
const ON_PURPOSE: &str = "Restart it. That discards every write that the files in its data directory lack.";

/// Adds one finding for all such members. The other findings then lose their remedies, many of which restart a member.
pub(super) fn check(cluster: &Cluster, findings: &mut Vec<Finding>) {
    let lost: Vec<Responder<'_>> = cluster.responders().filter(|one| one.seen.has_lost_files()).collect();
    if lost.is_empty() {
        return;
    }
    super::postpone_remedies(findings, Kind::FilesLost);
    let what = format!(
        "the data files of {} were deleted or replaced. Do not restart such a member: its open files may be the last copy \
         of the data",
        super::names(lost.iter().copied())
    );
    let is_ahead = |one: Responder<'_>| {
        one.seen.replicates() && lost.iter().all(|it| it.seen.revision() <= one.seen.revision())
    };
    let is_beside_quorum = cluster.has_quorum() && cluster.responders().any(is_ahead);
    let finding = Finding::new(Severity::Error, Kind::FilesLost, what);
    let finding =
        lost.iter().fold(finding, |finding, one| with_way_back(finding, cluster, *one, is_beside_quorum));
    if is_beside_quorum {
        return findings.push(finding.advice(BESIDE_A_QUORUM));
    }
    let saves = lost.iter().filter_map(|one| save_snapshot(cluster, one.member));
    let wait = Step::manual(
        "Start any stopped member that still has its files. Once a quorum with the same data has worked for 30 s, a member \
         without files exits by itself. Then run doctor again to replace it. If it keeps running, use the next remedy.",
    );
    let finding =
        finding.remedy_if("First, save the data:", saves.chain([Step::manual(WITHOUT_SNAPSHOT), wait]));
    // A quorum that is behind these members has started again without data.
    let sources = cluster.responders().filter(|one| one.seen.has_lost_files() || !cluster.has_quorum());
    let newest = sources
        .filter(|one| one.member.is_voter())
        .max_by_key(|one| (one.seen.revision(), one.seen.status.raft_applied_index));
    findings.push(match newest {
        Some(newest) => offer_restore(finding, cluster, newest.member, None),
        None => finding,
    });
}

/// Adds the remedies for files that were moved or replaced, which the operator may have done on purpose.
fn with_way_back(finding: Finding, cluster: &Cluster, one: Responder<'_>, is_beside_quorum: bool) -> Finding {
    let name = one.member.label();
    let move_back = |finding: Finding, condition: &str| finding.remedy_if(condition, [Step::manual(MOVED)]);
    match one.seen.pages.mainstay.as_ref().and_then(|own| own.lost_files.as_deref()) {
        Some("moved") => move_back(finding, &format!("The files of {name} were moved:")),
        Some("replaced") => {
            let finding = move_back(finding, &format!("If the original files of {name} still exist:"));
            // On an older copy, it could not return to a cluster that has continued.
            if is_beside_quorum {
                return finding;
            }
            let steps = save_snapshot(cluster, one.member).into_iter().chain([Step::manual(ON_PURPOSE)]);
            finding
                .remedy_if(&format!("If you have restored all members on purpose, including {name}:"), steps)
        }
        _ => finding,
    }
}
