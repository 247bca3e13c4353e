//! `member/mainstay/baseline`: digests of the database as the member found it when it started.
//!
//! What a member applies itself is in its WAL. What it finds in the database may not be, because the file can be a copy
//! from another cluster with the same member ids. Once that file is corrupt or deleted, only a digest can show that a
//! rebuild from the WAL would lack its data.

use std::path::PathBuf;

use bolt::Db;
use bytes::Bytes;
use crc32c::crc32c_append;
use disk::Disk;
use mvcc::schema::{self, Bucket};
use mvcc::{RangeEnd, RangeQuery, Store};
use serde::{Deserialize, Serialize};
use wal::segment::SegmentName;

use super::rebuild::{self, History};
use super::{Error, Report};
use crate::config::Config;
use crate::derived;

/// The checksums cover only so many keys, so that a large database starts no slower.
const KEYS_MAX: i64 = 100_000;
/// For the same reason, they cover no values in a larger database. With default flags, a complete WAL is smaller.
const VALUES_BYTES_MAX: u64 = 512 << 20;

/// How a replay of the WAL differs from the baseline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mismatch {
    /// Only values differ. That can also be corruption from the time before the database had checksums.
    Values {
        /// The index at which they were compared.
        applied: u64,
    },
    /// The database had another history.
    History {
        /// The entries up to this index are not part of it.
        applied: u64,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Digest {
    applied: u64,
    revision: i64,
    keys: i64,
    /// Of the keys with their revisions, and of the names of leases, users and roles.
    keys_crc: u32,
    /// Of the values, passwords and permissions.
    values_crc: Option<u32>,
}

impl Digest {
    fn of(store: &Store, reads_values: bool) -> Result<Digest, Error> {
        let view = store.view();
        let checksum = |keys_only| -> Result<(u32, i64), Error> {
            let (all, mut crc) = (RangeQuery::new(Bytes::new(), RangeEnd::Unbounded), 0);
            let query = RangeQuery { keys_only, limit: KEYS_MAX, ..all };
            let found = view.range(&query, &mut |record| crc = crc32c_append(crc, record))?;
            let side: Vec<&Bytes> = if keys_only {
                let buckets = [Bucket::Lease, Bucket::AuthUsers, Bucket::AuthRoles].into_iter();
                buckets.flat_map(|bucket| store.side_iter(bucket)).map(|(name, _)| name).collect()
            } else {
                let buckets = [Bucket::AuthUsers, Bucket::AuthRoles].into_iter();
                buckets.flat_map(|bucket| store.side_iter(bucket)).map(|(_, value)| value).collect()
            };
            let is_auth_enabled =
                store.side(Bucket::Auth, schema::AUTH_ENABLED).is_some_and(|it| it[..] == [1]);
            let crc = crc32c_append(crc, &[is_auth_enabled.into()]);
            Ok((side.into_iter().fold(crc, |crc, bytes| crc32c_append(crc, bytes)), found.count))
        };
        let (keys_crc, keys) = checksum(true)?;
        let values_crc = reads_values.then(|| checksum(false)).transpose()?.map(|(crc, _)| crc);
        Ok(Digest {
            applied: store.consistent_index().0,
            revision: store.revision(),
            keys,
            keys_crc,
            values_crc,
        })
    }
}

/// The digest of the last start. If that lacks the values, the last one that has them comes before it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Baseline(Vec<Digest>);

impl Baseline {
    /// A file that is missing or corrupt has no digests.
    fn load(disk: &dyn Disk, config: &Config) -> disk::Result<Baseline> {
        Ok(derived::load(disk, &path(config))?.unwrap_or_default())
    }

    /// Writes the file durably, or removes it if there is nothing to record.
    pub fn store(&self, disk: &dyn Disk, config: &Config) -> disk::Result<()> {
        if self.0.is_empty() {
            derived::remove(disk, &path(config))
        } else {
            derived::store(disk, &path(config), self)
        }
    }

    fn compare(&self, config: &Config, history: &History) -> Result<Option<Mismatch>, Error> {
        for recorded in self.0.iter().rev() {
            let other_history = Ok(Some(Mismatch::History { applied: recorded.applied }));
            let replayed = match rebuild::replay_in_memory(config, history.clone(), recorded.applied) {
                Ok((_db, applier)) => Digest::of(applier.store(), recorded.values_crc.is_some())?,
                Err(Error::Rebuild(_)) => return other_history,
                Err(error) => return Err(error),
            };
            if (Digest { applied: recorded.applied, values_crc: recorded.values_crc, ..replayed })
                != *recorded
            {
                return other_history;
            }
            if replayed.values_crc != recorded.values_crc {
                return Ok(Some(Mismatch::Values { applied: recorded.applied }));
            }
        }
        Ok(None)
    }
}

/// Records the baseline of a database that has just been opened. A member must start on a full disk, so one that cannot
/// be written is left in the report.
pub(super) fn update(
    disk: &dyn Disk,
    config: &Config,
    (db, store): (&Db, &Store),
    report: &mut Report,
) -> Result<(), Error> {
    let first_segment = config.wal_path().join(SegmentName { sequence: 0, index: 0 }.to_string());
    if !report.is_new && disk.metadata(&first_segment)?.is_none() {
        return Ok(());
    }
    let (old, mut new) = (Baseline::load(disk, config).unwrap_or_default(), Baseline::default());
    if store.consistent_index().0 > 0 || store.revision() > 1 {
        // A start from the key index checkpoint has not read the values.
        if db.skipped_pages() > 0 {
            new.0.extend(old.0.first().filter(|digest| digest.values_crc.is_some()).cloned());
        }
        new.0.push(Digest::of(store, db.skipped_pages() == 0 && store.size_in_use() <= VALUES_BYTES_MAX)?);
    }
    if let Some(Err(error)) = (new != old).then(|| new.store(disk, config)) {
        report
            .warnings
            .push(format!("failed to write {}, and will try again: {error}", path(config).display()));
        report.unwritten_baseline = Some(new);
    }
    Ok(())
}

pub(super) fn allows(disk: &dyn Disk, config: &Config, history: &History) -> Result<bool, Error> {
    Ok(Baseline::load(disk, config)?.compare(config, history)?.is_none())
}

/// Compares the baseline with a replay of the WAL. It finds nothing if the WAL is not complete enough for that.
///
/// # Errors
/// A file cannot be read.
pub fn check(disk: &dyn Disk, config: &Config) -> Result<Option<Mismatch>, Error> {
    let baseline = Baseline::load(disk, config)?;
    let Some(newest) = baseline.0.last() else { return Ok(None) };
    let survey = match wal::survey(disk, &config.wal_path()) {
        Ok(survey) if survey.highest_index >= newest.applied => survey,
        Err(error) if !error.is_data_fault() => return Err(error.into()),
        _ => return Ok(None),
    };
    let history = rebuild::contiguous_history(disk, config, &survey)?;
    history.map_or(Ok(None), |history| baseline.compare(config, &history))
}

fn path(config: &Config) -> PathBuf {
    config.derived_dir().join("baseline")
}
