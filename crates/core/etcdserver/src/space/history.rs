//! Decides when to compact for space, and up to which revision.
//!
//! Compaction destroys history that watchers and backups may need. So the history is surveyed first, and the
//! compaction is made at the earliest revision that frees enough, or not at all.

use std::collections::VecDeque;

use mvcc::{Reclaimable, Survey, View};
use planted::Fault;

use super::{COMPACT_AT, COMPACT_TO, CRITICAL, DISARM_AT, FOLLOWER_COMPACTS_AT, HIGH, WORTHWHILE};
use super::{Input, Report, Usage};
use crate::now::SECOND;

/// Bytes of records that are surveyed with one view.
const PIECE_BYTES: u64 = 32 << 20;
/// A compaction that has not been applied after this time is planned again.
const PROPOSAL_LOST_NS: u64 = 2 * SECOND;
/// After a survey without a result, the next one waits this long, and this many times as long as that one took.
const RESURVEY_NS: u64 = SECOND;
const RESURVEY_FACTOR: u64 = 10;
/// The longest time for which requests wait for a compaction, each time that usage becomes critical.
const HOLD_NS: u64 = 2 * SECOND;
/// The age of revisions is known to within this fraction of the minimum history.
const AGE_SAMPLES: u64 = 64;
/// Leaves are about half full at worst. Space beyond that is attributed to other buckets, which no compaction frees.
const PAGE_BYTES_PER_RECORD_BYTE_MAX: u64 = 2;

/// The next piece of a survey of the history.
#[derive(Debug)]
pub struct SurveyPiece {
    view: View,
    survey: Box<Survey>,
}

impl SurveyPiece {
    pub(crate) fn new(view: View, survey: Box<Survey>) -> SurveyPiece {
        SurveyPiece { view, survey }
    }

    /// Reads the piece, which may wait for the disk.
    pub fn run(mut self) -> Input {
        let read = self.view.survey(&mut self.survey, PIECE_BYTES);
        Input::Surveyed(read.map(|()| self.survey).map_err(|error| error.to_string()))
    }
}

/// What the decisions depend on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Conditions {
    pub(crate) usage: Usage,
    pub(crate) revision: i64,
    pub(crate) compact_revision: i64,
    /// Whether a compaction is still freeing pages, so that the usage is about to fall.
    pub(crate) is_compacting: bool,
    pub(crate) is_leader: bool,
    /// Whether any NOSPACE alarm is active.
    pub(crate) has_alarm: bool,
    /// Whether the file has free space that defragmentation could not release.
    pub(crate) is_defrag_futile: bool,
}

impl Conditions {
    fn is_near_quota(&self) -> bool {
        let usage = &self.usage;
        let threshold = match self.has_alarm {
            true if Fault::AlarmStopsCompaction.is_on() => return false,
            true if self.is_defrag_futile && usage.total > usage.percent(DISARM_AT) => COMPACT_TO,
            false if !self.is_leader => FOLLOWER_COMPACTS_AT,
            _ => COMPACT_AT,
        };
        usage.in_use > usage.percent(threshold)
    }
}

#[derive(Clone, Copy, Debug, Default)]
enum Phase {
    #[default]
    Idle,
    /// A survey of the history after `compact_revision`, up to `last_revision`, is running.
    Surveying { since_ns: u64, compact_revision: i64, last_revision: i64, usage: Usage },
    /// The compaction has been proposed.
    Proposed { at_ns: u64, revision: i64 },
    /// The history up to `last_revision` did not justify a compaction.
    Declined { until_ns: u64, last_revision: i64, had_alarm: bool },
}

/// What follows a piece of a survey.
#[derive(Debug)]
pub(crate) enum Next {
    Continue(Box<Survey>),
    Compact { plan: Reclaimable, usage: Usage },
    Report(Report),
    Nothing,
}

