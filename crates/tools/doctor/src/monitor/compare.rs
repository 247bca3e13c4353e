//! Collects hashes that can be compared.

use std::time::Duration;

use futures_util::future::join_all;

use super::connection::Connection;
use crate::facts::HashError;

/// Has the voters that are up to date hash their keys at a revision that all of them have. That includes those that
/// reject reads, as a member does whose data differs.
pub(super) async fn collect_hashes(open: &mut [&mut Connection], timeout: Duration) {
    let reads = |one: &Connection| one.is_usable() && matches!(one.seen.read, Some(Ok(_)));
    let applied = open
        .iter()
        .filter(|one| reads(one))
        .map(|one| one.seen.before().unwrap_or(&one.seen.status).raft_applied_index);
    let Some(applied) = applied.min() else { return };
    let mut current: Vec<&mut &mut Connection> = open
        .iter_mut()
        .filter(|one| one.is_usable() && one.seen.status.raft_applied_index >= applied)
        .collect();
    let Some(common) = current.iter().map(|one| one.seen.revision()).min().filter(|_| current.len() > 1)
    else {
        return;
    };
    // If the common revision has just been compacted, the current ones may be equal instead.
    for revision in [common, 0] {
        let mut hashes = join_all(current.iter().map(|one| one.hash(revision, timeout))).await;
        let ranges: Vec<_> = hashes.iter().flatten().map(|hash| hash.range()).collect();
        let usual = ranges.iter().max_by_key(|range| ranges.iter().filter(|other| other == range).count());
        for hash in
            hashes.iter_mut().filter(|hash| hash.as_ref().is_ok_and(|one| Some(&one.range()) != usual))
        {
            *hash = Err(HashError::Compacted);
        }
        let is_final = !hashes.contains(&Err(HashError::Compacted));
        for (connection, hash) in current.iter_mut().zip(hashes) {
            connection.seen.hash = Some(hash);
        }
        if is_final {
            return;
        }
    }
}
