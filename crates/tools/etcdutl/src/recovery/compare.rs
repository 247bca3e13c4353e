//! Compares a database with the WAL. The database has no checksums, but WAL records do.

use std::collections::BTreeMap;

use api::authpb;
use api::etcdserverpb as pb;
use bolt::View;
use cli::Exit;
use etcdserver::apply::policy::field;
use etcdserver::apply::request::Envelope;
use mvcc::schema::Bucket;
use prost::Message;
use wal::salvage::Salvage;

use super::base::Base;
use super::database::{self, Database, Record};
use super::replay::{self, ReplayOptions};
use super::{Directory, align};

/// A WAL with more bytes of entries is not replayed for a comparison, because that happens in memory.
const REBUILD_BYTES_MAX: usize = 512 << 20;

/// Says how the database contradicts the WAL, if it does.
pub(super) fn contradiction(directory: &Directory, database: &Database) -> Result<Option<String>, Exit> {
    let (log, applied) = (&directory.log, database.applied.index);
    let is_whole_history = !log.is_restored
        && log.covers(1, applied)
        && log.entries(..=applied).all(|entry| !entry.may_be_replaced)
        && log.entries(..=applied).map(|entry| entry.data.len()).sum::<usize>() <= REBUILD_BYTES_MAX;
    if is_whole_history {
        let options = ReplayOptions { last: applied, ..ReplayOptions::default() };
        let rebuilt = replay::replay(directory, &Base::empty()?, options)?.into_scratch()?;
        let rebuilt = database::describe(rebuilt).map_err(Exit::error)?;
        // Some patch releases before 3.6 accepted or rejected other requests than their successors.
        if !database.is_before_3_6 || rebuilt.revision == database.revision {
            return difference(log, database, &rebuilt).map_err(Exit::error);
        }
    }
    let corrections = align::align(log, database).map_err(Exit::error)?.corrections;
    Ok(corrections.first().map(|first| differs(&first.key, first.revision.main)))
}

fn differs(key: &[u8], revision: i64) -> String {
    format!("key \"{}\" at revision {revision} differs from what the WAL recorded", key.escape_ascii())
}

fn difference(log: &Salvage, found: &Database, rebuilt: &Database) -> bolt::Result<Option<String>> {
    if let Some(difference) = history_difference(found, &rebuilt.view)? {
        return Ok(Some(difference));
    }
    if (found.revision, found.keys) != (rebuilt.revision, rebuilt.keys) {
        return Ok(Some(format!(
            "it has {} keys at revision {}, but the WAL up to the same entry yields {} keys at revision {}",
            found.keys, found.revision, rebuilt.keys, rebuilt.revision
        )));
    }
    if found.is_before_3_6 {
        return Ok(None);
    }
    let same = |bucket: Bucket, part: &dyn Fn(&[u8]) -> Vec<u8>| -> bolt::Result<bool> {
        Ok(contents(&found.view, bucket, part)? == contents(&rebuilt.view, bucket, part)?)
    };
    // The hash of a password that 3.4 logged in plaintext has a random salt.
    let is_salted = has_plaintext_passwords(log);
    let user = |value: &[u8]| match authpb::User::decode(value) {
        Ok(user) if is_salted => authpb::User { password: Vec::new().into(), ..user }.encode_to_vec(),
        Ok(user) => user.encode_to_vec(),
        Err(_) => value.to_vec(),
    };
    let role = |value: &[u8]| authpb::Role::decode(value).map_or(value.to_vec(), |role| role.encode_to_vec());
    let parts = [
        ("compact revision differs", found.compacted == rebuilt.compacted),
        ("authentication setting differs", found.has_auth == rebuilt.has_auth),
        ("users differ", same(Bucket::AuthUsers, &user)?),
        ("roles differ", same(Bucket::AuthRoles, &role)?),
        // The stored time to live depends on the member's flags.
        ("leases differ", same(Bucket::Lease, &|_| Vec::new())?),
    ];
    let differing = parts.iter().find(|(_, is_same)| !is_same);
    Ok(differing.map(|(what, _)| format!("its {what} from what the WAL recorded")))
}

/// Compares the records one by one. The rebuilt database still has those that a compaction removed.
fn history_difference(found: &Database, rebuilt: &View) -> bolt::Result<Option<String>> {
    let Some(bucket) = found.view.bucket(Bucket::Key.name())? else { return Ok(None) };
    let mut cursor = bucket.cursor().reading_ahead();
    while let Some((key, value)) = cursor.next()? {
        let Some(record) = Record::parse(key, value) else { continue };
        let expected = rebuilt.get(Bucket::Key.name(), key)?.and_then(|value| Record::parse(key, value));
        if expected != Some(record) {
            return Ok(Some(differs(expected.unwrap_or(record).kv.key, record.revision.main)));
        }
    }
    Ok(None)
}

fn contents(
    view: &View,
    bucket: Bucket,
    part: &dyn Fn(&[u8]) -> Vec<u8>,
) -> bolt::Result<BTreeMap<Vec<u8>, Vec<u8>>> {
    let mut contents = BTreeMap::new();
    if let Some(bucket) = view.bucket(bucket.name())? {
        let mut cursor = bucket.cursor();
        while let Some((key, value)) = cursor.next()? {
            contents.insert(key.to_vec(), part(value));
        }
    }
    Ok(contents)
}

fn has_plaintext_passwords(log: &Salvage) -> bool {
    replay::requests(log, ..).any(|(_, Envelope { field, body, .. })| match field {
        field::USER_ADD => {
            pb::AuthUserAddRequest::decode(body).map_or(true, |add| add.hashed_password.is_empty())
        }
        field::USER_CHANGE_PASSWORD => pb::AuthUserChangePasswordRequest::decode(body)
            .map_or(true, |change| change.hashed_password.is_empty()),
        _ => false,
    })
}
