//! Makes the current faults last: full disks take effect, and members that are away need a snapshot.

use api::etcdserverpb as pb;
use futures_util::future::try_join_all;

use crate::load::BALLAST;
use crate::plan::{Setting, Step};
use crate::verdict::Checked;
use crate::volume::DiskFault;
use crate::world::{MAY_HAPPEN, World};

/// More entries than a leader keeps by default, with [`Setting::Stress`], and with [`Setting::SnapshotCount`].
const DEFAULT_LOG_ENTRIES: usize = 5200;
const STRESS_LOG_ENTRIES: usize = 300;
const SHORT_LOG_ENTRIES: usize = 150;
const CONCURRENT_ENTRIES: usize = 50;
const BALLAST_BYTES: usize = 512 << 10;

/// A write that goes through the raft log, but creates no revision.
pub(super) fn empty_write() -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest { key: "missing".into(), ..Default::default() }
}

impl World<'_> {
    pub(super) fn age(&mut self, step: &Step) -> Checked {
        // Both sides of a comparison must get the same writes, so there a workload makes the files grow.
        if self.job.clients.is_none() {
            self.exhaust_full_disks()?;
        }
        let is_short = self.voters().into_iter().all(|i| self.machines[i].has(Setting::SnapshotCount));
        let mut left = match step.seed {
            0 if is_short => SHORT_LOG_ENTRIES,
            0 if self.plan.has(Setting::Stress) => STRESS_LOG_ENTRIES,
            0 => DEFAULT_LOG_ENTRIES,
            entries => entries as usize,
        };
        self.wait(MAY_HAPPEN, |world| {
            let Some(i) = world.contact(None) else { return Ok(false) };
            let batch = || (0..CONCURRENT_ENTRIES).map(|_| world.machines[i].client.call(empty_write()));
            while left > 0 && world.runtime.block_on(try_join_all(batch())).is_ok() {
                left = left.saturating_sub(CONCURRENT_ENTRIES);
            }
            Ok(left == 0)
        })?;
        if left > 0 {
            self.trace(&format!("{left} entries could not be committed"));
        }
        Ok(())
    }

    /// A full disk matters only once files have to grow.
    fn exhaust_full_disks(&mut self) -> Checked {
        let mut full = self.select(|machine| machine.volume.fault() == Some(DiskFault::Full));
        let put =
            pb::PutRequest { key: BALLAST.into(), value: vec![b'.'; BALLAST_BYTES].into(), ..<_>::default() };
        let is_exhausted = |world: &mut Self| {
            full.retain(|i| world.call(*i, put.clone()).is_ok());
            Ok(full.is_empty())
        };
        self.wait(2 * MAY_HAPPEN, is_exhausted).map(drop)
    }
}
