//! The result of one execution of a plan.

use std::fmt;

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use crate::exemption::Exemption;

/// The promise that was broken. `docs/internals/drills.md` describes each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
pub(crate) enum Check {
    Data,
    Watch,
    Copies,
    Divergence,
    Membership,
    Probes,
    Timeout,
    Doctor,
    Advice,
    Alarm,
    Files,
    Backup,
    Quorum,
    Progress,
    Crash,
    Tool,
    Upstream,
    Clients,
    Credentials,
    Revisions,
    Status,
    /// The drill itself could not run.
    Setup,
}

impl Check {
    pub(crate) fn fail<T>(self, detail: impl Into<String>) -> Checked<T> {
        Err(Failure { check: self, detail: detail.into() })
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Failure {
    pub(crate) check: Check,
    pub(crate) detail: String,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "[{}] {}", crate::plan::name(&self.check), self.detail)
    }
}

impl From<std::io::Error> for Failure {
    #[track_caller]
    fn from(error: std::io::Error) -> Failure {
        Failure { check: Check::Setup, detail: format!("{}: {error}", std::panic::Location::caller()) }
    }
}

pub(crate) type Checked<T = ()> = Result<T, Failure>;

/// What clients get from the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Service {
    Correct,
    /// A member does not serve, and no exemption applies to it.
    Degraded,
    Divergent,
    Unavailable,
}

/// Whether upstream etcd would face the same situation after the same steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Comparison {
    Fair,
    /// Members have different raft logs, so the result depends on who wins an election.
    Racy,
    Exempt(Exemption),
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Outcome {
    pub(crate) service: Service,
    pub(crate) comparison: Comparison,
    /// For each machine.
    pub(crate) is_voter: [bool; crate::plan::MACHINES],
}

/// When the outcomes of a drill are taken.
pub(crate) const STAGES: [&str; 2] = ["after the last step", "after all outages have ended"];
pub(crate) type Outcomes = [Outcome; STAGES.len()];
