//! Examines one database file by itself: its pages, and whether its records form a history.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use api::authpb;
use bolt::View;
use bytes::Bytes;
use cli::Exit;
use etcdserver::membership::Cluster;
use mvcc::schema::{self, Bucket};
use mvcc::{KeyValue, RangeEnd, Revision, Store};
use prost::Message;

use super::directory::Position;
use datadir::database::disk;
use datadir::target::failed;

/// What a database file is good for.
pub(crate) enum Condition {
    /// There is no file, or nothing was ever applied to it.
    Missing,
    /// The text says what is wrong.
    Corrupt(String),
    Intact(Box<Database>),
}

/// A database in which nothing wrong was found.
pub(crate) struct Database {
    pub(super) view: View,
    pub(crate) applied: Position,
    pub(crate) revision: i64,
    pub(crate) keys: usize,
    /// The revision up to which the history is compacted, or is about to be.
    pub(super) compacted: i64,
    pub(super) cluster: Cluster,
    pub(super) has_auth: bool,
    /// Whether a release before 3.6 wrote it. Those do not record the consistent index with every change.
    pub(super) is_before_3_6: bool,
}

impl Condition {
    pub(crate) fn intact(&self) -> Option<&Database> {
        match self {
            Condition::Intact(database) => Some(database),
            Condition::Missing | Condition::Corrupt(_) => None,
        }
    }
}

/// `checksums` is the directory of its checksum files, if it is a member's database.
///
/// Fails only if the file cannot be read at all, which says nothing about its contents.
pub(super) fn examine(path: &Path, checksums: Option<PathBuf>) -> Result<Condition, Exit> {
    match std::fs::metadata(path) {
        Ok(file) if file.len() > 0 => {}
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(failed("stat", path, &error)),
        _ => return Ok(Condition::Missing),
    }
    let options = bolt::Options { read_only: true, checksums, ..store_options() };
    let view = match bolt::Db::open(&disk(), path, options) {
        Ok(db) => db.reader().view(),
        Err(bolt::Error::Corrupt(corruption)) => return Ok(Condition::Corrupt(corruption.to_string())),
        Err(error) => return Err(Exit::error(error)),
    };
    if let Err(violations) = bolt::check::check(&view) {
        return Ok(Condition::Corrupt(violations[0].to_string()));
    }
    Ok(match check_records(&view).and_then(|()| describe(view)) {
        Ok(database) if database.applied.index == 0 && database.revision <= 1 => Condition::Missing,
        Ok(database) => Condition::Intact(Box::new(database)),
        Err(what) => Condition::Corrupt(format!("{} is corrupt: {what}", path.display())),
    })
}

/// Examines a saved snapshot or a copy of a database. The checksum is verified if there is one.
pub(crate) fn examine_snapshot(path: &Path) -> Result<Condition, Exit> {
    match datadir::restore::has_wrong_checksum(path) {
        Ok(true) => Ok(Condition::Corrupt(format!("{} does not match its SHA-256 checksum", path.display()))),
        Ok(false) => examine(path, None),
        // If the cause is an unreadable page, that is a finding.
        Err(exit) => {
            examine(path, None).ok().filter(|found| matches!(found, Condition::Corrupt(_))).ok_or(exit)
        }
    }
}

/// Reads the summary of a database. The error says which record is unreadable.
pub(super) fn describe(view: View) -> Result<Database, String> {
    let (store, restored) = Store::restore(view.clone()).map_err(|error| error.to_string())?;
    for bucket in Bucket::ALL.into_iter().filter(|bucket| *bucket != Bucket::Key) {
        if let Some((key, _)) = store.side_iter(bucket).find(|(key, value)| !is_valid(bucket, key, value)) {
            return Err(format!(
                "bucket {}, key \"{}\": invalid record",
                bucket.name().escape_ascii(),
                key.escape_ascii()
            ));
        }
    }
    Ok(Database {
        view,
        applied: Position { term: restored.term, index: restored.consistent_index },
        revision: restored.current_revision,
        keys: count_keys(&store),
        compacted: store.compact_revision(),
        cluster: Cluster::from_store(&store, 0, 0).map_err(|fault| fault.to_string())?,
        has_auth: has_auth(&store),
        is_before_3_6: store.side(Bucket::Meta, schema::STORAGE_VERSION).is_none(),
    })
}

/// The keys that a client can read. A revision bump leaves a record with an empty key, which none can.
pub(super) fn count_keys(store: &Store) -> usize {
    store.view().count(&[0], &RangeEnd::from_wire(Bytes::from_static(&[0])))
}

pub(super) fn has_auth(store: &Store) -> bool {
    store.side(Bucket::Auth, schema::AUTH_ENABLED).is_some_and(|flag| flag[..] == [1])
}

