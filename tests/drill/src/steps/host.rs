//! What a host does to a running member: it deletes its files, evicts its pages, or stops reading its log.

use super::age::empty_write;
use crate::machine::{Harm, Outage, Release, unless_missing};
use crate::plan::Action;
use crate::verdict::{Check, Checked};
use crate::volume::DiskFault;
use crate::world::{MUST_HAPPEN, World};

impl World<'_> {
    pub(super) fn drop_caches(&self, i: usize) -> Checked {
        Ok(unless_missing(self.machines[i].volume.make_cold(&self.machines[i].database()))?)
    }

    /// Other releases stop sooner or later, so only a comparison stalls their log.
    pub(super) fn stall_log(&self, i: usize) -> Checked {
        let machine = &self.machines[i];
        if machine.process.is_running() && (machine.release == Release::Current || self.job.clients.is_some())
        {
            machine.log_pipe.as_ref().expect("a sequence with this step has pipes").stall()?;
        }
        Ok(())
    }

    pub(super) fn delete_files(&mut self, action: Action, i: usize) -> Checked {
        self.finish_upgrade()?;
        // A deletion would wait for the hung sync.
        if self.machines[i].volume.fault() == Some(DiskFault::Hung) || !self.serves(i) {
            return Ok(());
        }
        self.record_deletion(action, i)?;
        let machine = &mut self.machines[i];
        machine.volume.delete(&match action {
            Action::DeleteDb => machine.database(),
            Action::DeleteWal => machine.wal(),
            _ => machine.file("data"),
        })?;
        if self.job.clients.is_some() {
            return Ok(());
        }
        machine.outages.insert(Outage::DeletedFiles);
        let has_noticed = |world: &mut Self| {
            Ok(!world.machines[i].outages.contains(&Outage::DeletedFiles)
                || world.call(i, empty_write()).is_err())
        };
        if machine.release == Release::Upstream {
            self.kill(i)?;
        } else if !self.wait(MUST_HAPPEN, has_noticed)? {
            return Check::Files
                .fail(format!("m{i} acknowledges writes {MUST_HAPPEN:?} after its files were deleted"));
        }
        // It has acknowledged entries until now.
        self.record_deletion(action, i)
    }

    fn record_deletion(&mut self, action: Action, i: usize) -> Checked {
        if action != Action::DeleteDb {
            return self.record_lost_log(i);
        }
        self.record_harm(i, Harm::Database, self.doubt_without_database());
        Ok(())
    }
}
