//! Delays the responses to alarm requests until this member's own disk has their entries.
//!
//! `etcdctl endpoint health` lists the alarms through the raft log, which times out on an upstream member with a hung
//! disk. Here the entry is applied as soon as a quorum has it, so the check would pass.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use api::error::ErrorCode;
use etcdserver::apply::reply::Reply;
use etcdserver::effect::ReplyTo;
use etcdserver::member::Member;

use crate::member::ask::Answer;
use crate::member::handle::Shared;

/// The most delayed responses. Beyond that, the oldest ones time out early.
const DELAYED_MAX: usize = 4096;
/// A response also waits for disk operations that were this old when its entry was applied. That covers a database
/// on another disk than the WAL.
const SLOW_OPERATION: Duration = Duration::from_secs(1);

struct Delayed {
    index: u64,
    since: Instant,
    /// As in the member's outbox.
    reply: (u64, ReplyTo, Answer),
}

/// The delayed responses, oldest first.
#[derive(Default)]
pub(super) struct AlarmReplies(VecDeque<Delayed>);

impl AlarmReplies {
    /// Takes the alarm responses out of the member's outbox, and puts back those that are due.
    pub(super) fn exchange(&mut self, member: &mut Member, shared: &Shared) {
        let (index, durable) = (member.applier().applied().0, member.node().durable());
        let replies = &mut member.outbox().replies;
        let alarms = replies.extract_if(.., |(_, _, result)| matches!(result, Ok(Reply::Alarm { .. })));
        self.0.extend(alarms.map(|reply| Delayed { index, since: Instant::now(), reply }));
        while let Some(first) = self.0.front() {
            let waited = first.since.elapsed();
            let is_durable =
                first.index <= durable && shared.disk_health.stalled_for() < waited + SLOW_OPERATION;
            if !is_durable && waited < shared.request_timeout() && self.0.len() <= DELAYED_MAX {
                return;
            }
            replies.extend(self.0.pop_front().map(|Delayed { reply: (id, to, result), .. }| {
                (id, to, if is_durable { result } else { Err(ErrorCode::Timeout.into()) })
            }));
        }
    }
}
