//! The states onto which the WAL can be replayed.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bolt::{Db, View};
use cli::Exit;
use disk::Disk;
use disk::mem::MemDisk;
use etcdserver::bootstrap::baseline::{self, Mismatch};

use super::database::{self, Condition, Database};
use super::{Diagnosis, Directory, Loss, align, salvage};
use datadir::database::disk;

/// A scratch database that may grow beyond this size is a temporary file instead of memory.
const IN_MEMORY_MAX: u64 = 1 << 30;

/// Where a base comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    Database,
    /// A snapshot that the user gave, or a database that a leader had sent.
    File(PathBuf),
    ReadablePages,
    Empty,
}

pub(super) struct Base {
    pub(super) origin: Origin,
    pub(super) view: View,
    /// The last entry that is applied to it.
    pub(super) applied: u64,
    /// The last entry whose changes of keys it holds. Salvaged pages can be newer than their root.
    pub(super) keys_applied: u64,
    /// What it lacks of the entries up to `applied`.
    pub(super) losses: Vec<Loss>,
    /// An estimate of the number of changes in those losses.
    pub(super) lost_changes: u64,
    /// Entries up to `keys_applied` whose effect was in unreadable pages, and can be restored by applying them again.
    pub(super) refill: BTreeSet<u64>,
}

impl Base {
    pub(super) fn empty() -> Result<Base, Exit> {
        let db = scratch(0, |_, _| Ok(()))?;
        Ok(Base::new(Origin::Empty, db.reader().view(), 0))
    }

    pub(super) fn new(origin: Origin, view: View, applied: u64) -> Base {
        Base {
            origin,
            view,
            applied,
            keys_applied: applied,
            losses: Vec::new(),
            lost_changes: 0,
            refill: BTreeSet::new(),
        }
    }

    fn of(origin: Origin, database: &Database) -> Base {
        Base::new(origin, database.view.clone(), database.applied.index)
    }
}

/// All bases that the directory and the user's snapshot offer. Of equally good ones, the first is preferred.
pub(super) fn candidates(
    directory: &Directory,
    diagnosis: &Diagnosis,
    snapshot: Option<&Path>,
) -> Result<Vec<Base>, Exit> {
    let mut bases = Vec::new();
    let own = directory.database.intact().filter(|_| !diagnosis.distrusts_database());
    bases.extend(own.map(|database| Base::of(Origin::Database, database)));
    let mut empty = Base::empty()?;
    let mismatch = match own {
        None if !directory.log.segments.is_empty() => baseline::check(&*disk(), &directory.config),
        _ => Ok(None),
    };
    let mismatch = mismatch.map_err(Exit::error)?.filter(|_| !directory.log.is_restored);
    // The member has served that data, even if it came from corruption.
    let unlogged = mismatch.map(|mismatch| match mismatch {
        Mismatch::History { applied } => (Loss::CopiedKeys, applied),
        Mismatch::Values { applied } => (Loss::OtherValues, applied),
    });
    let foreign_until = if let Some(Mismatch::History { applied }) = mismatch { applied } else { 0 };
    empty.losses.extend(directory.log.is_restored.then_some(Loss::RestoredKeys));
    if directory.log.is_restored || matches!(mismatch, Some(Mismatch::History { .. })) {
        empty.lost_changes = u64::from(u32::MAX);
    }
    bases.push(empty);
    for name in directory.snap_names.iter().filter(|name| wal::snap::parse_db_file_name(name).is_some()) {
        let path = directory.config.snap_dir().join(name);
        if let Condition::Intact(database) = database::examine(&path, None)? {
            bases.push(Base::of(Origin::File(path), &database));
        }
    }
    if let Some(path) = snapshot {
        bases.push(given(directory, path)?);
    }
    if let Some((loss, applied)) = unlogged {
        let may_predate = |base: &&mut Base| base.origin == Origin::Empty || base.applied < applied;
        bases.iter_mut().filter(may_predate).for_each(|base| base.losses.push(loss.clone()));
    }
    if diagnosis.distrusts_database() && directory.config.db_path().exists() {
        bases.extend(salvage::readable_pages(directory, foreign_until)?);
    }
    Ok(bases)
}

fn given(directory: &Directory, path: &Path) -> Result<Base, Exit> {
    datadir::database::exists(path)?;
    let shown = path.display();
    if !path.is_file() {
        return Err(Exit::arguments(format!(
            "{shown} is not a file; --snapshot takes a saved snapshot, a copy of member/snap/db, or a full-*.db \
             file of a backup"
        )));
    }
    datadir::locate::reject_encrypted(path)?;
    let database = match database::examine_snapshot(path)? {
        Condition::Intact(database) => database,
        Condition::Missing => return Err(Exit::error(format!("{shown} is empty; use another snapshot"))),
        Condition::Corrupt(what) => {
            return Err(Exit::error(format!("{what}. Use another snapshot")));
        }
    };
    let (log, applied) = (&directory.log, database.applied);
    let local = directory.ids().map(|ids| ids.node_id());
    let knows_local = local.is_none_or(|id| database.cluster.member(id).is_some());
    let is_related = match log.term(applied.index) {
        // Terms and indexes of two clusters often coincide, but their members do not.
        Some(term) => {
            let may_join_later = log.entries(applied.index..).any(|entry| entry.is_conf_change);
            (term == applied.term || database.is_before_3_6) && (knows_local || may_join_later)
        }
        None => knows_local,
    };
    if !is_related || align::align(log, &database).map_err(Exit::error)?.is_foreign {
        return Err(Exit::error(format!(
            "{shown} does not belong to the WAL in {}: it was taken from another cluster, or before this cluster was \
             restored or repaired. Use a later snapshot, or restore this one by itself with `etcdutl snapshot restore`",
            directory.config.wal_path().display()
        )));
    }
    Ok(Base::of(Origin::File(path.to_owned()), &database))
}

/// Makes a database that disappears when it is dropped. `fill` may create its file; else it is empty.
pub(super) fn scratch(
    expected_bytes: u64,
    fill: impl FnOnce(&Arc<dyn Disk>, &Path) -> bolt::Result<()>,
) -> Result<Db, Exit> {
    let is_in_memory = expected_bytes <= IN_MEMORY_MAX;
    let (disk, path): (Arc<dyn Disk>, PathBuf) = if is_in_memory {
        (Arc::new(MemDisk::new()), PathBuf::from("/scratch"))
    } else {
        (disk(), std::env::temp_dir().join(format!("etcdutl-{}.db", std::process::id())))
    };
    let options = bolt::Options { reserve_bytes: 0, ..super::database::store_options() };
    let db = fill(&disk, &path).and_then(|()| Db::open(&disk, &path, options));
    let removed = if is_in_memory { Ok(()) } else { disk.remove_file(&path) };
    let db =
        db.map_err(|error| Exit::error(format!("cannot write a temporary database (see TMPDIR): {error}")))?;
    removed.map_err(Exit::error)?;
    Ok(db)
}
