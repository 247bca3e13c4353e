//! What clients experienced on one side, and when that is clearly worse than on the other.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use crate::exemption::Exemption;
use crate::plan::name;
use crate::verdict::{Check, Checked};

/// A count, a size in kB, or a time in milliseconds. Less is better. `docs/internals/drills.md` describes each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Measure {
    FailedCalls,
    RejectedCalls,
    WrongAnswers,
    PlantedValues,
    LongestWait,
    RevivedWrites,
    MissedEvents,
    EventDelay,
    LostLeases,
    LeaseOverrun,
    Elections,
    PeerTraffic,
    FailedTransfers,
    TransferTime,
}

/// The client whose writes all steady clients watch, and the deadline of its calls.
const WATCHED_CLIENT: &str = "go-all";
const DEADLINE_MS: u64 = 2500;

impl Measure {
    /// Chosen with `--calibrate`.
    fn margin(self) -> u64 {
        match self {
            Self::FailedCalls => 4,
            Self::LongestWait | Self::EventDelay => 700,
            Self::TransferTime => 1500,
            Self::LeaseOverrun => 2000,
            Self::PeerTraffic => 4000,
            _ => 0,
        }
    }

    /// How far a value may exceed upstream's, apart from the margin. A time that the link decides varies less.
    fn slack(self, upstream: u64) -> u64 {
        if self == Self::TransferTime { upstream / 2 } else { upstream }
    }

    fn is_time(self) -> bool {
        matches!(self, Self::LongestWait | Self::EventDelay | Self::LeaseOverrun | Self::TransferTime)
    }

