//! Detects a `--wal-dir` that holds the WAL of another member than the database does.
//!
//! That happens after a restore or repair that was not given the flag. Applying the old WAL to the new database
//! would mix two histories.

use api::etcdserverpb::Metadata;
use disk::Disk;
use prost::Message;

use super::Error;
use crate::config::Config;
use crate::membership::Cluster;

/// Fails if the database does not know the member of the WAL in use, but knows that of `member/wal`.
pub(super) fn check(disk: &dyn Disk, config: &Config, cluster: &Cluster) -> Result<(), Error> {
    let default = config.member_dir().join("wal");
    if config.wal_dir.is_none() || cluster.local().is_some() || !wal::exists(disk, &default)? {
        return Ok(());
    }
    let owner = Metadata::decode(wal::verify(disk, &default)?.metadata).unwrap_or_default().node_id();
    if cluster.member(owner).is_none() {
        return Ok(());
    }
    Err(Error::Directory(format!(
        "the database belongs to the WAL in {}, not to the one in {}: the data directory was restored or repaired \
         without --wal-dir. Either omit --wal-dir, or put the previous member directory back",
        default.display(),
        config.wal_path().display()
    )))
}
