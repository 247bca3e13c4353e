//! The log messages of the supervisor.

use etcdserver::repair::compare::Difference;
use etcdserver::supervisor::{Loss, Notice};

use crate::member::autopilot::id_value;
use crate::member::handle::Shared;
use crate::member::lines::data_remedy;
use crate::member::repair::Step;

const RESCUE: &str = "Do not restart this member: its open files may be the last copy of the data. Run `etcdctl doctor`. \
    If quorum is lost, run `etcdctl snapshot save` for every such member, and restore the snapshot with the highest revision";

const MOVED: &str = "The files still exist under other names. Move them back; the member then exits, and can be started \
    again. Do not restart it before that, because it would start without its data";

const REPLACED: &str = "Other files have taken their place, and a restart would use those. Move the original files back, \
    or unmount what hides them. Otherwise run `etcdctl doctor` before you stop this member, because its open files may be \
    the last copy of its data. If you have restored all members on purpose, a restart completes that";

const UNPROVEN: &str = "A compaction can also cause this. First run `etcdctl snapshot save` for this member. If the others \
    were restored or started without data, decide which data to keep. Otherwise restart this member if only its database \
    is missing, or else stop it and run `etcdctl doctor` to replace it";

const DIFFERS: &str =
    "No data has been changed. Run `etcdctl doctor`, which shows how to keep either version";

/// `compared` describes the members in the last comparison.
pub(super) fn log(shared: &Shared, notice: Notice, compared: &[String]) {
    let (logger, repairs) = (&shared.logger, &shared.repairs);
    let members = || ("members", compared.to_vec().into());
    match notice {
        Notice::FilesLost { path, loss } => {
            let fields = [("path", path.display().to_string().into()), ("remedy", remedy(loss).into())];
            logger.error("a data file was deleted or replaced; this member has left raft", &fields);
        }
        Notice::Unproven(peer) => {
            let fields = [("remote-peer-id", id_value(peer)), ("remedy", UNPROVEN.into())];
            logger.error("another member may lack this member's data", &fields);
        }
        Notice::WalUnreadable(error) => {
            logger.warn("failed to read the WAL for a repair", &[("error", error.into())]);
        }
        Notice::FailureHeld | Notice::FailureRepaired => log_failure(shared, &notice),
        Notice::Corrupt { finding, needs_operator } => {
            let mut fields = vec![("error", finding.into())];
            if needs_operator {
                fields.push(("remedy", format!("Stop the member. {}", data_remedy(&shared.core)).into()));
            }
            repairs.record(Step::Detected, &fields);
        }
        Notice::Postponed(delay) => repairs.record(Step::Postponed, &[("reason", delay.to_string().into())]),
        Notice::Refused(refusal, error) => repairs.log_refusal(refusal, error, &shared.core),
        Notice::Quarantined => repairs.record(Step::Quarantined, &[]),
        Notice::StartedIsolated => {
            logger.warn("this member serves no keys until a comparison with the others has succeeded", &[]);
        }
        Notice::Dismissed => logger.warn(
            "serving data that differed from that of other members, because --hash-check-interval is 0",
            &[],
        ),
        Notice::Mismatch => logger.warn("found a hash mismatch; comparing again", &[members()]),
        Notice::PeerDiffers => {
            logger.warn("the data of another member differs", &[members(), ("remedy", DIFFERS.into())]);
        }
        Notice::Diverged { kind, is_outvoted } => {
            let message = match is_outvoted {
                true => "the data of this member differs from that of a majority; it serves no keys",
                false => "members have different hashes, and no majority; run etcdctl doctor",
            };
            logger.error(message, &[("reason", reason(kind).into()), members(), ("remedy", DIFFERS.into())]);
        }
        Notice::Converged => {
            logger.info("the data of this member no longer differs from that of the others", &[members()]);
        }
    }
}

fn remedy(loss: Loss) -> &'static str {
    match loss {
        Loss::Moved => MOVED,
        Loss::Replaced => REPLACED,
        Loss::Undone | Loss::Database | Loss::Deleted | Loss::Unknown => RESCUE,
    }
}

fn reason(kind: Difference) -> &'static str {
    match kind {
        Difference::Hash => "the keys differ at the same revision",
        Difference::History => {
            "the revisions differ at the same raft index, as after a restore on only some members"
        }
    }
}

/// Logs a failure that does not end the process. The remedy of a held one is left out, because it assumes an exit.
fn log_failure(shared: &Shared, notice: &Notice) {
    let failure = shared.supervision.failure.get().expect("it was recorded before it was reported");
    let mut fields = failure.fields.clone();
    if *notice == Notice::FailureHeld {
        fields.retain(|(name, _)| *name != "remedy");
        fields.push(("note", "the member keeps running, because its open files may be the last copy".into()));
    }
    shared.logger.error(failure.message, &fields);
}
