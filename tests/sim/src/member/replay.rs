//! The membership checker for rebuilds: a WAL gives the same members under another `--max-learners`, or is not used.

use api::raftpb::{self, ConfChange, ConfChangeType, EntryType};
use etcdserver::apply::{Applier, Settings};
use etcdserver::effect::{Committed, Outcome};
use etcdserver::{Config, Now, bootstrap};
use prost::Message;

use super::boot::check_members;
use super::{Died, Machine, shared};
use crate::model::Model;

fn adds_learner(entry: &raftpb::Entry) -> bool {
    entry.r#type() == EntryType::EntryConfChange
        && ConfChange::decode(entry.data())
            .is_ok_and(|it| it.r#type() == ConfChangeType::ConfChangeAddLearnerNode)
}

impl Machine {
    /// Rebuilds the database on a copy of the disk. The member itself keeps its flags, because members with different
    /// limits would rightly disagree about new entries.
    pub(super) fn check_rebuild(&self, model: &Model) -> Result<(), Died> {
        if !model.has_added_learner {
            return Ok(());
        }
        let image = self.disk.snapshot_after_kill();
        image.set_capacity(None);
        let disk = shared(&image);
        let history = wal::read(&*disk, &self.config.wal_path(), &api::walpb::Snapshot::default());
        if !history.is_ok_and(|history| history.entries.iter().any(adds_learner)) {
            return Ok(());
        }
        let max_learners = if self.config.max_learners == 1 { 9 } else { 1 };
        let config = Config { max_learners, checksums: false, ..self.config.clone() };
        disk.remove_file(&config.db_path())?;
        let rebuilt = match bootstrap::bootstrap(&disk, &config, &self.options) {
            Ok(rebuilt) if rebuilt.report.is_rebuilt => rebuilt,
            // A leader's database was installed, the history is unusable, or there are too many learners to start.
            Ok(_)
            | Err(
                bootstrap::Error::DatabaseMissing(_)
                | bootstrap::Error::SnapshotDatabase { .. }
                | bootstrap::Error::Founding(_),
            ) => return Ok(()),
            Err(error) => return Err(error.into()),
        };
        let mut applier =
            Applier::new(Settings::new(&config), rebuilt.store, rebuilt.attachments, rebuilt.cluster)?
                .replaying(rebuilt.learners);
        let mut entries = rebuilt.start.entries;
        entries.retain(|entry| entry.index() <= rebuilt.report.commit_index.min(model.last()));
        applier.apply(Now::default(), Committed { snapshot: None, entries }, &mut Outcome::default())?;
        check_members(&applier, model);
        Ok(())
    }
}
