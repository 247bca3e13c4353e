//! One page of the history of a key.

use std::time::{Duration, Instant};

use api::ErrorCode;
use api::mvccpb::KeyValue;
use keyspace::history::{History, Step};

use super::{BUDGET, Store};
use crate::error::Error;

const VERSIONS_MAX: usize = 20;
/// Replaces the usual budget until a value is found, because the page would then have nothing to show.
const SEARCH_BUDGET: Duration = Duration::from_secs(2);

/// What precedes the oldest version that was read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Earlier {
    /// The key did not exist.
    Nothing,
    Compacted,
    /// The history continues at this revision.
    More(i64),
}

pub(crate) struct Version {
    pub(crate) written_at: i64,
    /// `None` for a deletion.
    pub(crate) kv: Option<KeyValue>,
    /// The revision at which it was written may have been compacted, but this one has not.
    pub(crate) readable_at: i64,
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

/// Some versions and deletions up to a revision; 0 is the current one.
pub(crate) async fn up_to(store: &Store, key: &[u8], revision: i64) -> Result<Versions, Error> {
    let started = Instant::now();
    let revision = if revision <= 0 { store.revision(key).await? } else { revision };
    let (mut history, mut list) = (History::new(store.cluster(), key, revision), Vec::new());
    let earlier = loop {
        match history.step().await? {
            Step::Found { version, readable_at } => {
                list.push(Version { written_at: version.revision, kv: version.kv, readable_at });
            }
            Step::Searched(_) => {}
            Step::Complete => break Earlier::Nothing,
            Step::Compacted(_) => break Earlier::Compacted,
        }
        let has_value = list.iter().any(|version| version.kv.is_some());
        let is_late = started.elapsed() > if has_value { BUDGET / 2 } else { SEARCH_BUDGET };
        // However slow the cluster is, the version before the newest one is listed.
        let lacks_previous = matches!(&list[..], [Version { kv: Some(kv), .. }] if kv.version > 1);
        if list.len() >= VERSIONS_MAX || is_late && !lacks_previous {
            break Earlier::More(history.resume_at());
        }
    };
    Ok(Versions { list, earlier })
}
