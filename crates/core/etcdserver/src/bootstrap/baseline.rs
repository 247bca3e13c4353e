//! `member/mainstay/baseline`: a digest of the database as it was when another program last wrote it.
//!
//! What a member applies itself is in its WAL. What it finds in the database may not be, because the file can be a copy
//! from another cluster with the same member ids. Once that file is corrupt or deleted, only this digest can show that a
//! rebuild from the WAL would lack its data.

use std::path::PathBuf;

use bolt::Db;
use bytes::Bytes;
use disk::Disk;
use mvcc::schema::{self, Bucket};
use mvcc::{RangeEnd, RangeQuery, Store};
use serde::{Deserialize, Serialize};

use super::Error;
use super::rebuild::{self, History};
use crate::config::Config;
use crate::derived;

/// The checksums cover only the first keys and values, so that a large database starts no slower.
const KEYS_MAX: i64 = 100_000;
const VALUES_MAX: i64 = 1_000;

/// How a replay of the WAL compares with the baseline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Match {
    /// They are the same, or there is no baseline.
    Same,
    /// Only values differ. That can also be corruption from the time before the database had checksums.
    OtherValues,
    /// The database had another history.
    OtherHistory,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Digest {
    revision: i64,
    keys: i64,
    keys_crc: u32,
    leases: usize,
    users: usize,
    roles: usize,
    is_auth_enabled: bool,
}

#[derive(Debug, Serialize, Deserialize)]
struct Baseline {
    applied: u64,
    digest: Digest,
    values_crc: u32,
}

impl Baseline {
    fn of(store: &Store) -> Result<Baseline, Error> {
        let view = store.view();
        let checksum = |keys_only, limit| -> Result<(u32, i64), Error> {
            let (all, mut crc) = (RangeQuery::new(Bytes::new(), RangeEnd::Unbounded), 0);
            let query = RangeQuery { keys_only, limit, uncounted: !keys_only, ..all };
            let found = view.range(&query, &mut |record| crc = crc32c::crc32c_append(crc, record))?;
            Ok((crc, found.count))
        };
        let (keys_crc, keys) = checksum(true, KEYS_MAX)?;
        let digest = Digest {
            revision: store.revision(),
            keys,
            keys_crc,
            leases: store.side_len(Bucket::Lease),
            users: store.side_len(Bucket::AuthUsers),
            roles: store.side_len(Bucket::AuthRoles),
            is_auth_enabled: store.side(Bucket::Auth, schema::AUTH_ENABLED).is_some_and(|it| it[..] == [1]),
        };
        Ok(Baseline {
            applied: store.consistent_index().0,
            digest,
            values_crc: checksum(false, VALUES_MAX)?.0,
        })
    }

    /// A file that is corrupt is treated as missing.
    fn load(disk: &dyn Disk, config: &Config) -> disk::Result<Option<Baseline>> {
        Ok(derived::load::<Option<Baseline>>(disk, &path(config))?.flatten())
    }
}

/// Records the baseline of a database that has just been opened, unless this member wrote it last and has one. Returns
/// a warning if the file cannot be written, because a member must start on a full disk.
pub(super) fn update(
    disk: &dyn Disk,
    config: &Config,
    db: &Db,
    store: &Store,
) -> Result<Option<String>, Error> {
    let is_empty = store.consistent_index().0 == 0 && store.revision() == 1;
    let is_own = config.checksums && db.rescan().is_none();
    if is_empty || (is_own && Baseline::load(disk, config).is_ok_and(|found| found.is_some())) {
        return Ok(None);
    }
    let path = path(config);
    let Err(error) = derived::store(disk, &path, &Baseline::of(store)?) else { return Ok(None) };
    // Without the outdated file, the next start tries again.
    let error = derived::remove(disk, &path).err().unwrap_or(error);
    Ok(Some(format!("failed to write {}: {error}", path.display())))
}

pub(super) fn compare(disk: &dyn Disk, config: &Config, history: &History) -> Result<Match, Error> {
    let Some(recorded) = Baseline::load(disk, config)? else { return Ok(Match::Same) };
    let replayed = match rebuild::replay_in_memory(config, history.clone(), recorded.applied) {
        Ok((_db, applier)) => Baseline::of(applier.store())?,
        Err(Error::Rebuild(_)) => return Ok(Match::OtherHistory),
        Err(error) => return Err(error),
    };
    Ok(match (replayed.digest == recorded.digest, replayed.values_crc == recorded.values_crc) {
        (true, true) => Match::Same,
        (true, false) => Match::OtherValues,
        (false, _) => Match::OtherHistory,
    })
}

/// Compares the baseline with a replay of the WAL. `None` if the WAL is not complete enough for that.
///
/// # Errors
/// A file cannot be read.
pub fn check(disk: &dyn Disk, config: &Config) -> Result<Option<Match>, Error> {
    let Some(recorded) = Baseline::load(disk, config)? else { return Ok(Some(Match::Same)) };
    let survey = match wal::survey(disk, &config.wal_path()) {
        Ok(survey) if survey.highest_index >= recorded.applied => survey,
        Err(error) if !error.is_data_fault() => return Err(error.into()),
        _ => return Ok(None),
    };
    let history = rebuild::contiguous_history(disk, config, &survey)?;
    history.map(|history| compare(disk, config, &history)).transpose()
}

fn path(config: &Config) -> PathBuf {
    config.derived_dir().join("baseline")
}
