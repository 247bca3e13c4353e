//! Compacts a saved database with the code of a member, so that the same records remain and `HashKV` is the same.

use bolt::Db;
use cli::Exit;
use mvcc::schema::FINISHED_COMPACT_REV;
use mvcc::{CompactionProgress, Store};

use crate::history::{compacted, compaction_mark};

/// Records that one step looks at, and that one commit removes. Until it ends, a commit needs space for a copy of
/// every page that it changes.
const STEP_RECORDS: usize = 8192;

/// Compacts to `revision`, unless the database is compacted that far. It reads the entire key bucket. If it is
/// interrupted, the next compaction or the member finishes it.
pub(crate) fn compact(db: &mut Db, revision: i64) -> Result<(), Exit> {
    if revision <= compacted(&db.reader().view())? {
        return Ok(());
    }
    let (mut store, _) = Store::restore(db.reader().view()).map_err(Exit::error)?;
    store.schedule_compaction(revision).map_err(Exit::error)?;
    run(db, store)
}

/// Finishes the compaction that was under way when a member stopped, if there is one.
pub fn finish_compaction(db: &mut Db) -> Result<(), Exit> {
    let view = db.reader().view();
    if compaction_mark(&view, FINISHED_COMPACT_REV)? >= compacted(&view)? {
        return Ok(());
    }
    run(db, Store::restore(view).map_err(Exit::error)?.0)
}

fn run(db: &mut Db, mut store: Store) -> Result<(), Exit> {
    loop {
        let is_done = store.compaction_step(STEP_RECORDS).map_err(Exit::error)? == CompactionProgress::Idle;
        if (is_done || store.unflushed_ops() >= STEP_RECORDS)
            && let Some(mut batch) = store.freeze_all()
        {
            batch.reserve = bolt::Reserve::All;
            db.commit(&batch).map_err(Exit::error)?;
            store.committed(db.reader().view());
        }
        if is_done {
            return Ok(());
        }
    }
}
