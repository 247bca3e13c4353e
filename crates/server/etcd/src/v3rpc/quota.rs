//! Writes that are refused for want of space, and the NOSPACE alarm that goes with them.
//!
//! As in etcd, the refusal that raises the alarm leaves only after the alarm is applied here. Whoever gets the
//! error and then asks for `/health`, for the status or for the alarms, finds the alarm.

use api::Status;
use api::error::ErrorCode;
use api::etcdserverpb::AlarmRequest;
use etcdserver::apply::alarm::{self, CORRUPT, NOSPACE};
use etcdserver::apply::policy::field;
use etcdserver::effect::{Proposal, ReplyTo};
use prost::Message;

use super::client::Calls;
use super::{Handler, Services, Waiting};
use crate::member::handle::State;

/// Whether a request of this cost would take the database past its quota.
pub(super) fn is_exceeded(state: &State, cost: u64) -> bool {
    cost > 0 && !state.store.has_room(cost)
}

impl Handler<'_> {
    /// Refuses a request that exceeds the quota: at once if this member's alarm is raised, else after raising it.
    pub(super) fn refuse_for_quota(&mut self, call: u32) -> Result<(), Status> {
        let member = self.services.shared.member_id;
        if self.state().store.alarms.contains(NOSPACE, member) {
            return Err(ErrorCode::NoSpace.into());
        }
        self.services.turn.proposals.push(alarm::no_space_proposal(member));
        self.services.wait_for_alarm(self.reply_to(call), self.calls);
        Ok(())
    }

    /// As [`Handler::propose`], for a request that needs space. Under the NOSPACE alarm it would be refused
    /// when it is applied. It is refused here already, because the space that is left in the log is for
    /// requests that free some. For `kept_bytes`, see [`Handler::reserve_write`].
    pub(super) fn propose_at_cost(
        &mut self,
        state: &State,
        cost: u64,
        call: u32,
        proposal: Proposal,
        kept_bytes: usize,
    ) -> Result<(), Status> {
        let alarms = &state.store.alarms;
        if cost > 0 && alarms.any(NOSPACE) && !alarms.any(CORRUPT) {
            return Err(ErrorCode::NoSpace.into());
        }
        self.reserve_write(call, proposal.body.len(), kept_bytes)?;
        self.services.turn.proposals.push(proposal);
        Ok(())
    }
}

impl Services {
    /// Whether apply has refused a write for the quota, and the alarm that it has proposed is still on its way.
    pub(super) fn is_ahead_of_alarm(&self, status: &Status) -> bool {
        *status == ErrorCode::NoSpace.into() && !self.shared.published.load().store.alarms.any(NOSPACE)
    }

    /// Keeps a call until the alarm that was proposed last is applied. A question about alarms follows that one
    /// through the log, and its end, good or bad, is the time to refuse the call. To propose the alarm again
    /// instead could undo an `alarm disarm` that came in between.
    pub(super) fn wait_for_alarm(&mut self, to: ReplyTo, calls: &mut Calls) {
        let body = AlarmRequest { alarm: NOSPACE, ..AlarmRequest::default() }.encode_to_vec().into();
        self.turn.proposals.push(Proposal { reply_to: Some(to), identity: None, field: field::ALARM, body });
        calls.insert(to.stream, Waiting::Alarm);
    }
}
