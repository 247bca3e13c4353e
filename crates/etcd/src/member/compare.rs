//! Compares this member's keys with those of its peers in the background. This finds what checksums cannot: corruption
//! from before they were computed. It uses upstream's route for hashes, so upstream members take part.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use etcdserver::repair::compare::{Comparisons, Verdict};
use futures_util::future::join_all;
use rafthttp::call;

use crate::member::corruption::{ANSWER_WAIT, own_hash};
use crate::member::handle::Shared;

/// Time until the next comparison while the data is not confirmed, unless the configured interval is shorter.
const UNCONFIRMED_INTERVAL: Duration = Duration::from_secs(300);

/// Runs for as long as the member does.
pub(crate) async fn run(shared: Arc<Shared>) {
    let config = &shared.config;
    let interval = config.raw.duration("hash-check-interval");
    // With one of upstream's checks, the operator has chosen upstream's reaction to a mismatch.
    let has_upstream_check = config.gate("InitialCorruptCheck")
        || config.gate("CompactHashCheck")
        || !config.special.corrupt_check.is_zero();
    if interval.is_zero() || has_upstream_check {
        return;
    }
    let mut comparisons = Comparisons::default();
    let mut is_urgent = !shared.published.load().store.view.file().checksums_trusted();
    loop {
        tokio::time::sleep(if is_urgent { interval.min(UNCONFIRMED_INTERVAL) } else { interval }).await;
        // The member's own checksums have already decided.
        if shared.published.load().store.view.file().corruption().is_some() {
            continue;
        }
        is_urgent = match compare(&shared, &mut comparisons).await {
            Ok(verdict) => verdict == Verdict::Suspected,
            Err(error) => {
                shared
                    .logger
                    .warn("failed to compare hashes with the other members", &[("error", error.into())]);
                false
            }
        };
    }
}

async fn compare(shared: &Arc<Shared>, comparisons: &mut Comparisons) -> Result<Verdict, String> {
    let cluster = shared.published.load().store.cluster.clone();
    if cluster.is_sole_voter() {
        return Ok(Verdict::Undecided);
    }
    let own = own_hash(shared).await?;
    // Gives the peers a round trip to apply that revision.
    shared.read_index().await.map_err(|status| status.message.into_owned())?;
    let voters = cluster.members().filter(|member| member.id != shared.member_id && !member.is_learner);
    let requests = voters.map(async |member| {
        for url in &member.peer_urls {
            let hash =
                call::hashkv(shared.transport.dialer(), url, shared.cluster_id, own.revision, ANSWER_WAIT);
            if let Ok(theirs) = hash.await {
                return (theirs.compact_revision == own.compact_revision).then_some((member.id, theirs.hash));
            }
        }
        None
    });
    let mut peers: BTreeMap<u64, u32> = join_all(requests).await.into_iter().flatten().collect();
    // A peer that has since compacted at this revision responds with a hash that covers other records.
    shared.read_index().await.map_err(|status| status.message.into_owned())?;
    let view = shared.published.load().store.view.clone();
    if view.compact_revision() >= own.revision {
        peers.clear();
    }
    let verdict = comparisons.judge(&cluster, own.hash, &peers);
    let finding =
        format!("the hash of the keys at revision {} differs from that of a majority", own.revision);
    match verdict {
        Verdict::Confirmed => {
            view.file().trust_checksums();
            shared.repairs.set_mismatch(None);
        }
        Verdict::Outvoted => shared.repairs.set_mismatch(Some(finding)),
        Verdict::Suspected => {
            shared.logger.warn("found a hash mismatch; comparing again", &[("error", finding.into())]);
        }
        Verdict::Undecided if peers.values().any(|hash| *hash != own.hash) => {
            let revision = ("revision", own.revision.into());
            shared
                .logger
                .warn("members have different hashes, and no majority; run etcdctl doctor", &[revision]);
        }
        Verdict::Undecided => {}
    }
    Ok(verdict)
}