/// The state of compaction under pressure.
#[derive(Debug, Default)]
pub(crate) struct History {
    min_age_ns: u64,
    /// The revision that was applied at certain times, oldest first. A revision is at least as old as that, so after
    /// a restart all history counts as new. At most the first sample is older than the minimum history.
    samples: VecDeque<(u64, i64)>,
    phase: Phase,
    /// Whether it has been reported that compaction cannot help.
    has_warned: bool,
    /// Since when usage has been critical.
    critical_since: Option<u64>,
}

impl History {
    pub(crate) fn new(min_age_ns: u64) -> History {
        History { min_age_ns, ..History::default() }
    }

    /// Called at every tick. Returns a survey to begin.
    pub(crate) fn tick(&mut self, now_ns: u64, conditions: Conditions) -> Option<Box<Survey>> {
        let Conditions { usage, compact_revision, .. } = conditions;
        let last_revision = self.newest_unprotected(now_ns, conditions.revision);
        let is_near_quota = conditions.is_near_quota();
        self.has_warned &= is_near_quota;
        match self.phase {
            Phase::Surveying { .. } => return None,
            Phase::Proposed { at_ns, revision }
                if compact_revision < revision && now_ns < at_ns + PROPOSAL_LOST_NS =>
            {
                return None;
            }
            Phase::Declined { until_ns, last_revision: surveyed, had_alarm }
                if is_near_quota
                    && had_alarm == conditions.has_alarm
                    && (now_ns < until_ns || surveyed == last_revision) =>
            {
                return None;
            }
            _ => self.phase = Phase::Idle,
        }
        if !is_near_quota || conditions.is_compacting {
            return None;
        }
        self.phase = Phase::Surveying { since_ns: now_ns, compact_revision, last_revision, usage };
        let excess = usage.in_use - usage.percent(COMPACT_TO);
        let wanted = if Fault::GreedyCompaction.is_on() { u64::MAX } else { excess };
        let survey = Survey::new(wanted, last_revision);
        Some(Box::new(if conditions.has_alarm { survey.counting_all() } else { survey }))
    }

    /// The newest revision that may be compacted; 0 if there is none.
    fn newest_unprotected(&mut self, now_ns: u64, revision: i64) -> i64 {
        if self.min_age_ns == 0 || Fault::MinHistoryIgnored.is_on() {
            return revision;
        }
        let age = |sample: &(u64, i64)| now_ns.saturating_sub(sample.0);
        if self.samples.back().is_none_or(|last| age(last) > self.min_age_ns / AGE_SAMPLES) {
            self.samples.push_back((now_ns, revision));
        }
        while self.samples.get(1).is_some_and(|second| age(second) >= self.min_age_ns) {
            self.samples.pop_front();
        }
        self.samples.front().filter(|first| age(first) >= self.min_age_ns).map_or(0, |first| first.1)
    }

    /// Takes the result of a piece of the survey.
    pub(crate) fn surveyed(
        &mut self,
        now_ns: u64,
        result: Result<Box<Survey>, String>,
        conditions: Conditions,
    ) -> Next {
        let Phase::Surveying { since_ns, compact_revision, last_revision, usage } = self.phase else {
            return Next::Nothing;
        };
        if conditions.compact_revision != compact_revision {
            self.phase = Phase::Idle;
            return Next::Nothing;
        }
        let report = match result {
            Ok(survey) if !survey.is_complete() => return Next::Continue(survey),
            Ok(survey) => {
                if let Some(plan) = choose(&survey, Conditions { usage, ..conditions }) {
                    self.phase = Phase::Proposed { at_ns: now_ns, revision: plan.revision };
                    self.has_warned = false;
                    return Next::Compact { plan, usage };
                }
                let reclaimable = survey.most().map_or(0, |most| most.bytes);
                let cannot_help = usage.in_use.saturating_sub(reclaimable) > usage.percent(HIGH);
                cannot_help.then_some(Report::CompactionCannotHelp { reclaimable, usage })
            }
            Err(error) => Some(Report::SurveyFailed(error)),
        };
        let until_ns = now_ns + RESURVEY_NS.max(now_ns.saturating_sub(since_ns) * RESURVEY_FACTOR);
        self.phase = Phase::Declined { until_ns, last_revision, had_alarm: conditions.has_alarm };
        match report {
            Some(report) if !std::mem::replace(&mut self.has_warned, true) => Next::Report(report),
            _ => Next::Nothing,
        }
    }

