//! Which calls an exemption covers: those that its cause affects, while that lasts.

use std::time::SystemTime;

use api::ErrorCode;
use serde::Deserialize;

use super::generate::TRANSFERS;
use super::measures::Measure;
use crate::exemption::Exemption;
use crate::plan::name;

/// Clients reconnect with a backoff, and members check their disks and alarms periodically.
const RECOVERY_SECONDS: u64 = 5;

/// Seconds since the Unix epoch, a clock that the drill shares with its clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub(super) struct Second(u64);

impl Second {
    pub(super) fn now() -> Second {
        Second(SystemTime::UNIX_EPOCH.elapsed().expect("the clock is set").as_secs())
    }

    pub(super) fn plus(self, seconds: u64) -> Second {
        Second(self.0 + seconds)
    }
}

/// What a client has measured for calls or events that began and ended in the same seconds.
#[derive(Deserialize)]
pub(super) struct Sample {
    pub(super) client: String,
    pub(super) measure: Measure,
    pub(super) value: u64,
    pub(super) example: String,
    pub(super) began: Second,
    pub(super) ended: Second,
}

impl Sample {
    /// The machine that is this client's only endpoint.
    pub(super) fn only_endpoint(&self) -> Option<usize> {
        self.client.strip_prefix("go-one-")?.parse().ok()
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    /// The client that knows only the faulty member.
    OwnClient,
    AllClients,
    AllButTransfers,
    /// An old revision shares its page with keys that only this client reads.
    Scan,
    /// A new leader renews every lease.
    LeaseOverrun,
    NoSpaceErrors,
}

pub(super) struct Excuse {
    pub(super) exemption: Exemption,
    pub(super) machine: usize,
    pub(super) scope: Scope,
    pub(super) began: Second,
    /// `None` while the cause lasts.
    pub(super) ended: Option<Second>,
}

impl Excuse {
    pub(super) fn covers(&self, sample: &Sample) -> bool {
        let is_affected = match self.scope {
            _ if matches!(sample.measure, Measure::WrongAnswers | Measure::PlantedValues) => false,
            Scope::OwnClient => sample.only_endpoint() == Some(self.machine),
            Scope::AllClients => true,
            Scope::AllButTransfers => TRANSFERS.iter().all(|action| name(action) != sample.client),
            Scope::Scan => sample.client == "scan",
            Scope::LeaseOverrun => sample.measure == Measure::LeaseOverrun,
            Scope::NoSpaceErrors => {
                sample.measure == Measure::RejectedCalls
                    && sample.example.contains(ErrorCode::NoSpace.message())
            }
        };
        is_affected
            && sample.ended >= self.began
            && self.ended.is_none_or(|ended| sample.began <= ended.plus(RECOVERY_SECONDS))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn excuse(scope: Scope) -> Excuse {
        Excuse {
            exemption: Exemption::FullDisk,
            machine: 1,
            scope,
            began: Second(10),
            ended: Some(Second(20)),
        }
    }

    fn sample(client: &str, measure: Measure, began: u64) -> Sample {
        let (began, ended) = (Second(began), Second(began + 2));
        Sample { client: client.into(), measure, value: 1, example: "put".into(), began, ended }
    }

    #[test]
    fn an_exemption_lasts_as_long_as_its_cause() {
        let covers =
            |began| excuse(Scope::OwnClient).covers(&sample("go-one-1", Measure::FailedCalls, began));
        assert_eq!([7, 8, 25, 26].map(covers), [false, true, true, false]);
    }

    #[test]
    fn an_exemption_covers_only_affected_calls() {
        assert!(!excuse(Scope::OwnClient).covers(&sample("go-one-2", Measure::FailedCalls, 15)));
        assert!(!excuse(Scope::AllClients).covers(&sample("json", Measure::WrongAnswers, 15)));
        assert!(excuse(Scope::AllButTransfers).covers(&sample("json", Measure::FailedCalls, 15)));
        assert!(!excuse(Scope::AllButTransfers).covers(&sample("json-list", Measure::FailedTransfers, 15)));
        let mut rejected = sample("json", Measure::RejectedCalls, 15);
        assert!(!excuse(Scope::NoSpaceErrors).covers(&rejected));
        rejected.example += ErrorCode::NoSpace.message();
        assert!(excuse(Scope::NoSpaceErrors).covers(&rejected));
    }
}
