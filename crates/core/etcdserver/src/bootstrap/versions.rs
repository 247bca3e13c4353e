//! Which release wrote the database, and whether this member may go on with it and with its cluster. Also, which entry
//! of its log other releases could not go on with.

use api::membershippb::ClusterVersionSetRequest;
use api::raftpb::{ConfChange, ConfChangeType, Entry, EntryType};
use api::version::Version;
use mvcc::Store;
use mvcc::schema::{self, Bucket, Detected, StorageVersion};
use prost::Message;

use super::{Error, Report};
use crate::apply::policy::field;
use crate::apply::request::Envelope;
use crate::membership::Cluster;

/// Whether a release before 3.6 was the last to write the database.
pub(super) fn is_before_3_6(store: &Store) -> bool {
    match detect(store) {
        Detected::Known(version) => version < StorageVersion::V3_6,
        Detected::Newer(_) => false,
        Detected::Unknown => true,
    }
}

/// Refuses a database of a newer release.
pub(crate) fn check_storage(store: &Store, server: Version, report: &mut Report) -> Result<(), Error> {
    match detect(store) {
        Detected::Newer(text) => Err(Error::StorageVersion(text)),
        Detected::Known(version) => {
            let text = version.text();
            let known: Version = text.parse().map_err(|_| Error::StorageVersion(text.to_owned()))?;
            if known.minor() > server.minor() {
                return Err(Error::StorageVersion(text.to_owned()));
            }
            report.storage_version = Some(text.to_owned());
            Ok(())
        }
        Detected::Unknown => {
            report.warnings.push("cannot detect storage schema version: missing term information".to_owned());
            Ok(())
        }
    }
}

/// Refuses a cluster whose members speak a newer version than this one.
pub(crate) fn check_cluster(server: Version, cluster: &Cluster) -> Result<(), Error> {
    match cluster.version().map(Version::minor) {
        Some(agreed) if server.minor() < agreed => {
            Err(Error::LowerThanCluster { server: server.minor(), cluster: agreed })
        }
        _ => Ok(()),
    }
}

fn detect(store: &Store) -> Detected {
    schema::detect(&|key| store.side(Bucket::Meta, key))
}

/// Index of the last entry up to `applied` at which another release would end if it read it, or 0. A snapshot must cover
/// it before the directory goes to such a release. It was wanted when the entry was applied, but the process may have
/// ended before it was made.
pub(super) fn last_obstacle(entries: &[Entry], cluster: &Cluster, applied: u64) -> u64 {
    let is_one = |entry: &&Entry| {
        entry.index() <= applied
            && (is_refused_removal(entry, cluster) || sets_higher_version(entry, cluster))
    };
    entries.iter().rev().find(is_one).map_or(0, Entry::index)
}

/// Whether an applied entry removes a member that is still there. It was the last voter, and the removal was refused.
/// Go's releases carry it out, and end.
fn is_refused_removal(entry: &Entry, cluster: &Cluster) -> bool {
    entry.r#type() == EntryType::EntryConfChange
        && ConfChange::decode(entry.data()).is_ok_and(|change| {
            change.r#type() == ConfChangeType::ConfChangeRemoveNode
                && cluster.member(change.node_id()).is_some()
        })
}

/// Whether an applied entry sets a higher cluster version than the present one. The cluster was downgraded after it. Go's
/// release of the present version ends when it reads that entry.
fn sets_higher_version(entry: &Entry, cluster: &Cluster) -> bool {
    let Some(present) = cluster.version().map(Version::minor) else { return false };
    if entry.r#type() != EntryType::EntryNormal || entry.data().is_empty() {
        return false;
    }
    let Ok(envelope) = Envelope::parse(entry.data()) else { return false };
    envelope.field == field::CLUSTER_VERSION_SET
        && ClusterVersionSetRequest::decode(envelope.body)
            .is_ok_and(|set| set.ver.parse::<Version>().is_ok_and(|version| version.minor() > present))
}

#[cfg(test)]
mod tests {
    use api::etcdserverpb::InternalRaftRequest;

    use super::*;
    use crate::membership::{ConfContext, Member};

    fn entry(index: u64, kind: EntryType, data: Vec<u8>) -> Entry {
        Entry { index: Some(index), term: Some(1), r#type: Some(kind.into()), data: Some(data.into()) }
    }

    /// A log with the refused removal of the last voter had come from Go's. It was applied here, and the process ended
    /// before the snapshot was made.
    #[test]
    fn a_snapshot_is_still_wanted_after_a_refused_removal() {
        let (add, remove) = (ConfChangeType::ConfChangeAddNode, ConfChangeType::ConfChangeRemoveNode);
        let mut cluster = Cluster::new(7, 1);
        let mut entries = Vec::new();
        for (index, (kind, id)) in (1..).zip([(add, 1), (add, 2), (remove, 2), (remove, 1)]) {
            let member = Member { id, peer_urls: vec![format!("http://m{id}:2380")], ..Member::default() };
            let change = ConfChange {
                r#type: Some(kind.into()),
                node_id: Some(id),
                context: Some(ConfContext { member, is_promote: false }.to_json()),
                id: None,
            };
            assert_eq!(cluster.apply_conf_change(&change, 1).is_err(), index == 4);
            entries.push(entry(index, EntryType::EntryConfChange, change.encode_to_vec()));
        }
        assert_eq!(last_obstacle(&entries, &cluster, 4), 4);
        assert_eq!(last_obstacle(&entries, &cluster, 3), 0, "whether it is refused is not known yet");
    }

    /// The process ended after a downgrade from 3.7 and before the snapshot that follows it. No later start made that
    /// snapshot, and Go's 3.6 ended at each start: `invalid downgrade`.
    #[test]
    fn a_snapshot_is_still_wanted_after_a_downgrade() {
        let mut cluster = Cluster::new(7, 1);
        let mut entries = vec![entry(1, EntryType::EntryNormal, Vec::new())];
        for (index, ver) in (2..).zip(["3.6.0", "3.7.0", "3.6.0"]) {
            let set = ClusterVersionSetRequest { ver: ver.to_owned() };
            let request = InternalRaftRequest { cluster_version_set: Some(set), ..Default::default() };
            entries.push(entry(index, EntryType::EntryNormal, request.encode_to_vec()));
            cluster.set_version(ver.parse().unwrap());
            assert_eq!(last_obstacle(&entries, &cluster, index), if index == 4 { 3 } else { 0 });
        }
    }
}
