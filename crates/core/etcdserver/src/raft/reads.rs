//! Linearizable reads: all that wait share one round of read index.
//!
//! Over a long round trip a few rounds are in progress, evenly spaced, so that a read need not wait for the end of the
//! previous one. Over a short one there is one at a time, because further ones would only cost messages.
//!
//! Rules, each of which a past bug of etcd has shown to be needed:
//! 1. A read joins only a round that starts after the read arrived. So an answer confirms its own round and the earlier
//!    ones, and never a later one.
//! 2. The context of a round is a fresh request id: no other member, no earlier run of this one and no
//!    earlier round has ever used it. Answers with another context are ignored.
//! 3. When there is a new leader, the newest round starts over with it. Answers to all earlier attempts are ignored.
//! 4. The request of the newest round may be repeated, because a leader that has not committed in its term drops it,
//!    and messages get lost. The answer to any attempt of the round counts.

use std::collections::VecDeque;

use crate::effect::{ReadTrouble, ReplyTo};
use crate::limits::{READ_RETRY_NS, READS_MAX};
use crate::now::{MILLISECOND, SECOND};
use planted::Fault;

/// The result of a finished round.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Confirmed {
    /// Reads that may be answered once the index is applied.
    pub(crate) reads: Vec<ReplyTo>,
    /// The index.
    pub(crate) index: u64,
    /// When the round began.
    pub(crate) started_ns: u64,
}

#[derive(Debug)]
struct Round {
    number: u64,
    contexts: Vec<u64>,
    started_ns: u64,
    sent_ns: u64,
    reads: Vec<ReplyTo>,
}

#[derive(Clone, Copy, Debug)]
struct RoundTrip {
    took_ns: u64,
    ended_ns: u64,
}

/// Reads that wait for a read index, and the rounds in progress.
#[derive(Debug, Default)]
pub(crate) struct Reads {
    waiting: Vec<ReplyTo>,
    /// The lane itself wants its leadership confirmed.
    confirm: bool,
    /// The oldest comes first.
    rounds: VecDeque<Round>,
    /// The shortest of the recent rounds. Load lengthens the others even on a fast network.
    shortest: Option<RoundTrip>,
    /// The numbers of the last round that was started, and of the last one that was confirmed.
    last_started: u64,
    last_confirmed: u64,
    /// What went wrong since it was last asked for.
    troubles: Vec<ReadTrouble>,
}

/// Attempts of one round that are remembered; an answer to an older one is ignored.
const ATTEMPTS_MAX: usize = 32;
/// Rounds that may be in progress. On average, a read waits for a twelfth of a round trip before its own begins.
const ROUNDS_MAX: usize = 6;
/// Rounds overlap if the shortest one takes at least this long.
const LONG_ROUND_TRIP_NS: u64 = MILLISECOND;
/// For how long the shortest round is remembered.
const ROUND_TRIP_VALID_NS: u64 = 10 * SECOND;

impl Reads {
    /// Adds reads. Returns those for which there is no room.
    pub(crate) fn add(&mut self, mut reads: Vec<ReplyTo>) -> Vec<ReplyTo> {
        let taken = self.waiting.len() + self.rounds.iter().map(|round| round.reads.len()).sum::<usize>();
        let room = READS_MAX.saturating_sub(taken).min(reads.len());
        let refused = reads.split_off(room);
        if let Some(round) = self.rounds.back_mut().filter(|_| Fault::JoinsRunningRound.is_on()) {
            round.reads.append(&mut reads);
            return refused;
        }
        self.waiting.append(&mut reads);
        refused
    }

    /// Ends the rounds in progress, and removes all reads.
    pub(crate) fn take_all(&mut self) -> Vec<ReplyTo> {
        self.confirm = false;
        self.rounds.drain(..).flat_map(|round| round.reads).chain(self.waiting.drain(..)).collect()
    }

    /// Asks for a round even if no read waits, so that the lane learns whether it still leads.
    pub(crate) fn want_confirmation(&mut self) {
        self.confirm = true;
    }

    /// Whether reads wait although no round is in progress.
    pub(crate) fn is_stalled(&self) -> bool {
        self.rounds.is_empty() && !self.waiting.is_empty()
    }

    /// The number of the next round to start.
    pub(crate) fn next_round(&self) -> u64 {
        self.last_started + 1
    }

