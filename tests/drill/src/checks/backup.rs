//! A backup job that names a member which has left service must not get outdated data unnoticed.

use serde::Deserialize;

use super::survey::{Survey, View};
use crate::machine::{Harm, Release};
use crate::verdict::{Check, Checked};
use crate::volume::DiskFault;
use crate::world::{SCRATCH, World};

#[derive(Deserialize)]
struct SnapshotStatus {
    revision: i64,
}

impl World<'_> {
    pub(super) fn check_backup(&self, survey: &Survey, view: &View) -> Checked {
        let (i, machine) = (view.member, &self.machines[view.member]);
        // A member that is cut off or hangs cannot know that it is behind, and a damaged one may hold the only copy.
        let can_know = machine.outages.is_empty()
            && machine.volume.fault() != Some(DiskFault::Hung)
            && machine.harm == Harm::Intact;
        if view.data.is_ok() || !can_know || !self.has_sound_quorum() || !survey.accepts_writes() {
            return Ok(());
        }
        let (url, file) = (machine.client_url(), format!("{SCRATCH}/checked.db"));
        let line = format!("etcdctl --endpoints={url} --command-timeout=3s snapshot save {file}");
        let saved = self.shell(Release::Current, &line)?;
        if saved.code != 0 || saved.stderr.to_lowercase().contains("warn") {
            return Ok(());
        }
        let status = self.shell(Release::Current, &format!("etcdutl snapshot status -w json {file}"))?;
        let SnapshotStatus { revision } = serde_json::from_str(&status.stdout)
            .or_else(|_| Check::Backup.fail(format!("the snapshot of m{i} is invalid: {}", status.stderr)))?;
        let correct = survey.views.iter().filter(|view| view.is_correct).flat_map(|view| &view.data);
        match correct.flat_map(|data| &data.kvs).map(|kv| kv.mod_revision).max() {
            Some(newest) if newest > revision => Check::Backup.fail(format!(
                "m{i} serves a snapshot of revision {revision} without a warning, and the cluster is at {newest}"
            )),
            _ => Ok(()),
        }
    }
}
