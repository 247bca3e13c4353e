//! Checks whether all members hold the same data, by comparing hashes at start, periodically, and after
//! compactions.
//!
//! A member that differs gets the CORRUPT alarm, which stops all writes. Feature gates, intervals and texts
//! are those of etcd.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use api::etcdserverpb as pb;
use etcdserver::apply::alarm::CORRUPT;
use etcdserver::apply::policy::field;
use mvcc::{CompactionHash, HashKv, View};
use prost::Message;
use rafthttp::call::{self, HashError, PeerHash};
use telemetry::logging::{Field, Logger, Value};
use tokio::task::JoinSet;
use transport::http::client::Dialer;

use crate::member::handle::Shared;

/// The answer of another member.
struct HashAnswer {
    id: u64,
    urls: Vec<String>,
    hash: Result<PeerHash, HashError>,
}

fn hex(id: u64) -> Value {
    api::ids::hex(id).to_string().into()
}

/// Asks all members at once, so that one that does not answer does not delay the others. The answers are
/// sorted by id.
async fn ask_all(
    dialer: &Dialer,
    logger: &Logger,
    cluster: &etcdserver::membership::Cluster,
    revision: i64,
    timeout: Duration,
) -> Vec<HashAnswer> {
    let own = cluster.local_id();
    let mut asked = JoinSet::new();
    for member in cluster.members().filter(|member| member.id != own && !member.peer_urls.is_empty()) {
        let (dialer, logger, cluster_id) = (dialer.clone(), logger.clone(), cluster.id());
        let (id, urls) = (member.id, member.peer_urls.clone());
        asked.spawn(async move {
            let mut hash = Err(HashError::Other("no address".into()));
            for url in &urls {
                hash = call::hashkv(&dialer, url, cluster_id, revision, timeout).await;
                let Err(why) = &hash else { break };
                logger.warn(
                    "failed hash kv request",
                    &[
                        ("local-member-id", hex(own)),
                        ("requested-revision", revision.into()),
                        ("remote-peer-endpoint", url.into()),
                        ("error", why.to_string().into()),
                    ],
                );
            }
            HashAnswer { id, urls, hash }
        });
    }
    let mut heard = Vec::new();
    while let Some(answer) = asked.join_next().await {
        heard.extend(answer);
    }
    heard.sort_by_key(|heard| heard.id);
    heard
}

/// The check before a start, behind the feature gate InitialCorruptCheck. A member whose keys differ from
/// those of its peers must not serve. Peers that are still starting do not answer, and are not waited for
/// long.
pub(crate) async fn check_initially(
    dialer: &Dialer,
    logger: &Logger,
    cluster: &etcdserver::membership::Cluster,
    view: &View,
    timeout: Duration,
) -> Result<(), String> {
    let own = api::ids::hex(cluster.local_id()).to_string();
    let id = ("local-member-id", (&own).into());
    logger.info("starting initial corruption check", &[id, ("timeout", timeout.into())]);
    let failed = |error: mvcc::Error| format!("{own} failed to fetch hash ({error})");
    let hash = newest_hash(view).map_err(failed)?;
    let compacted = view.hash_if_compacted(&hash).map_err(failed)?;
    let heard = ask_all(dialer, logger, cluster, hash.revision, timeout).await;
    let mut is_different = false;
    for heard in heard {
        let Some((text, differs)) = judge_at_start(&hash, compacted, &heard.hash) else { continue };
        is_different |= differs;
        let mut fields = vec![
            ("local-member-id", (&own).into()),
            ("local-member-revision", hash.revision.into()),
            ("local-member-compact-revision", hash.compact_revision.into()),
            ("local-member-hash", hash.hash.into()),
            ("remote-peer-id", hex(heard.id)),
            ("remote-peer-endpoints", heard.urls.into()),
        ];
        if let Ok(theirs) = &heard.hash {
            fields.extend([
                ("remote-peer-revision", theirs.current.into()),
                ("remote-peer-compact-revision", theirs.compact_revision.into()),
                ("remote-peer-hash", theirs.hash.into()),
            ]);
        }
        logger.warn(text, &fields);
    }
    if is_different {
        return Err(format!("{own} found data inconsistency with peers"));
    }
    logger.info("initial corruption checking passed; no corruption", &[("local-member-id", own.into())]);
    Ok(())
}