    pub(super) fn depends_on_timing(self) -> bool {
        !matches!(self, Self::RejectedCalls | Self::WrongAnswers | Self::PlantedValues | Self::MissedEvents)
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Reading {
    pub(super) value: u64,
    pub(super) example: String,
    pub(super) exemption: Option<Exemption>,
    /// For the event delay on a slow link, the duration of the bulk writes that the client has followed.
    #[serde(default)]
    pub(super) write_ms: u64,
}

/// The readings of each client. One that is absent is 0.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Experience(pub(super) BTreeMap<String, BTreeMap<Measure, Reading>>);

#[derive(Clone)]
pub(super) struct Finding {
    client: String,
    pub(super) measure: Measure,
    example: String,
    /// One value for each run.
    ours: Vec<u64>,
    theirs: Vec<u64>,
}

impl Experience {
    /// Of several clients with one name, the counts are added, and the longest times are kept.
    pub(super) fn add(&mut self, client: &str, measure: Measure, reading: Reading) {
        let total = self.0.entry(client.to_owned()).or_default().entry(measure).or_default();
        if !measure.is_time() {
            *total = Reading { value: total.value + reading.value, ..reading };
        } else if reading.value > total.value {
            *total = reading;
        }
    }

    /// What upstream etcd does is no excuse for a wrong answer.
    pub(super) fn check_answers(&self) -> Checked {
        self.0.iter().try_for_each(|(client, readings)| match readings.get(&Measure::WrongAnswers) {
            Some(Reading { value, example, .. }) => {
                Check::Data.fail(format!("{client} wrong-answers {value}: {example}"))
            }
            None => Ok(()),
        })
    }

    pub(super) fn exemptions(&self) -> BTreeSet<Exemption> {
        self.0.values().flat_map(BTreeMap::values).filter_map(|reading| reading.exemption).collect()
    }

    fn reading(&self, client: &str, measure: Measure) -> Option<&Reading> {
        self.0.get(client)?.get(&measure)
    }

    fn value(&self, client: &str, measure: Measure) -> u64 {
        self.reading(client, measure).map_or(0, |reading| reading.value)
    }

    /// A lower bound for the longest time without a watched write. A wait up to the deadline may be a single slow call.
    fn outage_ms(&self) -> u64 {
        self.value(WATCHED_CLIENT, Measure::LongestWait).saturating_sub(DEADLINE_MS)
    }

    /// How much sooner than on upstream a client's events can have been written. Such an event may take that much
    /// longer, and still arrive no later.
    fn head_start_ms(&self, upstream: &Experience, client: &str) -> u64 {
        let write_ms =
            |side: &Experience| side.reading(client, Measure::EventDelay).map_or(0, |it| it.write_ms);
        let by_speed = write_ms(upstream).saturating_sub(write_ms(self));
        by_speed.max(upstream.outage_ms().saturating_sub(self.outage_ms()))
    }

    pub(super) fn worse_than(&self, upstream: &Experience) -> Vec<Finding> {
        let mut findings = Vec::new();
        for (client, readings) in &self.0 {
            for (&measure, ours) in readings.iter().filter(|(_, reading)| reading.exemption.is_none()) {
                let theirs = upstream.value(client, measure);
                // What upstream has lost has no duration there, although late is better than never.
                let is_incomparable = match measure {
                    Measure::EventDelay => {
                        self.value(client, Measure::MissedEvents)
                            < upstream.value(client, Measure::MissedEvents)
                    }
                    Measure::TransferTime => upstream.value(client, Measure::FailedTransfers) > 0,
                    _ => false,
                };
                let head_start =
                    if measure == Measure::EventDelay { self.head_start_ms(upstream, client) } else { 0 };
                let tolerated = theirs + head_start.max(measure.slack(theirs)) + measure.margin();
                if ours.value > tolerated && !is_incomparable {
                    let (client, example) = (client.clone(), ours.example.clone());
                    findings.push(Finding {
                        client,
                        measure,
                        example,
                        ours: vec![ours.value],
                        theirs: vec![theirs],
                    });
                }
            }
        }
        findings
    }
}

impl Finding {
    /// Adds the values of another run, if that has the same finding.
    pub(super) fn confirmed_by(&self, run: &[Finding]) -> Option<Finding> {
        let again = run.iter().find(|other| other.client == self.client && other.measure == self.measure)?;
        let mut finding = self.clone();
        finding.ours.extend(&again.ours);
        finding.theirs.extend(&again.theirs);
        Some(finding)
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Finding { client, measure, example, ours, theirs } = self;
        let unit = match measure {
            Measure::PeerTraffic => " kB",
            _ if measure.is_time() => " ms",
            _ => "",
        };
        write!(f, "{client} {} {ours:?} against {theirs:?}{unit}: {example}", name(measure))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn experience(measure: Measure, values: &[u64], exemption: Option<Exemption>) -> Experience {
        let mut experience = Experience::default();
        for &value in values {
            experience.add("json", measure, Reading { value, example: "put".into(), exemption, write_ms: 0 });
        }
        experience
    }

    fn findings(measure: Measure, ours: &[u64], theirs: &[u64]) -> Vec<Finding> {
        experience(measure, ours, None).worse_than(&experience(measure, theirs, None))
    }

    #[test]
    fn one_wrong_answer_fails() {
        assert!(experience(Measure::WrongAnswers, &[1], None).check_answers().is_err());
        assert!(experience(Measure::PlantedValues, &[1], None).check_answers().is_ok());
    }

    #[test]
    fn only_a_clear_difference_without_an_exemption_is_a_finding() {
        assert_eq!(findings(Measure::LongestWait, &[2000, 5], &[300]).len(), 1);
        assert!(findings(Measure::LongestWait, &[2000, 2000], &[1000]).is_empty());
        assert_eq!(findings(Measure::FailedCalls, &[3, 3], &[]).len(), 1);
        assert!(findings(Measure::FailedCalls, &[3], &[]).is_empty());
        let exempt = experience(Measure::Elections, &[1], Some(Exemption::Repair));
        assert!(exempt.worse_than(&Experience::default()).is_empty());
    }

    #[test]
    fn a_late_event_is_no_worse_than_a_missed_one() {
        let mut late = experience(Measure::EventDelay, &[800], None);
        let missed = experience(Measure::MissedEvents, &[2], None);
        assert!(late.worse_than(&missed).is_empty());
        assert_eq!(missed.worse_than(&late).len(), 1);
        late.add("json", Measure::MissedEvents, Reading { value: 2, ..Reading::default() });
        assert_eq!(late.worse_than(&missed).len(), 1);
    }

    #[test]
    fn a_transfer_may_take_half_as_long_again_unless_upstream_fails() {
        assert!(findings(Measure::TransferTime, &[7500], &[4000]).is_empty());
        assert_eq!(findings(Measure::TransferTime, &[7501], &[4000]).len(), 1);
        let (slow, failed) = (
            experience(Measure::TransferTime, &[9000], None),
            experience(Measure::FailedTransfers, &[1], None),
        );
        assert!(slow.worse_than(&failed).is_empty());
        assert_eq!(failed.worse_than(&slow).len(), 1);
    }

    #[test]
    fn faster_writes_excuse_only_as_much_delay_as_they_have_gained() {
        let mirror = |write_ms, value| {
            let mut experience = Experience::default();
            experience.add("mirror", Measure::EventDelay, Reading { value, write_ms, ..Reading::default() });
            experience
        };
        let upstream = mirror(3000, 400);
        for (write_ms, tolerated) in [(600, 3500), (3000, 1500), (5000, 1500)] {
            assert!(mirror(write_ms, tolerated).worse_than(&upstream).is_empty());
            assert_eq!(mirror(write_ms, tolerated + 1).worse_than(&upstream).len(), 1);
        }
    }

    #[test]
    fn a_shorter_outage_excuses_only_as_much_event_delay_as_it_has_gained() {
        let side = |measure, value, wait| {
            let mut experience = experience(measure, &[value], None);
            experience.add(
                WATCHED_CLIENT,
                Measure::LongestWait,
                Reading { value: wait, ..Reading::default() },
            );
            experience
        };
        for (measure, our_wait, their_wait, tolerated) in [
            (Measure::EventDelay, 3000, 17_000, 14_800),
            (Measure::EventDelay, 17_000, 17_000, 900),
            (Measure::EventDelay, 10, DEADLINE_MS, 900),
            (Measure::LongestWait, 3000, 17_000, 900),
        ] {
            let upstream = side(measure, 100, their_wait);
            assert!(side(measure, tolerated, our_wait).worse_than(&upstream).is_empty());
            assert_eq!(side(measure, tolerated + 1, our_wait).worse_than(&upstream).len(), 1);
        }
    }

    #[test]
    fn only_the_same_measure_confirms_a_finding() {
        let first = &findings(Measure::Elections, &[1], &[])[0];
        assert!(first.confirmed_by(&findings(Measure::LostLeases, &[1], &[])).is_none());
        let confirmed = first.confirmed_by(&findings(Measure::Elections, &[3], &[1])).unwrap();
        assert_eq!(confirmed.to_string(), "json elections [1, 3] against [0, 1]: put");
    }

    #[test]
    fn the_manual_lists_every_measure_with_its_margin() {
        for measure in Measure::value_variants() {
            let row = format!("| `{}` | {} ", name(measure), measure.margin());
            assert!(include_str!("../../../../docs/internals/drills.md").contains(&row), "{row}");
        }
    }
}
