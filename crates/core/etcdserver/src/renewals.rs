//! The keepalives of one stream.
//!
//! etcd handles them one after the other. Here some of them are under way at a time, which nobody notices:
//! - Answers are given in the order of the requests.
//! - What ends the stream, an error or the client, does so after the answers to all that came before.
//!
//! Further ones wait in the client, because its window is not replenished while any wait here.

use std::collections::VecDeque;

use api::Status;
use api::error::ErrorCode;

use crate::apply::reply::HeaderIds;

/// Keepalives of one stream that are under way. A client with thousands of leases sends all its keepalives at
/// once, and must not take up all the places that a member has for those of all clients.
const UNDER_WAY_MAX: usize = 16;
/// How many more may be under way after responses about missing leases. Each of those takes a round trip to a quorum, so
/// a backlog of them would otherwise let the live leases behind it expire.
const EXTRA_MAX: usize = 240;
/// Keepalives that may wait here. A client's window is smaller. Only calls of the JSON gateway have none.
const WAITING_MAX: usize = 1 << 18;

/// The header of an answer. As in etcd, it is made before the lease is renewed: otherwise a client could see
/// a lease as alive at a revision at which it had already been revoked.
pub type Header = (HeaderIds, i64);

/// The keepalives of one stream that are not answered yet.
#[derive(Default)]
pub struct Renewals {
    /// In the order of arrival, each with its answer once that is known.
    under_way: VecDeque<(i64, Header, Option<i64>)>,
    waiting: VecDeque<i64>,
    /// Missing leases since the stream was last idle, up to [`EXTRA_MAX`].
    extra: usize,
    /// How the stream ends after the last answer.
    end: Option<Result<(), Status>>,
}

impl Renewals {
    /// Another keepalive has arrived.
    pub fn push(&mut self, lease: i64) {
        if self.end.is_none() && self.waiting.len() < WAITING_MAX {
            self.waiting.push_back(lease);
        } else {
            self.end_with(Err(ErrorCode::TooManyRequests.into()));
        }
    }

    /// Nothing more is accepted: the client has closed its side, or there was an error.
    pub fn end_with(&mut self, end: Result<(), Status>) {
        self.end.get_or_insert(end);
    }

    /// The next one to begin, if there is room for it.
    pub fn next(&self) -> Option<i64> {
        self.waiting.front().copied().filter(|_| self.under_way.len() < UNDER_WAY_MAX + self.extra)
    }

    /// Begins the next one, or ends the stream because of it.
    pub fn begin(&mut self, header: Result<Header, Status>) {
        match (self.waiting.pop_front(), header) {
            (Some(lease), Ok(header)) => {
                self.under_way.push_back((lease, header, None));
                if self.waiting.is_empty() {
                    // Gives back the memory of a burst.
                    self.waiting.shrink_to(UNDER_WAY_MAX);
                }
            }
            (_, Err(status)) => {
                self.waiting.clear();
                self.end = Some(Err(status));
            }
            (None, Ok(_)) => {}
        }
    }

    /// Notes the answer to the oldest unanswered keepalive of this lease.
    pub fn answered(&mut self, lease: i64, ttl: i64) {
        let mut unanswered = self.under_way.iter_mut().filter(|(_, _, answer)| answer.is_none());
        if let Some((_, _, answer)) = unanswered.find(|(id, _, _)| *id == lease) {
            *answer = Some(ttl);
        }
    }

    /// Takes the next answer to send: lease, header and time to live.
    pub fn take_answer(&mut self) -> Option<(i64, Header, i64)> {
        let (lease, header, answer) = *self.under_way.front()?;
        let ttl = answer?;
        self.under_way.pop_front();
        let is_idle = self.under_way.is_empty() && self.waiting.is_empty();
        self.extra = if is_idle { 0 } else { (self.extra + usize::from(ttl == 0)).min(EXTRA_MAX) };
        Some((lease, header, ttl))
    }

    /// Whether any wait for their turn.
    pub fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// How the stream ends, once everything is answered.
    pub fn take_end(&mut self) -> Option<Result<(), Status>> {
        if self.under_way.is_empty() && self.waiting.is_empty() { self.end.take() } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header(revision: i64) -> Result<Header, Status> {
        Ok((HeaderIds::default(), revision))
    }

    fn begin_all(renewals: &mut Renewals, revision: i64) -> usize {
        std::iter::from_fn(|| renewals.next().map(|_| renewals.begin(header(revision)))).count()
    }

    #[test]
    fn a_client_with_many_leases_gets_every_answer_in_order() {
        let mut renewals = Renewals::default();
        (0..100_000).for_each(|lease| renewals.push(lease));
        renewals.end_with(Ok(()));
        let mut next = 0;
        while renewals.has_waiting() {
            let begun = begin_all(&mut renewals, next) as i64;
            assert!((1..=UNDER_WAY_MAX as i64).contains(&begun));
            assert_eq!(renewals.take_answer(), None);
            // A follower can get its leader's answers in any order.
            (next..next + begun).rev().for_each(|lease| renewals.answered(lease, lease + 1));
            for lease in next..next + begun {
                assert_eq!(renewals.take_answer(), Some((lease, header(next).unwrap(), lease + 1)));
            }
            next += begun;
        }
        assert_eq!((next, renewals.take_end()), (100_000, Some(Ok(()))));
    }

    #[test]
    fn a_backlog_of_missing_leases_takes_few_round_trips() {
        let mut renewals = Renewals::default();
        for _ in 0..2 {
            (0..1_000).for_each(|_| renewals.push(7));
            let mut rounds = Vec::new();
            while let begun @ 1.. = begin_all(&mut renewals, 1) {
                (0..begun).for_each(|_| renewals.answered(7, 0));
                rounds.push(std::iter::from_fn(|| renewals.take_answer()).count());
            }
            assert_eq!(rounds, [16, 32, 64, 128, 256, 256, 248]);
        }
    }

    #[test]
    fn an_error_comes_after_the_answers_before_it() {
        let mut renewals = Renewals::default();
        [1, 2, 2, 3, 4].into_iter().for_each(|lease| renewals.push(lease));
        (0..3).for_each(|_| renewals.begin(header(9)));
        renewals.begin(Err(ErrorCode::PermissionDenied.into()));
        assert_eq!((renewals.next(), renewals.take_end()), (None, None));
        renewals.answered(2, 20);
        renewals.answered(2, 20);
        assert_eq!(renewals.take_answer(), None);
        renewals.answered(1, 10);
        let answers: Vec<i64> = std::iter::from_fn(|| renewals.take_answer()).map(|(id, ..)| id).collect();
        assert_eq!(answers, [1, 2, 2]);
        assert_eq!(renewals.take_end(), Some(Err(ErrorCode::PermissionDenied.into())));
    }
}
