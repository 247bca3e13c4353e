//! Detects a `--wal-dir` that holds the WAL of another member than the database does.
//!
//! That happens after a restore or repair that was not given the flag. Applying the old WAL to the new database
//! would mix two histories.

use std::path::Path;

use api::etcdserverpb::Metadata;
use disk::Disk;
use mvcc::schema::Bucket;
use prost::Message;

use super::Error;
use crate::config::Config;

/// Fails if the database knows the member of `member/wal`, but not that of the WAL in use.
pub(super) fn check(disk: &dyn Disk, config: &Config) -> Result<(), Error> {
    let default = config.member_dir().join("wal");
    if config.wal_path() == default || !wal::exists(disk, &default)? {
        return Ok(());
    }
    let is_known = |dir: &Path| -> Result<bool, Error> {
        let id = Metadata::decode(wal::verify(disk, dir)?.metadata).unwrap_or_default().node_id();
        let key = format!("{id:x}");
        // A database that cannot be read is reported when it is opened.
        let record = bolt::read_value(disk, &config.db_path(), Bucket::Members.name(), key.as_bytes());
        Ok(record.is_ok_and(|record| record.is_some()))
    };
    if !is_known(&default)? || is_known(&config.wal_path())? {
        return Ok(());
    }
    Err(Error::Directory(format!(
        "the database belongs to the WAL in {}, not to the one in {}: the data directory was restored or repaired \
         without --wal-dir. Either omit --wal-dir, or put the previous member directory back",
        default.display(),
        config.wal_path().display()
    )))
}
