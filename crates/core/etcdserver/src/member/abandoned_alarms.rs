//! Clears the NOSPACE alarm for the disk of a member that has since stopped, left raft or been removed.
//!
//! That member cannot clear it, and it would stop the writes of a quorum that has space. Every member does this, because
//! the leader may run upstream etcd. Another member whose disk is full has an alarm of its own.

use std::collections::BTreeMap;

use super::{Error, Member, Report, Standing};
use crate::apply::alarm::AlarmAction;
use crate::now::{Now, SECOND};

/// How long an alarm must look abandoned before each attempt to clear it. A stream reconnects much sooner.
const GRACE_NS: u64 = SECOND;

/// When to clear the alarm of each such member.
#[derive(Debug, Default)]
pub(super) struct AbandonedAlarms {
    due_ns: BTreeMap<u64, u64>,
}

impl Member {
    /// Called at every tick.
    pub(super) fn clear_abandoned_alarms(&mut self, now: Now) -> Result<(), Error> {
        let abandoned: Vec<u64> =
            self.applier.disk_alarms().filter(|id| self.has_abandoned_alarm(*id)).collect();
        self.abandoned_alarms.due_ns.retain(|id, _| abandoned.contains(id));
        for id in abandoned {
            let due_ns = self.abandoned_alarms.due_ns.entry(id).or_insert(now.mono_ns + GRACE_NS);
            if now.mono_ns >= *due_ns {
                *due_ns = now.mono_ns + GRACE_NS;
                self.report(Report::AlarmAbandoned(id));
                self.propose_disk_alarm(now, AlarmAction::Deactivate, id)?;
            }
        }
        Ok(())
    }

    fn has_abandoned_alarm(&self, id: u64) -> bool {
        self.node.reaches_quorum_but_not(id)
            && self.standing() == Standing::Room
            && self.has_caught_up()
            && self.applier.has_room(1)
    }
}