/// What the check before a start says of a member's answer, if it says anything, and whether that member holds
/// other data. Hashes can only be compared if they were made with the same compact revision. `compacted` is that of
/// [`View::hash_if_compacted`].
fn judge_at_start(
    own: &HashKv,
    compacted: u32,
    answer: &Result<PeerHash, HashError>,
) -> Option<(&'static str, bool)> {
    match answer {
        Ok(theirs) if [own.hash, compacted].contains(&theirs.hash) => None,
        Ok(theirs) if theirs.compact_revision == own.compact_revision => {
            Some(("found different hash values from remote peer", true))
        }
        Ok(_) => Some(("found different compact revision values from remote peer", false)),
        Err(HashError::FutureRevision) => Some(("cannot fetch hash from slow remote peer", false)),
        Err(HashError::Compacted) => {
            Some(("cannot fetch hash from remote peer; local member is behind", false))
        }
        Err(HashError::OtherCluster) => Some(("cluster ID mismatch", false)),
        // The failed request was logged already.
        Err(HashError::Other(_)) => None,
    }
}

/// Runs the check of `--corrupt-check-time` at its interval, on the leader.
pub(crate) async fn check_periodically(shared: Arc<Shared>) {
    let interval = shared.config.special.corrupt_check;
    if interval.is_zero() {
        return;
    }
    let own = ("local-member-id", hex(shared.member_id));
    shared.logger.info("enabled corruption checking", &[own, ("interval", interval.into())]);
    loop {
        tokio::time::sleep(interval).await;
        if shared.published.load().role.is_leader
            && let Err(why) = check_now(&shared).await
        {
            shared.logger.warn("failed to check hash KV", &[("error", why.into())]);
        }
    }
}

async fn check_now(shared: &Arc<Shared>) -> Result<(), String> {
    let first = own_hash(shared).await?;
    let heard = ask_peers(shared, first.revision, rafthttp::survey::HASH_TIMEOUT).await;
    shared.read_index().await.map_err(|status| status.message.into_owned())?;
    let second = own_hash(shared).await?;
    let followers: Vec<(u64, PeerHash)> =
        heard.into_iter().filter_map(|heard| Some((heard.id, heard.hash.ok()?))).collect();
    let wrongs = wrongs(shared.member_id, &first, &second, &followers);
    for wrong in &wrongs {
        shared.logger.warn(wrong.text, &wrong.fields);
    }
    // One alarm stops all writes. As in etcd it names the first member only: if the leader itself holds
    // wrong data, all the others differ from it.
    if let Some(wrong) = wrongs.first() {
        raise(shared, wrong.member).await;
    }
    let checked = ("number-of-peers-checked", followers.len().into());
    shared.logger.info("finished peer corruption check", &[checked]);
    Ok(())
}

/// Something that cannot be if all members hold the same data.
struct Wrong {
    /// The member that is taken to be corrupt.
    member: u64,
    /// The log line about it.
    text: &'static str,
    fields: Vec<Field<'static>>,
}

