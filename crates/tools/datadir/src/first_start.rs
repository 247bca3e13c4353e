//! Changes to a restored database that must take effect before its member serves a request.
//!
//! They bypass raft, so they are only valid for the single member of a new cluster. Others receive its snapshot.

use std::path::Path;

use api::etcdserverpb::{AuthUserAddRequest, AuthUserGrantRoleRequest};
use bolt::{Batch, Op};
use bytes::Bytes;
use cli::Exit;
use etcdserver::auth::{AuthStore, ROOT};
use etcdserver::side::SideChange;
use mvcc::schema::Bucket;

use crate::database::open;
use crate::restore::LOCK_WAIT;
use crate::snapshot_db::SnapshotDb;

/// How the database had authentication.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FoundAuth {
    /// It was enabled, and nothing was changed.
    Enabled,
    /// It was disabled, and there was no user `root`.
    Disabled,
    /// It was disabled, and the user `root` existed. That user keeps its password.
    DisabledWithRoot,
}

/// Enables authentication. A missing user `root` is created with an empty hash, which no password matches.
pub fn enable_auth(path: &Path) -> Result<FoundAuth, Exit> {
    let db = open(path, false, LOCK_WAIT)?;
    let mut pairs = Vec::new();
    for bucket in [Bucket::Auth, Bucket::AuthRoles, Bucket::AuthUsers] {
        pairs.extend(records(&db, bucket)?.into_iter().map(|(key, value)| (bucket, key, value)));
    }
    let (mut store, first) = AuthStore::restore(pairs, 0)
        .map_err(|bad| Exit::error(format!("the user or role {} is corrupt", gotext::quote(&bad.key))))?;
    if store.state().enabled() {
        return db.close().map(|()| FoundAuth::Enabled).map_err(Exit::error);
    }
    let mut changes = Vec::from_iter(first);
    let found = add_root(&mut store, &mut changes).map_err(Exit::error)?;
    commit(db, changes).map(|()| found)
}

fn add_root(
    store: &mut AuthStore,
    changes: &mut Vec<SideChange>,
) -> Result<FoundAuth, api::error::ErrorCode> {
    let has_root = store.state().user(ROOT).is_some();
    if !has_root {
        store.user_add(&AuthUserAddRequest { name: ROOT.into(), ..Default::default() }, 0, changes)?;
    }
    if store.state().role(ROOT).is_none() {
        store.role_add(ROOT, changes)?;
    }
    store.user_grant_role(&AuthUserGrantRoleRequest { user: ROOT.into(), role: ROOT.into() }, changes)?;
    store.enable(changes)?;
    Ok(if has_root { FoundAuth::DisabledWithRoot } else { FoundAuth::Disabled })
}

/// Removes the alarms, as [`SnapshotDb::drop_alarms`] does.
pub fn clear_alarms(path: &Path) -> Result<(), Exit> {
    let mut db = SnapshotDb::edit(path)?;
    db.drop_alarms()?;
    db.close()
}

pub(crate) fn records(db: &bolt::Db, bucket: Bucket) -> Result<Vec<(Bytes, Bytes)>, Exit> {
    let (view, mut records) = (db.reader().view(), Vec::new());
    if let Some(bucket) = view.bucket(bucket.name()).map_err(Exit::error)? {
        let mut cursor = bucket.cursor();
        while let Some((key, value)) = cursor.next().map_err(Exit::error)? {
            records.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
        }
    }
    Ok(records)
}

fn commit(mut db: bolt::Db, changes: Vec<SideChange>) -> Result<(), Exit> {
    // A batch needs sorted keys, and only the last change of each.
    let latest: std::collections::BTreeMap<_, _> =
        changes.into_iter().map(|change| ((change.bucket.name(), change.key), change.value)).collect();
    if !latest.is_empty() {
        let mut batch = Batch::default();
        for ((bucket, key), value) in latest {
            let bucket = batch.bucket(bucket);
            bucket.create = true;
            bucket.changes.push((key, value.map_or(Op::Delete, Op::Put)));
        }
        db.commit(&batch).map_err(Exit::error)?;
        db.force().map_err(Exit::error)?;
    }
    db.close().map_err(Exit::error)
}
