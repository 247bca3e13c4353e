//! Lease requests that other members have forwarded to this one as the leader, and that wait for the member
//! thread.

use etcdserver::effect::{LeaseQuestion, LeaseTimes, Renewal, ReplyTo};

use crate::member::waiting::Waiting;

/// Why there is no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NoAnswer {
    /// There is no such lease.
    Unknown,
    /// Another member leads.
    NotLeading,
}

/// Lease requests of peers that wait for the member thread.
pub(crate) type PeerCalls = Waiting<Result<LeaseTime, NoAnswer>>;

/// The times of a lease in seconds: its time to live as granted, and what is left of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LeaseTime {
    pub(crate) granted: i64,
    pub(crate) left: i64,
}

impl PeerCalls {
    /// Passes on the answer to a keepalive. `ttl` is 0 if there is no such lease.
    pub(crate) fn renewed(&self, renewal: Renewal, ttl: i64) {
        self.tell(
            renewal.reply_to,
            if ttl > 0 { Ok(LeaseTime { granted: ttl, left: ttl }) } else { Err(NoAnswer::Unknown) },
        );
    }

    /// Passes on the answer to a question about the times of a lease.
    pub(crate) fn times(&self, question: LeaseQuestion, times: &LeaseTimes) {
        let told = match times {
            LeaseTimes::One { granted, left } => Ok(LeaseTime { granted: *granted, left: *left }),
            LeaseTimes::None | LeaseTimes::All(_) => Err(NoAnswer::Unknown),
        };
        self.tell(question.reply_to, told);
    }

    /// Refuses a call because another member leads.
    pub(crate) fn refuse(&self, to: ReplyTo) {
        self.tell(to, Err(NoAnswer::NotLeading));
    }
}