/// Compares the leader's hashes, from before and after the followers answered, with theirs.
fn wrongs(own: u64, first: &HashKv, second: &HashKv, followers: &[(u64, PeerHash)]) -> Vec<Wrong> {
    let mut found = Vec::new();
    let mut add = |member, text, fields: &[Field<'static>]| {
        found.push(Wrong { member, text, fields: fields.to_vec() });
    };
    if second.revision == first.revision
        && second.compact_revision == first.compact_revision
        && second.hash != first.hash
    {
        let fields = [
            ("revision-1", first.revision.into()),
            ("compact-revision-1", first.compact_revision.into()),
            ("hash-1", first.hash.into()),
            ("revision-2", second.revision.into()),
            ("compact-revision-2", second.compact_revision.into()),
            ("hash-2", second.hash.into()),
        ];
        add(own, "found hash mismatch", &fields);
    }
    // A follower that has meanwhile compacted at this very revision answers with the hash which that compaction has
    // left. If the last transaction deleted all keys, that one leaves out old records which the leader's has.
    let is_of_compaction =
        second.compact_revision > first.compact_revision && second.compact_revision >= first.revision;
    for (id, theirs) in followers {
        let peer = || ("follower-peer-id", hex(*id));
        let compact = || ("follower-compact-revision", theirs.compact_revision.into());
        let own_compact = || ("leader-compact-revision", second.compact_revision.into());
        // No member can be ahead of the leader.
        if theirs.current > second.revision {
            let (ours, current) =
                (("leader-revision", second.revision.into()), ("follower-revision", theirs.current.into()));
            let text = "revision from follower must be less than or equal to leader's";
            add(*id, text, &[ours, current, peer()]);
        }
        if theirs.compact_revision > second.compact_revision {
            let text = "compact revision from follower must be less than or equal to leader's";
            add(*id, text, &[own_compact(), compact(), peer()]);
        }
        let is_comparable = theirs.compact_revision == first.compact_revision && !is_of_compaction;
        if is_comparable && theirs.hash != first.hash {
            let (ours, hash) = (("leader-hash", first.hash.into()), ("follower-hash", theirs.hash.into()));
            let text = "same compact revision then hashes must match";
            add(*id, text, &[own_compact(), ours, compact(), hash, peer()]);
        }
    }
    found
}

async fn ask_peers(shared: &Shared, revision: i64, timeout: Duration) -> Vec<HashAnswer> {
    let cluster = shared.published.load().store.cluster.clone();
    ask_all(shared.transport.dialer(), &shared.logger, &cluster, revision, timeout).await
}

/// The hash of this member at its newest revision.
async fn own_hash(shared: &Arc<Shared>) -> Result<HashKv, String> {
    let view = shared.published.load().store.view.clone();
    let hash = tokio::task::spawn_blocking(move || newest_hash(&view)).await;
    hash.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
}

/// The hash at the newest revision, which must not be asked for by its number. If the last compaction went that far,
/// the answer would be the hash that it has left, with the compact revision before it.
fn newest_hash(view: &View) -> mvcc::Result<HashKv> {
    view.hash_kv(0)
}

/// Raises the alarm for a member; 0 means that the corrupt member is not known.
async fn raise(shared: &Arc<Shared>, member_id: u64) {
    // Alarms are a set: one that is already on need not be raised again.
    if shared.published.load().store.alarms.contains(CORRUPT, member_id) {
        return;
    }
    let body = pb::AlarmRequest { action: 1, member_id, alarm: CORRUPT }.encode_to_vec();
    if let Err(status) = shared.propose(field::ALARM, body.into()).await {
        let error = status.message.into_owned();
        shared.logger.error("failed to raise the CORRUPT alarm", &[("error", error.into())]);
    }
}

/// Runs the check of `--compact-hash-check-time` at its interval, on the leader, behind the feature gate
/// CompactHashCheck. It compares the hashes that every member computed when it compacted.
pub(crate) async fn check_compactions(shared: Arc<Shared>) {
    let interval = shared.config.special.compact_hash_check;
    if interval.is_zero() || !shared.config.gate("CompactHashCheck") {
        return;
    }
    let mut checked = 0;
    loop {
        tokio::time::sleep(interval).await;
        if !shared.published.load().role.is_leader {
            continue;
        }
        let own = ("local-member-id", hex(shared.member_id));
        shared
            .logger
            .info("starting compact hash check", &[own, ("timeout", shared.request_timeout().into())]);
        let mut hashes: Vec<CompactionHash> = shared.published.load().store.view.compaction_hashes().to_vec();
        hashes.retain(|hash| hash.revision > checked);
        hashes.sort_by_key(|hash| std::cmp::Reverse(hash.revision));
        let mut looked_at = 0usize;
        for hash in &hashes {
            looked_at += 1;
            if check_compaction(&shared, hash, &mut checked).await {
                break;
            }
        }
        shared
            .logger
            .info("finished compaction hash check", &[("number-of-hashes-checked", looked_at.into())]);
    }
}