    /// Whether client requests should wait, because they could reach the quota before a compaction has freed space.
    pub(crate) fn holds_requests(&mut self, now_ns: u64, conditions: Conditions) -> bool {
        if conditions.usage.in_use < conditions.usage.percent(CRITICAL) {
            self.critical_since = None;
            return false;
        }
        let is_under_way = conditions.is_compacting || !matches!(self.phase, Phase::Declined { .. });
        now_ns < *self.critical_since.get_or_insert(now_ns) + HOLD_NS && is_under_way && !conditions.has_alarm
    }
}

/// The compaction to make after a complete survey, if any.
fn choose(survey: &Survey, conditions: Conditions) -> Option<Reclaimable> {
    let (usage, most) = (conditions.usage, survey.most()?);
    let excess_over = |percent| usage.in_use.saturating_sub(usage.percent(percent));
    if most.bytes >= excess_over(COMPACT_TO) || Fault::FutileCompaction.is_on() {
        return Some(most);
    }
    // The target is out of reach. Compacting all history again and again would cancel every watcher that lags, so
    // history accumulates for as long as possible, and then its older half is compacted.
    let is_blocked = conditions.has_alarm && usage.total > usage.percent(DISARM_AT);
    let is_due =
        is_blocked || most.bytes >= usage.percent(WORTHWHILE) || usage.in_use >= usage.percent(CRITICAL);
    if !is_due {
        return None;
    }
    if most.bytes < excess_over(HIGH) {
        // Far above the quota, the unused ends of the history's pages can alone exceed it. They are freed with the
        // records, so what remains is bounded by the records that stay.
        let total = survey.total_bytes().filter(|_| is_blocked)?;
        let pages = |record_bytes: u64| record_bytes * PAGE_BYTES_PER_RECORD_BYTE_MAX;
        let remaining = pages(total - most.bytes) + usage.in_use.saturating_sub(pages(total));
        let wanted = u128::from(excess_over(COMPACT_TO)) * u128::from(total)
            / u128::from(usage.in_use.min(pages(total)));
        return survey.at_least(wanted as u64).filter(|_| remaining <= usage.percent(HIGH));
    }
    survey.at_least(excess_over(HIGH).max(most.bytes / 2))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    /// The decision about 1,000 writes to so many keys, which take five times the quota in pages that are 70% full.
    fn plan(keys: u32, has_alarm: bool) -> Option<Reclaimable> {
        let disk: Arc<dyn disk::Disk> = Arc::new(disk::mem::MemDisk::new());
        let options = bolt::Options { directory_bucket: Some(b"key"), ..bolt::Options::default() };
        let db = bolt::Db::open(&disk, "/db".as_ref(), options).unwrap();
        let (mut store, _) = mvcc::Store::restore(db.reader().view()).unwrap();
        for write in 0..1_000 {
            let mut txn = store.write();
            txn.put(&(write % keys).to_be_bytes(), &[1; 650], 0, false).unwrap();
            txn.end();
        }
        let conditions = Conditions {
            usage: Usage { total: 1_000_000, in_use: 1_000_000, quota: Some(200_000) },
            revision: store.revision(),
            compact_revision: store.compact_revision(),
            is_compacting: false,
            is_leader: true,
            has_alarm,
            is_defrag_futile: false,
        };
        let mut survey = History::new(0).tick(0, conditions).unwrap();
        store.view().survey(&mut survey, u64::MAX).unwrap();
        choose(&survey, conditions)
    }

    #[test]
    fn far_above_the_quota_history_is_compacted_if_the_remaining_keys_fit() {
        assert!((875..890).contains(&plan(1, true).unwrap().revision), "60% of the quota remains");
        assert!(plan(110, true).is_some());
        assert_eq!(plan(120, true), None, "the remaining keys may not fit");
        assert_eq!(plan(1, false), None, "without an alarm, only a certain gain justifies it");
    }
}
