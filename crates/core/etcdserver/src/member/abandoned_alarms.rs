//! Clears the NOSPACE alarm for the disk of a member that has since stopped, left raft or been removed.
//!
//! That member cannot clear it, and it would stop the writes of a quorum that has space. Every member does this, because
//! the leader may run upstream etcd. Another member whose disk is full has an alarm of its own.
//!
//! A member that runs can have forgotten why its alarm was raised, after a restart or a snapshot from the leader. The others
//! then clear it once that member has reported free space for a while.

use std::collections::BTreeMap;

use super::{Error, Member, Report, Standing};
use crate::apply::alarm::AlarmAction;
use crate::now::{Now, SECOND};

/// How long an alarm must look abandoned before each attempt to clear it. A stream reconnects much sooner.
const GRACE_NS: u64 = SECOND;

/// The same for a member that is present. It clears an alarm that it knows much sooner.
const FORGOTTEN_NS: u64 = 30 * SECOND;

/// Since when the alarm of each such member has looked abandoned, or was last proposed to be cleared.
#[derive(Debug, Default)]
pub(super) struct AbandonedAlarms {
    since_ns: BTreeMap<u64, u64>,
}

impl Member {
    /// Called at every tick.
    pub(super) fn clear_abandoned_alarms(&mut self, now: Now) -> Result<(), Error> {
        let abandoned: Vec<u64> =
            self.applier.disk_alarms().filter(|id| self.has_abandoned_alarm(*id)).collect();
        self.abandoned_alarms.since_ns.retain(|id, _| abandoned.contains(id));
        for id in abandoned {
            let grace_ns = if self.node.reaches_quorum_but_not(id) { GRACE_NS } else { FORGOTTEN_NS };
            let since_ns = self.abandoned_alarms.since_ns.entry(id).or_insert(now.mono_ns);
            if now.mono_ns >= *since_ns + grace_ns {
                *since_ns = now.mono_ns;
                self.report(Report::AlarmAbandoned(id));
                self.propose_disk_alarm(now, AlarmAction::Deactivate, id)?;
            }
        }
        Ok(())
    }

    fn has_abandoned_alarm(&self, id: u64) -> bool {
        (self.node.reaches_quorum_but_not(id) || self.node.reports_space(id))
            && self.standing() == Standing::Room
            && self.has_caught_up()
            && self.applier.has_room(1)
    }
}