/// Compares one hash with those of all peers. Returns whether older hashes need not be checked.
async fn check_compaction(shared: &Arc<Shared>, own: &CompactionHash, checked: &mut i64) -> bool {
    // Peers answer with the hash that they stored when they compacted.
    let heard = ask_peers(shared, own.revision, shared.request_timeout()).await;
    if heard.is_empty() {
        return false;
    }
    let leader = || ("leader-id", hex(shared.member_id));
    let mut same: Vec<(u64, u32)> = Vec::new();
    for peer in &heard {
        match comparable(own, &peer.hash) {
            Ok(hash) => same.push((peer.id, hash)),
            Err(reason) => shared.logger.warn(
                "Skipped peer's hash",
                &[
                    ("number-of-peers", heard.len().into()),
                    leader(),
                    ("peer-id", hex(peer.id)),
                    ("reason", reason.into()),
                ],
            ),
        }
    }
    let revisions = [("revision", own.revision.into()), ("compactRevision", own.compact_revision.into())];
    match judge(shared.member_id, own.hash, &same, heard.len() + 1) {
        Verdict::Equal => {
            let [revision, compact] = revisions;
            let count = ("number-of-peers-checked", same.len().into());
            if same.len() == heard.len() {
                *checked = own.revision;
                shared.logger.info("successfully checked hash on whole cluster", &[count, revision, compact]);
                return true;
            }
            let text = "skipped revision in compaction hash check; was not able to check all peers";
            shared.logger.warn(text, &[count, ("number-of-peers", heard.len().into()), revision, compact]);
            false
        }
        Verdict::Differ { groups, is_known } => {
            let ours = [
                leader(),
                ("leader-revision", own.revision.into()),
                ("leader-compact-revision", own.compact_revision.into()),
                ("leader-hash", own.hash.into()),
            ];
            if !is_known {
                let text = "Detected compaction hash mismatch but cannot identify the corrupted members, so \
                            intentionally set the memberID as 0";
                shared.logger.error(text, &ours);
                raise(shared, 0).await;
            }
            for (hash, members) in groups {
                let ids: Vec<String> = members.iter().map(|id| api::ids::hex(*id).to_string()).collect();
                let theirs = [
                    ("peer-hash", hash.into()),
                    ("peer-ids", ids.join(",").into()),
                    ("quorum-exist", is_known.into()),
                ];
                shared.logger.error("Detected compaction hash mismatch", &[&ours[..], &theirs].concat());
                for member in members.into_iter().filter(|_| is_known) {
                    raise(shared, member).await;
                }
            }
            true
        }
    }
}

/// The hash of a peer if it can be compared with the leader's, otherwise the reason why not.
fn comparable(own: &CompactionHash, theirs: &Result<PeerHash, HashError>) -> Result<u32, String> {
    let Ok(theirs) = theirs else { return Err("no response".into()) };
    if theirs.compact_revision == own.compact_revision {
        return Ok(theirs.hash);
    }
    Err(format!(
        "the peer's CompactRevision {} doesn't match leader's CompactRevision {}",
        theirs.compact_revision, own.compact_revision
    ))
}

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Equal,
    /// There are several hashes.
    Differ {
        /// The members by hash, without those of the majority.
        groups: BTreeMap<u32, Vec<u64>>,
        /// Whether there is a majority. Otherwise nobody knows who is wrong.
        is_known: bool,
    },
}

