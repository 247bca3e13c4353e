//! Finds the clients that hold memory without transferring it, while others lack memory.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::{Action, Budget, SHARED_BYTES_MIN, Use};

/// A rejected client is expected back within this time, so it counts as waiting.
const REJECTED_MS: u64 = 60_000;
/// A delay that has not been recorded again for this long is over.
const DELAYED_MS: u64 = 2_000;
/// While memory is critical, others wait only for a holder that will be done within so many checks.
const EMERGENCY_CHECKS: u64 = 16;

/// A connection or a stream, and what it holds for one purpose.
#[derive(Clone, Copy, Debug)]
pub struct Holder<K> {
    /// Which one.
    pub id: K,
    /// What the memory is for.
    pub purpose: Use,
    /// Its bytes, including those that it shares.
    pub held: usize,
    /// A counter of the bytes that it has transferred.
    pub transferred: u64,
}

/// A holder is stalled if it transfers fewer bytes in such a time.
struct Pace {
    bytes: u64,
    ms: u64,
}

impl Pace {
    fn of(purpose: Use) -> Pace {
        match purpose {
            // Longer than the default request timeout, because an HTTP/1 request counts until its response.
            Use::Requests => Pace { bytes: 16 << 10, ms: 10_000 },
            Use::Responses => Pace { bytes: 16 << 10, ms: 30_000 },
            // A watch can be resumed from the history, so closing it loses least.
            Use::Watches => Pace { bytes: 1 << 20, ms: 1_000 },
        }
    }
}

/// When a holder last kept its pace.
#[derive(Clone, Copy)]
struct Mark {
    transferred: u64,
    at_ms: u64,
}

/// Observes the holders of one thread.
pub struct StallDetector<K> {
    marks: BTreeMap<(K, Use), Mark>,
    /// The counts of the budget at the last check.
    actions: [usize; Action::ALL.len()],
    wanted_until_ms: u64,
}

impl<K> Default for StallDetector<K> {
    fn default() -> Self {
        StallDetector { marks: BTreeMap::new(), actions: Default::default(), wanted_until_ms: 0 }
    }
}

impl Budget {
    /// Whether closing holders of this kind would help. It stays true somewhat longer than the pressure lasts, so that
    /// closing is rare.
    pub fn is_worth_reclaiming(&self, purpose: Use) -> bool {
        (purpose != Use::Watches || self.is_most_of_capacity(self.used())) && self.is_major(purpose)
    }
}

impl<K: Copy + Ord> StallDetector<K> {
    /// Returns the stalled holders if somebody lacks memory: first those that have transferred nothing, then by size. The
    /// caller closes each if [`Budget::is_worth_reclaiming`] is still true. To be called about once a second.
    ///
    /// If somebody lacks memory while it is critical, a slow holder of more than half of it counts as stalled.
    pub fn check(
        &mut self,
        budget: &Budget,
        now_ms: u64,
        holders: impl FnOnce() -> Vec<Holder<K>>,
    ) -> Vec<Holder<K>> {
        let is_emergency = [Action::Delayed, Action::Rejected]
            .iter()
            .any(|it| self.actions[*it as usize] != budget.count(*it))
            && budget.is_critical();
        for (action, ms) in [(Action::Delayed, DELAYED_MS), (Action::Rejected, REJECTED_MS)] {
            let count = budget.count(action);
            if std::mem::replace(&mut self.actions[action as usize], count) != count {
                self.wanted_until_ms = self.wanted_until_ms.max(now_ms + ms);
            }
        }
        let before = std::mem::take(&mut self.marks);
        if !Use::ALL.into_iter().any(|purpose| budget.is_worth_reclaiming(purpose)) {
            self.wanted_until_ms = 0;
            return Vec::new();
        }
        let mut stalled = Vec::new();
        for holder in holders().into_iter().filter(|holder| holder.held >= SHARED_BYTES_MIN) {
            let (key, pace) = ((holder.id, holder.purpose), Pace::of(holder.purpose));
            let mark = match before.get(&key) {
                Some(mark) if holder.transferred.wrapping_sub(mark.transferred) < pace.bytes => *mark,
                _ => Mark { transferred: holder.transferred, at_ms: now_ms },
            };
            self.marks.insert(key, mark);
            let is_slow = |mark: &Mark| {
                holder.transferred.wrapping_sub(mark.transferred) < holder.held as u64 / EMERGENCY_CHECKS
            };
            let is_cause =
                is_emergency && holder.held > budget.capacity_max() && before.get(&key).is_some_and(is_slow);
            if is_cause || (now_ms < self.wanted_until_ms && now_ms >= mark.at_ms + pace.ms) {
                stalled.push((holder.transferred != mark.transferred, holder));
            }
        }
        stalled.sort_by_key(|(has_moved, holder)| (*has_moved, Reverse(holder.held)));
        stalled.into_iter().map(|(_, holder)| holder).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_that_holds_most_of_the_memory_is_closed_when_others_lack_it() {
        let budget =
            Budget::of(crate::Process { resident: || Some(235 << 20), ..Default::default() }, 256 << 20);
        let (_unread, mut detector) = (budget.charge(Use::Responses, 195 << 20), StallDetector::default());
        let mut check = |second: u64| {
            let holder =
                |id: usize| Holder { id, purpose: Use::Responses, held: id << 20, transferred: second << 20 };
            Vec::from_iter(
                detector
                    .check(&budget, second * 1_000, || [5, 190].map(holder).into())
                    .iter()
                    .map(|it| it.id),
            )
        };
        assert!(check(0).is_empty() && check(1).is_empty());
        budget.record(Action::Rejected);
        assert_eq!(check(2), [190]);
        budget.record(Action::Delayed);
        assert_eq!(check(3), [190]);
    }

    #[test]
    fn only_stalled_holders_are_closed_and_only_while_somebody_lacks_memory() {
        let (budget, mut detector) = (Budget::new(1 << 20), StallDetector::default());
        let mut check = |second: u64| -> Vec<&str> {
            let holders =
                [("small", 5_000, 0), ("trickle", 9_000, 1), ("large", 6_000, 0), ("slow", 9_000, 1_000)]
                    .map(|(id, held, rate)| Holder {
                        id,
                        purpose: Use::Responses,
                        held,
                        transferred: rate * second,
                    });
            detector
                .check(&budget, second * 1_000, || holders.into())
                .iter()
                .map(|holder| holder.id)
                .collect()
        };
        let charge = budget.charge(Use::Responses, 1 << 20);
        assert!((0..100).all(|second| check(second).is_empty()));
        budget.record(Action::Rejected);
        assert_eq!(check(100), ["large", "small", "trickle"]);
        drop(charge);
        assert!(check(101).is_empty());
    }
}