/// Whether a record of one of the small buckets can be read.
pub(super) fn is_valid(bucket: Bucket, key: &[u8], value: &[u8]) -> bool {
    match (bucket, key) {
        (Bucket::Auth, schema::AUTH_ENABLED) => matches!(value, [0 | 1]),
        (Bucket::Auth, schema::AUTH_REVISION) | (Bucket::Meta, schema::CONSISTENT_INDEX | schema::TERM) => {
            schema::read_u64(value).is_some()
        }
        (Bucket::Meta, schema::SCHEDULED_COMPACT_REV | schema::FINISHED_COMPACT_REV) => {
            schema::read_compact_rev(value).is_some()
        }
        (Bucket::Auth, _) => false,
        (Bucket::Alarm, _) => api::etcdserverpb::AlarmMember::decode(key).is_ok(),
        (Bucket::Lease, _) => {
            api::leasepb::Lease::decode(value).is_ok_and(|lease| schema::lease_key(lease.id) == key)
        }
        (Bucket::AuthUsers, _) => authpb::User::decode(value).is_ok_and(|user| user.name == key),
        (Bucket::AuthRoles, _) => authpb::Role::decode(value).is_ok_and(|role| role.name == key),
        (Bucket::Members | Bucket::MembersRemoved | Bucket::Cluster, _) => {
            let record = (key.to_vec().into(), value.to_vec().into());
            Cluster::from_buckets(0, 0, |read| if read == bucket { vec![record.clone()] } else { Vec::new() })
                .is_ok()
        }
        (Bucket::Meta | Bucket::Key, _) => true,
    }
}

/// A record of the bucket `key`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Record<'a> {
    pub(super) revision: Revision,
    pub(super) is_tombstone: bool,
    pub(super) kv: KeyValue<'a>,
}

impl<'a> Record<'a> {
    /// `None` unless the record is well-formed and agrees with the revision under which it is stored.
    pub(super) fn parse(key: &[u8], value: &'a [u8]) -> Option<Record<'a>> {
        let (revision, is_tombstone) = Revision::from_key(key)?;
        let kv = KeyValue::decode(value).ok()?;
        // A revision bump writes an empty record.
        let is_put = !is_tombstone && !value.is_empty();
        let fits = kv.mod_revision == revision.main
            && (1..=revision.main).contains(&kv.create_revision)
            && (1..=revision.main.saturating_mul(1 << 10)).contains(&kv.version);
        let is_valid = (!is_put || fits) && (value.is_empty() || !kv.key.is_empty());
        is_valid.then_some(Record { revision, is_tombstone, kv })
    }

    pub(super) fn is_put(&self) -> bool {
        !self.is_tombstone && !self.kv.key.is_empty()
    }
}

/// Follows the revisions of a history, in which none after the last compaction may be missing.
pub(super) struct Continuity {
    compacted: i64,
    last: Option<Revision>,
}

impl Continuity {
    pub(super) fn after(compacted: i64) -> Continuity {
        // The first change has revision 2.
        Continuity { compacted: compacted.max(1), last: None }
    }

    /// Returns the first and last revision that is missing or incomplete before this record.
    pub(super) fn gap_before(&mut self, revision: Revision) -> Option<(i64, i64)> {
        if revision.main <= self.compacted {
            return None;
        }
        let last = self.last.replace(revision);
        if let Some(last) = last.filter(|last| last.main == revision.main) {
            return (revision.sub - 1 != last.sub).then_some((revision.main, revision.main));
        }
        let first = last.map_or(self.compacted, |last| last.main) + 1;
        let end = if revision.sub == 0 { revision.main - 1 } else { revision.main };
        (first <= end).then_some((first, end))
    }
}

fn check_records(view: &View) -> Result<(), String> {
    let text = |error: bolt::Error| error.to_string();
    let Some(bucket) = view.bucket(Bucket::Key.name()).map_err(text)? else { return Ok(()) };
    let compacted = datadir::history::compacted(view).map_err(|exit| exit.message.unwrap_or_default())?;
    let mut continuity = Continuity::after(compacted);
    let mut cursor = bucket.cursor().reading_ahead();
    while let Some((key, value)) = cursor.next().map_err(text)? {
        let Some(record) = Record::parse(key, value) else {
            return Err(match Revision::from_key(key) {
                Some((revision, _)) => format!("the record of revision {} is invalid", revision.main),
                None => format!("bucket key holds \"{}\", which is no revision", key.escape_ascii()),
            });
        };
        if let Some((first, last)) = continuity.gap_before(record.revision) {
            return Err(format!("records of revisions {first} to {last} are missing"));
        }
    }
    Ok(())
}

/// The options of a database that entries are replayed onto. Without the server's, the store finds no record by its revision.
pub(super) fn store_options() -> bolt::Options {
    etcdserver::bootstrap::StorageOptions::default().db
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_revisions_are_found_only_after_the_compaction() {
        let mut continuity = Continuity::after(10);
        let revisions = [(3, 0), (10, 4), (11, 0), (11, 1), (11, 3), (12, 0), (15, 0), (16, 1)];
        let gaps: Vec<_> = revisions
            .iter()
            .filter_map(|(main, sub)| continuity.gap_before(Revision::new(*main, *sub)))
            .collect();
        assert_eq!(gaps, [(11, 11), (13, 14), (16, 16)]);
    }
}