/// Finds the members that differ from the majority, if there is one.
fn judge(own_id: u64, own: u32, others: &[(u64, u32)], members: usize) -> Verdict {
    let mut groups: BTreeMap<u32, Vec<u64>> = BTreeMap::from([(own, vec![own_id])]);
    for (id, hash) in others {
        groups.entry(*hash).or_default().push(*id);
    }
    if groups.len() == 1 {
        return Verdict::Equal;
    }
    let quorum = members / 2 + 1;
    let right = groups.iter().find(|(_, ids)| ids.len() >= quorum).map(|(hash, _)| *hash);
    if let Some(right) = right {
        groups.remove(&right);
    }
    Verdict::Differ { groups, is_known: right.is_some() }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use mvcc::Store;

    use super::*;

    #[test]
    fn a_peer_without_the_same_compaction_is_skipped_for_a_reason() {
        let own = CompactionHash { revision: 9, compact_revision: 7, hash: 3 };
        let theirs = |compact_revision| Ok(PeerHash { hash: 4, compact_revision, ..PeerHash::default() });
        assert_eq!(comparable(&own, &theirs(7)), Ok(4));
        let why = "the peer's CompactRevision -1 doesn't match leader's CompactRevision 7";
        assert_eq!(comparable(&own, &theirs(-1)), Err(why.into()));
        assert_eq!(comparable(&own, &Err(HashError::Compacted)), Err("no response".into()));
    }

    #[test]
    fn members_that_differ_from_the_majority_are_found() {
        let differ = |groups: &[(u32, &[u64])], is_known| Verdict::Differ {
            groups: groups.iter().map(|(hash, ids)| (*hash, ids.to_vec())).collect(),
            is_known,
        };
        assert_eq!(judge(1, 7, &[(2, 7), (3, 7)], 3), Verdict::Equal);
        assert_eq!(judge(1, 7, &[(2, 7), (3, 8)], 3), differ(&[(8, &[3])], true));
        assert_eq!(judge(1, 7, &[(2, 8), (3, 8)], 3), differ(&[(7, &[1])], true), "also when it leads");
        assert_eq!(
            judge(1, 7, &[(2, 8)], 3),
            differ(&[(7, &[1]), (8, &[2])], false),
            "nobody has a majority"
        );
        assert_eq!(judge(1, 7, &[], 3), Verdict::Equal, "nobody else has said anything");
    }

    #[test]
    fn the_check_before_a_start_has_a_line_for_each_kind_of_answer() {
        let own = HashKv { revision: 9, compact_revision: 7, hash: 3 };
        let theirs = |hash, compact_revision| Ok(PeerHash { hash, compact_revision, ..PeerHash::default() });
        for (answer, said) in [
            (theirs(3, 7), None),
            (theirs(5, 7), None),
            (theirs(4, 7), Some(("found different hash values from remote peer", true))),
            (theirs(4, 6), Some(("found different compact revision values from remote peer", false))),
            (Err(HashError::FutureRevision), Some(("cannot fetch hash from slow remote peer", false))),
            (
                Err(HashError::Compacted),
                Some(("cannot fetch hash from remote peer; local member is behind", false)),
            ),
            (Err(HashError::OtherCluster), Some(("cluster ID mismatch", false))),
            (Err(HashError::Other("i/o timeout".into())), None),
        ] {
            assert_eq!(judge_at_start(&own, 5, &answer), said, "{answer:?}");
        }
    }

    /// Somebody compacted everything, and then nobody wrote. A member that had not finished that compaction, or was
    /// started after it, does not have the hash that the compaction leaves. It seemed to be corrupt, and all writes
    /// stopped.
    #[test]
    fn members_may_be_at_different_stages_of_a_compaction_of_everything() {
        let disk: Arc<dyn disk::Disk> = Arc::new(disk::mem::MemDisk::new());
        let member = |path: &str| {
            let db = bolt::Db::open(&disk, Path::new(path), bolt::Options::default()).unwrap();
            let (mut store, _) = Store::restore(db.reader().view()).unwrap();
            for value in [b"1", b"2"] {
                let mut txn = store.write();
                txn.put(b"k", value, 0, false).unwrap();
                drop(txn.end());
            }
            store.schedule_compaction(store.revision()).unwrap();
            store
        };
        let (mut leader, follower) = (member("/leader"), member("/follower"));
        while leader.is_compacting() {
            leader.compaction_step(10).unwrap();
        }
        let own = newest_hash(&leader.view()).unwrap();
        let HashKv { hash, compact_revision, revision } = follower.view().hash_kv(own.revision).unwrap();
        let theirs = PeerHash { current: follower.revision(), hash, compact_revision, revision };
        let found: Vec<&str> = wrongs(1, &own, &own, &[(2, theirs)]).iter().map(|wrong| wrong.text).collect();
        assert!(found.is_empty(), "{found:?}");
    }

    /// The last key was deleted, and everything was compacted while the members were compared, or while one was down.
    /// That looked like corrupt data: all writes stopped, or that member did not start. The same happened when the
    /// transaction that deleted all keys had put one again.
    #[test]
    fn everything_may_be_compacted_during_the_check() {
        compacted_during_the_check(false);
        compacted_during_the_check(true);
    }

    fn compacted_during_the_check(is_put_again: bool) {
        let disk: Arc<dyn disk::Disk> = Arc::new(disk::mem::MemDisk::new());
        let db = bolt::Db::open(&disk, Path::new("/member"), bolt::Options::default()).unwrap();
        let (mut store, _) = Store::restore(db.reader().view()).unwrap();
        let compact = |store: &mut Store| {
            store.schedule_compaction(store.revision()).unwrap();
            while store.is_compacting() {
                store.compaction_step(10).unwrap();
            }
        };
        let mut txn = store.write();
        txn.put(b"k", b"1", 0, false).unwrap();
        drop(txn.end());
        compact(&mut store);
        let mut txn = store.write();
        txn.delete_range(b"\0", &mvcc::RangeEnd::Unbounded, false).unwrap();
        if is_put_again {
            txn.put(b"k", b"2", 0, false).unwrap();
        }
        drop(txn.end());
        let before = store.view();
        let first = newest_hash(&before).unwrap();
        compact(&mut store);
        let second = newest_hash(&store.view()).unwrap();
        let HashKv { hash, compact_revision, revision } = store.view().hash_kv(first.revision).unwrap();
        assert!(compact_revision == first.compact_revision && hash != first.hash);
        let theirs = PeerHash { current: store.revision(), hash, compact_revision, revision };
        let found: Vec<&str> =
            wrongs(1, &first, &second, &[(2, theirs)]).iter().map(|wrong| wrong.text).collect();
        assert!(found.is_empty(), "{found:?}");
        let compacted = before.hash_if_compacted(&first).unwrap();
        assert_eq!(judge_at_start(&first, compacted, &Ok(theirs)), None);
    }

    #[test]
    fn the_leader_is_suspected_first_and_then_each_follower() {
        let hash = |hash| HashKv { revision: 9, compact_revision: 7, hash };
        let theirs =
            |hash, current, compact_revision| PeerHash { current, hash, compact_revision, revision: 9 };
        let found = |second: HashKv, followers: &[(u64, PeerHash)]| -> Vec<(u64, &str)> {
            let wrongs = wrongs(1, &hash(3), &second, followers);
            wrongs.iter().map(|wrong| (wrong.member, wrong.text.split(' ').next().unwrap())).collect()
        };
        assert_eq!(
            found(hash(3), &[(2, theirs(3, 9, 7)), (3, theirs(4, 8, 6))]),
            [],
            "older compactions differ"
        );
        assert_eq!(found(HashKv { revision: 10, ..hash(5) }, &[]), [], "there was a write meanwhile");
        assert_eq!(
            found(hash(4), &[(2, theirs(4, 9, 7)), (3, theirs(3, 10, 8))]),
            [(1, "found"), (2, "same"), (3, "revision"), (3, "compact")]
        );
    }
}
