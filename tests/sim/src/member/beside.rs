//! What happens while entries are applied: the model sees the entries, results are compared, and inputs that
//! cannot wait are taken.

use std::collections::VecDeque;

use api::error::ErrorCode;
use api::raftpb;
use etcdserver::Now;
use etcdserver::apply::policy::field;
use etcdserver::apply::{Applied, Applier};
use etcdserver::effect::RaftInput;
use etcdserver::member::{Effect, Error, Pulse, Watch};
use etcdserver::now::MILLISECOND;

use super::{Died, Input, Out, Turn, boot};
use crate::failure::{Checker, fail};
use crate::model::Model;

/// How long an entry takes if an input arrives meanwhile.
const ENTRY_NS: u64 = 3 * MILLISECOND;

/// Observes how entries are applied.
pub(super) struct Beside<'a, 'b> {
    turn: &'a mut Turn<'b>,
    /// When the turn began.
    began_ns: u64,
    arriving: &'a mut VecDeque<Input>,
    /// Inputs that arrived and can wait.
    later: VecDeque<Input>,
    may_be_full: bool,
    revision: i64,
    has_applied: bool,
    urgent: Vec<Effect>,
    error: Option<Error>,
}

impl<'a, 'b> Beside<'a, 'b> {
    pub(super) fn new(
        turn: &'a mut Turn<'b>,
        began_ns: u64,
        arriving: &'a mut VecDeque<Input>,
        may_be_full: bool,
    ) -> Beside<'a, 'b> {
        Beside {
            turn,
            began_ns,
            arriving,
            later: VecDeque::new(),
            may_be_full,
            revision: 0,
            has_applied: false,
            urgent: Vec::new(),
            error: None,
        }
    }

    pub(super) fn now(&self) -> Now {
        self.turn.now
    }

    /// Returns what raft asked for meanwhile, and whether anything was applied.
    pub(super) fn end(mut self) -> Result<(Vec<Effect>, bool), Died> {
        self.later.append(self.arriving);
        *self.arriving = self.later;
        self.error.map_or(Ok((self.urgent, self.has_applied)), |error| Err(error.into()))
    }

    /// Takes the next input that arrives.
    fn hear(&mut self, pulse: &mut Pulse<'_>) -> Result<(), Error> {
        let Some(input) = self.arriving.pop_front() else { return Ok(()) };
        self.turn.now = self.turn.now.plus(ENTRY_NS);
        match input {
            Input::Raft(
                input @ (RaftInput::Message(_)
                | RaftInput::Persisted { .. }
                | RaftInput::SnapshotDone { .. }
                | RaftInput::Unreachable(_)
                | RaftInput::Gone(_)
                | RaftInput::Renew(_)),
            ) => pulse.input(self.turn.now, input)?,
            other => self.later.push_back(other),
        }
        pulse.turn(self.turn.now, &mut self.urgent)
    }
}

impl Watch for Beside<'_, '_> {
    fn begin(&mut self, applier: &Applier, entries: &[raftpb::Entry]) {
        self.has_applied = true;
        self.revision = applier.store().revision();
        for entry in entries {
            (self.turn.seen)(self.turn.model, entry);
        }
    }

    fn applied(&mut self, applied: &Applied<'_>) {
        check_verdict(self.turn.model, applied, self.may_be_full);
    }

    fn pulse(&mut self, pulse: &mut Pulse<'_>) {
        if self.error.is_none()
            && let Err(error) = self.hear(pulse)
        {
            self.error = Some(error);
        }
    }

    /// A turn ends once time has passed in it.
    fn may_go_on(&self) -> bool {
        self.turn.now.mono_ns == self.began_ns
    }

    fn end(&mut self, applier: &Applier, _: Now) -> Now {
        let revision = applier.store().revision().cast_unsigned();
        self.turn.out.push(Out::Note("applied", applier.applied().0, revision));
        boot::check_point(applier, self.turn.model);
        boot::check_hashes(applier, self.turn.model, self.revision);
        self.turn.now
    }
}

/// The checkers for linearizability and auth: every member, and not only the one that was asked, must treat a
/// request as the model does. Only a member whose disk is full may report an error for a request that it
/// carries out all the same.
fn check_verdict(model: &Model, applied: &Applied<'_>, may_be_full: bool) {
    let expected = &model.entry(applied.index).expect("it was seen before").answer;
    let same = match (&applied.result, expected) {
        (Ok(_), Ok(_)) => true,
        (Err(ErrorCode::NoSpace), Ok(_)) => may_be_full,
        (Err(found), Err(expected)) => found == expected,
        _ => false,
    };
    if same {
        return;
    }
    let is_auth = |error: Option<&ErrorCode>| {
        use ErrorCode::{AuthOldRevision, PermissionDenied, UserEmpty, UserNotFound};
        error.is_some_and(|e| matches!(e, UserEmpty | UserNotFound | PermissionDenied | AuthOldRevision))
    };
    let found = applied.result.as_ref().map(|_| ()).map_err(|error| *error);
    let is_auth = is_auth(found.as_ref().err()) || is_auth(expected.as_ref().err());
    let checker = if is_auth || applied.envelope.field >= field::AUTH_ENABLE {
        Checker::Auth
    } else {
        Checker::Linearizability
    };
    let expected = expected.as_ref().map(|_| ());
    let (index, caller) = (applied.index, applied.envelope.caller);
    let (kind, body) = (applied.envelope.field, applied.envelope.body);
    fail(
        checker,
        format!(
            "entry {index} of {caller:?}, {kind} {body:x?}: a member says {found:?}, the model {expected:?}"
        ),
    );
}