    /// Whether this round or a later one has been confirmed. If not, makes sure that there will be one.
    pub(crate) fn require_round(&mut self, number: u64) -> bool {
        let is_confirmed = self.last_confirmed >= number;
        self.confirm |= !is_confirmed && self.rounds.is_empty();
        is_confirmed
    }

    /// Drops a round that only confirms leadership. A former leader has no use for it, and reads would queue behind it.
    pub(crate) fn cancel_confirmation(&mut self) {
        self.confirm = false;
        if self.rounds.iter().all(|round| round.reads.is_empty()) {
            self.rounds.clear();
        }
    }

    /// When the waiting reads get a round beside those in progress; `None` if one of those must end first.
    pub(crate) fn deadline_ns(&self) -> Option<u64> {
        let (newest, took_ns) = (self.rounds.back()?, self.shortest?.took_ns);
        (!self.waiting.is_empty() && self.rounds.len() < ROUNDS_MAX && took_ns >= LONG_ROUND_TRIP_NS)
            .then(|| newest.started_ns + took_ns / ROUNDS_MAX as u64)
    }

    /// Starts a round if one is wanted and due. `context` is called only then.
    pub(crate) fn start(&mut self, now_ns: u64, context: impl FnOnce() -> u64) -> Option<u64> {
        let is_first = self.rounds.is_empty() && (self.confirm || !self.waiting.is_empty());
        if !is_first && self.deadline_ns().is_none_or(|deadline_ns| now_ns < deadline_ns) {
            return None;
        }
        let context = context();
        self.confirm = false;
        self.last_started += 1;
        self.rounds.push_back(Round {
            number: self.last_started,
            contexts: vec![context],
            started_ns: now_ns,
            sent_ns: now_ns,
            reads: std::mem::take(&mut self.waiting),
        });
        Some(context)
    }

    /// Repeats the request of the newest round: because the answer is late, or (`at_once`) because the
    /// leader can answer only now.
    pub(crate) fn again(&mut self, now_ns: u64, at_once: bool, context: impl FnOnce() -> u64) -> Option<u64> {
        let round = self.rounds.back_mut()?;
        if !at_once && now_ns.saturating_sub(round.sent_ns) < READ_RETRY_NS {
            return None;
        }
        self.troubles.push(match round.contexts.last() {
            Some(last) if !at_once => ReadTrouble::Unanswered(*last),
            _ => ReadTrouble::TooEarly,
        });
        let context = context();
        if round.contexts.len() == ATTEMPTS_MAX {
            round.contexts.remove(0);
        }
        round.contexts.push(context);
        round.sent_ns = now_ns;
        Some(context)
    }

    /// Raft has confirmed a context. Ends the round that it belongs to, and the earlier ones.
    pub(crate) fn confirmed(&mut self, now_ns: u64, context: &[u8], index: u64) -> Option<Confirmed> {
        let context = u64::from_be_bytes(context.try_into().ok()?);
        let place = self.rounds.iter().position(|round| round.contexts.contains(&context))?;
        let place = if Fault::ConfirmsLaterRounds.is_on() { self.rounds.len() - 1 } else { place };
        let mut round = self.rounds.remove(place)?;
        round.reads.splice(..0, self.rounds.drain(..place).flat_map(|earlier| earlier.reads));
        self.last_confirmed = round.number;
        let took_ns = now_ns.saturating_sub(round.started_ns);
        if self.shortest.is_none_or(|it| took_ns <= it.took_ns || now_ns > it.ended_ns + ROUND_TRIP_VALID_NS)
        {
            self.shortest = Some(RoundTrip { took_ns, ended_ns: now_ns });
        }
        Some(Confirmed { reads: round.reads, index, started_ns: round.started_ns })
    }

    /// Raft has confirmed a context that belongs to no round in progress.
    pub(crate) fn is_outdated(&mut self, context: &[u8]) {
        if let Ok(context) = context.try_into() {
            self.troubles.push(ReadTrouble::Outdated(u64::from_be_bytes(context)));
        }
    }

    /// There is a new leader. Returns the context under which the newest round, if any, must be repeated.
    pub(crate) fn leader_changed(&mut self, now_ns: u64, context: impl FnOnce() -> u64) -> Option<u64> {
        self.rounds.iter_mut().for_each(|round| round.contexts.clear());
        let round = self.rounds.back_mut()?;
        self.troubles.push(ReadTrouble::LeaderChanged);
        let context = context();
        (round.contexts, round.sent_ns) = (vec![context], now_ns);
        Some(context)
    }

