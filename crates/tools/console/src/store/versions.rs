//! The history of a key: each version is found by reading the key just before the next one was written.

use std::time::Instant;

use api::ErrorCode;
use api::mvccpb::KeyValue;

use super::{BUDGET, Store};
use crate::error::Error;

const VERSIONS_MAX: usize = 20;

/// What precedes the oldest version that was read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Earlier {
    /// The key did not exist.
    Nothing,
    Compacted,
    /// More versions, the newest of which is current at this revision.
    More(i64),
}

pub(crate) struct Version {
    pub(crate) kv: KeyValue,
    /// A revision at which it can be read. The one at which it was written may have been compacted.
    pub(crate) revision: i64,
}

pub(crate) struct Versions {
    /// The newest first.
    pub(crate) list: Vec<Version>,
    pub(crate) earlier: Earlier,
}

/// The version before this one, or why there is none.
pub(crate) async fn previous(store: &Store, kv: &KeyValue) -> Result<Result<KeyValue, Earlier>, Error> {
    if kv.version <= 1 {
        return Ok(Err(Earlier::Nothing));
    }
    match store.get(&kv.key, kv.mod_revision - 1).await {
        Err(error) if error.is(ErrorCode::Compacted) => Ok(Err(Earlier::Compacted)),
        result => Ok(result?.ok_or(Earlier::Nothing)),
    }
}

/// `newest` and some versions before it.
pub(crate) async fn up_to(store: &Store, newest: Version) -> Result<Versions, Error> {
    let started = Instant::now();
    let (mut list, mut oldest) = (Vec::new(), newest);
    loop {
        let is_full = list.len() + 1 >= VERSIONS_MAX || started.elapsed() > BUDGET / 2;
        let revision = oldest.kv.mod_revision - 1;
        let before = previous(store, &oldest.kv).await?;
        list.push(oldest);
        match before {
            Ok(_) if is_full => return Ok(Versions { list, earlier: Earlier::More(revision) }),
            Ok(kv) => oldest = Version { kv, revision },
            Err(earlier) => return Ok(Versions { list, earlier }),
        }
    }
}
