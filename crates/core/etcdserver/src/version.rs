//! How a cluster chooses its version.

use api::version::{MIN_CLUSTER, Minor, Version};

use crate::effect::ClusterVersions;

/// This release brought new requests into the log. Older members end when they find one there, and at each start again.
const V3_5: Minor = Minor::new(3, 5);

/// Whether members before 3.5 may be in a cluster of this version. A new cluster has no version, or 3.0, until all its
/// members have told theirs.
pub fn is_before_3_5(cluster: Option<Version>) -> bool {
    cluster.map(Version::minor).is_some_and(|cluster| cluster > MIN_CLUSTER.minor() && cluster < V3_5)
}

/// Whether a cluster of version `from` can be downgraded to `target`. Members of 3.5 know the downgrade to 3.4, but end
/// when the cluster version follows it, and do not start again before it is cancelled.
pub fn can_go_down(from: Minor, target: Minor) -> bool {
    target >= V3_5 && from.one_down() == Some(target)
}

/// The cluster version that a leader should propose now, if any.
///
/// - Not set yet: the lowest server version, as `x.y.0`. If a member was asked and did not report its
///   version, the oldest cluster version there is.
/// - Downgrade in progress: its target, if that is exactly one minor below both the cluster version and the
///   lowest server version.
/// - A member of 3.4 in a cluster of 3.5: 3.4, as a leader of either release decides. On the way back its members join
///   such a cluster (`--next-cluster-version-compatible`), and the others must consider them.
/// - Otherwise the cluster version only rises, to the lowest server version.
pub fn next_cluster_version(versions: &ClusterVersions) -> Option<Version> {
    if !versions.are_asked {
        return None;
    }
    let lowest = versions.lowest_server.map(Version::minor);
    let Some(current) = versions.cluster else {
        return Some(lowest.map_or(MIN_CLUSTER, Minor::cluster));
    };
    let lowest = lowest?;
    if let Some(target) = versions.downgrade {
        let fits = can_go_down(current.minor(), target) && can_go_down(lowest, target);
        return fits.then(|| target.cluster());
    }
    let is_way_back = current.minor() == V3_5 && V3_5.one_down() == Some(lowest);
    (lowest > current.minor() || is_way_back).then(|| lowest.cluster())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(cluster: Option<u32>, lowest: Option<u32>, downgrade: Option<u32>) -> Option<String> {
        let version = |minor| Minor::new(3, minor).cluster();
        next_cluster_version(&ClusterVersions {
            cluster: cluster.map(version),
            lowest_server: lowest.map(|minor| Version { patch: 2, ..version(minor) }),
            are_asked: true,
            downgrade: downgrade.map(|minor| Minor::new(3, minor)),
        })
        .map(|version| version.to_string())
    }

    #[test]
    fn a_new_cluster_takes_the_lowest_server_version() {
        assert_eq!(of(None, Some(7), None).as_deref(), Some("3.7.0"));
        assert_eq!(of(None, Some(5), None).as_deref(), Some("3.5.0"));
        assert_eq!(of(None, None, None).as_deref(), Some("3.0.0"));
        assert_eq!(next_cluster_version(&ClusterVersions::default()), None, "nobody has been asked yet");
    }

    #[test]
    fn the_cluster_version_rises_any_number_of_minors_and_never_falls_by_itself() {
        assert_eq!(of(Some(5), Some(7), None).as_deref(), Some("3.7.0"));
        assert_eq!(of(Some(0), Some(7), None).as_deref(), Some("3.7.0"));
        assert_eq!(of(Some(7), Some(7), None), None);
        assert_eq!(of(Some(7), Some(6), None), None);
        assert_eq!(of(Some(6), None, None), None);
    }

    #[test]
    fn a_downgrade_lowers_the_cluster_version_once_by_one_minor() {
        assert_eq!(of(Some(7), Some(7), Some(6)).as_deref(), Some("3.6.0"));
        assert_eq!(of(Some(6), Some(7), Some(6)), None, "done");
        assert_eq!(of(Some(7), Some(7), Some(5)), None, "too far");
        assert_eq!(
            of(Some(7), Some(6), Some(6)),
            None,
            "a server is there already, so the job began elsewhere"
        );
        assert_eq!(of(Some(6), Some(7), None).as_deref(), Some("3.7.0"), "cancelled: up again");
    }

    /// Go's members of 3.5 accept `downgrade enable 3.4`, and nothing comes of it. When one of ours led them, the
    /// cluster version followed. They all ended, and could not start any more.
    #[test]
    fn a_downgrade_ends_at_3_5() {
        let of_minors = |from, target| can_go_down(Minor::new(3, from), Minor::new(3, target));
        assert!(of_minors(7, 6) && of_minors(6, 5) && !of_minors(5, 4) && !of_minors(7, 5));
        assert_eq!(of(Some(5), Some(5), Some(4)), None);
        assert_eq!(of(Some(5), Some(4), Some(4)), None);
    }

    /// The version stayed at 3.5, so nothing was done for the sake of the older members.
    #[test]
    fn a_member_of_3_4_takes_a_cluster_of_3_5_back() {
        assert_eq!(of(Some(5), Some(4), None).as_deref(), Some("3.4.0"));
        assert_eq!(of(Some(4), Some(4), None), None);
        assert_eq!(of(Some(4), Some(5), None).as_deref(), Some("3.5.0"));
        assert_eq!(of(Some(5), Some(3), None), None);
        assert_eq!(of(Some(6), Some(5), None), None);
        let known = [None, Some(0), Some(3), Some(4), Some(5), Some(7)];
        let older = known.map(|minor| is_before_3_5(minor.map(|minor| Minor::new(3, minor).cluster())));
        assert_eq!(older, [false, false, true, true, false, false]);
    }
}