    /// Ends the rounds that have lasted too long, and returns their reads, which are to be answered with the error.
    pub(crate) fn take_late(&mut self, now_ns: u64, timeout_ns: u64) -> Vec<ReplyTo> {
        let late = self.rounds.partition_point(|round| now_ns.saturating_sub(round.started_ns) >= timeout_ns);
        if late > 0 {
            self.troubles.push(ReadTrouble::TimedOut);
        }
        self.rounds.drain(..late).flat_map(|round| round.reads).collect()
    }

    /// What went wrong since the last call.
    pub(crate) fn troubles(&mut self) -> impl Iterator<Item = ReadTrouble> {
        self.troubles.drain(..)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::effect::Asker;

    fn reads(streams: std::ops::Range<u32>) -> Vec<ReplyTo> {
        streams.map(|stream| ReplyTo { asker: Asker::Network(1), connection: 2, stream }).collect()
    }

    #[test]
    fn a_read_never_joins_a_round_that_began_before_it() {
        let mut r = Reads::default();
        assert_eq!(r.start(0, || 7), None, "nobody waits");
        assert!(r.add(reads(0..2)).is_empty());
        assert_eq!(r.start(10, || 7), Some(7));
        assert!(r.add(reads(2..3)).is_empty());
        assert_eq!(r.start(11, || 8), None, "one round at a time");
        let confirmed = r.confirmed(20, &7u64.to_be_bytes(), 40).unwrap();
        assert_eq!(confirmed, Confirmed { reads: reads(0..2), index: 40, started_ns: 10 });
        assert_eq!(r.start(12, || 8), Some(8));
        assert_eq!(r.confirmed(20, &8u64.to_be_bytes(), 41).unwrap().reads, reads(2..3));
    }

    /// etcd issue 20418 (3.4.20 to 3.6.8): after a pause of the process a read context was used again, and an
    /// answer meant for an earlier read let a later one read the past. Contexts here are used once.
    #[test]
    fn issue_20418_an_answer_to_an_earlier_context_means_nothing() {
        let mut r = Reads::default();
        r.add(reads(0..1));
        r.start(0, || 7);
        r.confirmed(20, &7u64.to_be_bytes(), 1).unwrap();
        r.add(reads(1..2));
        r.start(0, || 8);
        assert_eq!(r.confirmed(20, &7u64.to_be_bytes(), 1), None);
        assert_eq!(r.confirmed(20, b"short", 1), None);
        assert!(r.confirmed(20, &8u64.to_be_bytes(), 5).is_some());
    }

    /// etcd issues 21375 and 21378: an answer of the old leader's term reached a read after the leader had
    /// changed.
    #[test]
    fn issue_21375_a_round_does_not_outlive_its_leader() {
        let mut r = Reads::default();
        r.add(reads(0..2));
        r.start(0, || 7);
        r.add(reads(2..4));
        assert_eq!(r.leader_changed(1, || 6), Some(6));
        assert_eq!(r.confirmed(20, &7u64.to_be_bytes(), 9), None, "too late");
        assert_eq!(r.confirmed(20, &6u64.to_be_bytes(), 9).unwrap().reads, reads(0..2));
        assert_eq!(r.start(1, || 8), Some(8), "what queued behind it asks the new leader");
        assert_eq!(r.confirmed(20, &8u64.to_be_bytes(), 9).unwrap().reads, reads(2..4));
    }

    /// Has three rounds in progress, with the contexts and reads 1, 2 and 3, after one that took 6 ms.
    fn overlapping() -> Reads {
        let mut r = Reads::default();
        r.add(reads(0..1));
        r.start(0, || 0);
        r.confirmed(6 * MILLISECOND, &0u64.to_be_bytes(), 1).unwrap();
        for n in 1..4 {
            r.add(reads(n..n + 1));
            assert_eq!(r.start(u64::from(5 + n) * MILLISECOND, || n.into()), Some(n.into()));
        }
        r
    }

    #[test]
    fn an_answer_confirms_the_earlier_rounds_and_no_later_one() {
        let mut r = overlapping();
        let third = r.next_round() - 1;
        assert_eq!(r.confirmed(13 * MILLISECOND, &2u64.to_be_bytes(), 5).unwrap().reads, reads(1..3));
        assert!(r.require_round(third - 1) && !r.require_round(third));
        assert_eq!(r.confirmed(13 * MILLISECOND, &1u64.to_be_bytes(), 4), None);
        assert_eq!(r.confirmed(14 * MILLISECOND, &3u64.to_be_bytes(), 6).unwrap().reads, reads(3..4));
    }

    #[test]
    fn overlapping_rounds_are_spaced_and_few() {
        let mut r = overlapping();
        assert_eq!(r.deadline_ns(), None, "nobody waits");
        r.add(reads(4..5));
        assert_eq!((r.start(8 * MILLISECOND + 1, || 4), r.deadline_ns()), (None, Some(9 * MILLISECOND)));
        let started =
            (9..30).filter_map(|ms| r.start(ms * MILLISECOND, || ms).inspect(|_| _ = r.add(reads(5..6))));
        assert_eq!(started.count(), ROUNDS_MAX - 3);
        assert_eq!(r.deadline_ns(), None);
    }

    #[test]
    fn no_overlapping_round_outlives_its_leader_or_its_timeout() {
        let mut r = overlapping();
        assert_eq!(r.leader_changed(SECOND, || 9), Some(9));
        assert!((1..4u64).all(|context| r.confirmed(SECOND, &context.to_be_bytes(), 5).is_none()));
        assert_eq!(r.take_late(SECOND + 6 * MILLISECOND, SECOND), reads(1..2));
        assert_eq!(r.confirmed(2 * SECOND, &9u64.to_be_bytes(), 5).unwrap().reads, reads(2..4));
    }

    #[test]
    fn load_on_a_fast_network_makes_no_rounds_overlap() {
        let (mut r, mut now_ns) = (Reads::default(), 0);
        r.add(reads(0..1));
        for context in 0..3_000 {
            assert_eq!(r.start(now_ns, || context), Some(context));
            r.add(reads(0..1));
            assert!(r.deadline_ns().is_none(), "round {context}");
            now_ns += if context % 100 == 0 { MILLISECOND / 2 } else { 3 * MILLISECOND };
            r.confirmed(now_ns, &context.to_be_bytes(), 1).unwrap();
        }
    }

    #[test]
    fn a_lost_round_is_asked_again_and_any_attempt_counts() {
        let mut r = Reads::default();
        r.add(reads(0..1));
        r.start(0, || 1);
        assert_eq!(r.again(499 * MILLISECOND, false, || 2), None);
        assert_eq!(r.again(500 * MILLISECOND, false, || 2), Some(2));
        assert_eq!(r.again(501 * MILLISECOND, true, || 3), Some(3));
        assert!(r.take_late(6 * SECOND, 7 * SECOND).is_empty());
        assert!(r.confirmed(20, &1u64.to_be_bytes(), 4).is_some());
        r.add(reads(0..1));
        r.start(0, || 4);
        assert_eq!(r.take_late(7 * SECOND, 7 * SECOND), reads(0..1));
        assert_eq!(r.again(8 * SECOND, true, || 5), None);
    }

    #[test]
    fn whatever_goes_wrong_with_a_round_is_told_once() {
        let mut r = Reads::default();
        let mut troubles = |work: &dyn Fn(&mut Reads)| {
            work(&mut r);
            r.troubles().collect::<Vec<_>>()
        };
        let round = |r: &mut Reads, context: u64| {
            r.add(reads(0..1));
            r.start(0, || context);
        };
        assert_eq!(troubles(&|r| _ = r.leader_changed(0, || 9)), [], "no round was in progress");
        assert_eq!(troubles(&|r| round(r, 1)), []);
        assert_eq!(troubles(&|r| _ = r.again(SECOND, false, || 2)), [ReadTrouble::Unanswered(1)]);
        assert_eq!(troubles(&|r| _ = r.again(SECOND, true, || 3)), [ReadTrouble::TooEarly]);
        assert_eq!(troubles(&|r| _ = r.take_late(6 * SECOND, 7 * SECOND)), []);
        assert_eq!(troubles(&|r| _ = r.take_late(7 * SECOND, 7 * SECOND)), [ReadTrouble::TimedOut]);
        assert_eq!(troubles(&|r| r.is_outdated(&3u64.to_be_bytes())), [ReadTrouble::Outdated(3)]);
        assert_eq!(troubles(&|r| round(r, 4)), []);
        assert_eq!(troubles(&|r| _ = r.leader_changed(0, || 9)), [ReadTrouble::LeaderChanged]);
    }

    #[test]
    fn the_queue_is_bounded() {
        let mut r = Reads::default();
        assert!(r.add(reads(0..READS_MAX as u32)).is_empty());
        r.start(0, || 1);
        assert_eq!(r.add(reads(0..3)).len(), 3);
    }
}
