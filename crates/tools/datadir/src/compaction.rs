//! Compacts a saved database with the code of a member, so that the same records remain and `HashKV` is the same.

use bolt::Db;
use cli::Exit;
use mvcc::{CompactionProgress, Store};

use crate::history::compacted;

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
