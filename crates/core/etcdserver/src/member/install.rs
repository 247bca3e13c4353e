//! Replaces all state by a snapshot that the leader sent.
//!
//! Its database lies beside the present one, and the log has a record of it. The writer of the database file
//! finishes the commit under way, exchanges the files and reads the new one into memory. Meanwhile raft goes
//! on, and the entries that it hands to apply wait. Readers keep their view, which is pinned, until the new
//! state is published.

use super::file::{Compaction, File, SnapshotStep};
use super::{Effect, Error, Member, Report};
use crate::effect::RaftInput;
use crate::install::Installed;
use crate::now::Now;

impl Member {
    /// Begins to install the snapshot at this index and term.
    pub(super) fn install(&mut self, (index, term): (u64, u64)) {
        let (applied, newest) = (self.applier.applied().0, self.file.snapshot_index);
        self.report(Report::Installing { index, term, applied, newest });
        self.is_installing = true;
        // The snapshot covers all changes that are not in the file yet.
        self.file.unflushed_since = None;
        self.effects.push(Effect::Install { index, before: self.applier.cluster().clone() });
    }

    /// Takes over the state that was read from the received database.
    pub(super) fn installed(&mut self, now: Now, installed: Installed) -> Result<(), Error> {
        let Installed { mut applier, leases, sizes } = installed;
        assert!(self.file.out.is_none(), "the batch before the exchange was answered first");
        applier.set_reads_are_local(self.node.reads_are_local());
        self.applier = applier;
        self.is_installing = false;
        let at = self.applier.applied();
        let File { building, wanted, snapshot, .. } =
            std::mem::replace(&mut self.file, File::new(at, sizes, at.0));
        // Snapshots for followers are made from the new state, and whoever waits for the file is answered
        // from it.
        self.file.building = building;
        self.file.wanted = wanted;
        if snapshot == SnapshotStep::Recording {
            self.file.snapshot = snapshot;
        }
        self.room.restart();
        self.forget_alarm_cause();
        self.compaction = Compaction::new(self.applier.store());
        // Watchers will read the events that were not sent yet from the history of the new store.
        self.outbox.events.clear();
        // This must come before `Applied`: otherwise the jump of the applied index would request another
        // snapshot.
        self.node.step(now, RaftInput::SnapshotSaved { index: at.0 })?;
        self.node.step(now, RaftInput::Applied { index: at.0, leases })?;
        self.tell_versions(now)?;
        self.tell_identity(now)?;
        self.is_dirty = true;
        self.effects.push(Effect::Replaced);
        self.effects.push(Effect::Members(self.applier.cluster().clone()));
        self.report(Report::Installed { index: at.0, term: at.1 });
        self.reads.reached(self.applier.applied().0, &mut self.outbox.read_ready);
        Ok(())
    }
}
