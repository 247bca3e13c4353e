//! What a member tells the cluster about itself, and what a leader makes the cluster agree on.
//!
//! - Its name and client URLs: proposed after every start, again and again until they have been applied. Only
//!   then is the member ready.
//! - The cluster version: checked by the leader at the first commit of its term and every few seconds.
//!
//! Releases up to 3.5 propose both as requests of the v2 store, and a member of 3.4 crashes when it applies
//! anything else. A member that emulates 3.5 does as they do, because a member of 3.4 may be in its cluster, even if
//! the cluster version is 3.5: on the way back to 3.4 its members join such a cluster
//! (`--next-cluster-version-compatible`). Below that version every member does so that is not alone.

use api::etcdserverpb as pb;
use api::ids::RequestIds;
use api::membershippb::{Attributes, ClusterMemberAttrSetRequest, ClusterVersionSetRequest};
use api::version::Version;
use prost::Message;

use super::OwnRequest;
use crate::config::Config;
use crate::effect::ClusterVersions;
use crate::limits::VERSION_CHECK_NS;
use crate::membership::{Member, VERSION_PATH, v2_attributes_path};
use crate::raft::engine::convert::encode_request;
use crate::raft::state::State;
use crate::version::{is_before_3_5, next_cluster_version};

/// Field number in `InternalRaftRequest`.
const CLUSTER_VERSION_SET: u32 = 1300;
/// Field number in `InternalRaftRequest`.
const CLUSTER_MEMBER_ATTR_SET: u32 = 1301;

/// What this member announces, and how far it has come with that.
#[derive(Debug)]
pub(crate) struct Announce {
    attributes: Attributes,
    /// Whether it is proposed as requests of the v2 store, whatever the cluster version is.
    as_v2: bool,
    published: bool,
    /// Request id of the last attempt to publish. The next field says when another one is due.
    publish_id: u64,
    publish_again_ns: u64,
    versions: ClusterVersions,
    /// The cluster version that they call for, unless it is the present one. A leader asks for it after every input.
    next_version: Option<Version>,
    check_version_ns: u64,
}

impl Announce {
    pub(crate) fn new(config: &Config) -> Announce {
        Announce {
            attributes: Attributes {
                name: config.name.clone(),
                client_urls: config.advertise_client_urls.clone(),
            },
            as_v2: (config.version.major, config.version.minor) <= (3, 5),
            published: false,
            publish_id: 0,
            publish_again_ns: 0,
            versions: ClusterVersions::default(),
            next_version: None,
            check_version_ns: 0,
        }
    }

    /// Whether it is proposed as requests of the v2 store in a cluster of this version. A member that is alone tells
    /// nobody.
    fn is_v2_in(&self, cluster: Option<Version>, is_alone: bool) -> bool {
        self.as_v2 || (!is_alone && is_before_3_5(cluster))
    }

    /// An entry with this request id was applied. Returns whether it was the one that publishes this member.
    pub(crate) fn applied(&mut self, id: u64) -> bool {
        let this = id == self.publish_id && id != 0;
        if this {
            self.published = true;
            self.publish_id = 0;
        }
        this
    }

    /// Takes the current versions. When a downgrade begins, the leader acts on it at its next regular check,
    /// as in etcd. A second downgrade that is requested before then is refused because of the first.
    pub(crate) fn told(&mut self, versions: ClusterVersions, now_ns: u64) {
        if versions.downgrade.is_some() && self.versions.downgrade.is_none() {
            self.check_version_ns = now_ns + VERSION_CHECK_NS;
        }
        self.next_version = next_cluster_version(&versions);
        self.versions = versions;
    }

    pub(crate) fn check_version_now(&mut self) {
        self.check_version_ns = 0;
    }

    /// A snapshot is on its way to apply. It may contain the last attempt, whose entry this member then never applies.
    pub(crate) fn handle_pending_snapshot(&mut self) {
        self.publish_again_ns = 0;
    }

    /// The request that publishes this member, if an attempt is due.
    pub(crate) fn poll_publish(&mut self, ids: &RequestIds, state: &State) -> Option<OwnRequest> {
        if self.published || state.role.leader.is_none() || state.now().0 < self.publish_again_ns {
            return None;
        }
        let Attributes { name, client_urls } = self.attributes.clone();
        self.publish_id = ids.next();
        self.publish_again_ns = (state.now() + state.timing.request_timeout).0;
        Some(if self.is_v2_in(self.versions.cluster, state.raft.is_alone()) {
            let attributes = Member { name, client_urls, ..Member::default() }.attributes_json();
            v2_request(self.publish_id, v2_attributes_path(state.id().0), attributes)
        } else {
            let member_attributes = Some(Attributes { name, client_urls });
            let request = ClusterMemberAttrSetRequest { member_id: state.id().0, member_attributes };
            v3_request(self.publish_id, CLUSTER_MEMBER_ATTR_SET, &request)
        })
    }

    /// The leader raises the cluster version to what all members understand, and lowers it for a downgrade.
    pub(crate) fn poll_version(&mut self, ids: &RequestIds, state: &State) -> Option<OwnRequest> {
        let now_ns = state.now().0;
        let version = self.next_version?;
        if !state.leading.as_ref()?.has_committed() || now_ns < self.check_version_ns {
            return None;
        }
        self.check_version_ns = now_ns + VERSION_CHECK_NS;
        Some(if self.is_v2_in(Some(version), state.raft.is_alone()) {
            v2_request(ids.next(), VERSION_PATH.to_owned(), version.to_string())
        } else {
            v3_request(
                ids.next(),
                CLUSTER_VERSION_SET,
                &ClusterVersionSetRequest { ver: version.to_string() },
            )
        })
    }
}

fn v3_request(id: u64, field: u32, body: &impl Message) -> OwnRequest {
    OwnRequest { id, data: encode_request(id, None, field, &body.encode_to_vec()) }
}

fn v2_request(id: u64, path: String, value: String) -> OwnRequest {
    OwnRequest { id, data: v2_put(id, path, value).encode_to_vec().into() }
}

/// A write to the v2 store. Go writes unset fields as explicit zeros, so they are set here.
fn v2_put(id: u64, path: String, value: String) -> pb::Request {
    pb::Request {
        id: Some(id),
        method: Some("PUT".to_owned()),
        path: Some(path),
        val: Some(value),
        dir: Some(false),
        prev_value: Some(String::new()),
        prev_index: Some(0),
        prev_exist: None,
        expiration: Some(0),
        wait: Some(false),
        since: Some(0),
        recursive: Some(false),
        sorted: Some(false),
        quorum: Some(false),
        time: Some(0),
        stream: Some(false),
        refresh: None,
    }
}

#[cfg(test)]
mod tests {
    use api::version::{Minor, RELEASES};

    use super::*;

    /// One of three members of 3.4 was replaced without `--emulated-version=3.5`. It published itself with a request
    /// that came with 3.5. The other two ended, and could not start any more.
    #[test]
    fn members_of_3_4_are_told_in_their_own_form() {
        let [newest, _, oldest] =
            RELEASES.map(|version| Announce::new(&Config { version, ..Config::default() }));
        let is_v2 = |own: &Announce, cluster: &str| own.is_v2_in(cluster.parse().ok(), false);
        assert!(is_v2(&newest, "3.4.0") && is_v2(&oldest, "3.4.0") && is_v2(&oldest, "3.5.0"));
        assert!(!is_v2(&newest, "3.5.0") && !is_v2(&newest, "3.7.0"));
        assert!(!is_v2(&newest, "3.0.0") && !is_v2(&newest, ""), "it was just founded");
        assert!(!newest.is_v2_in(Some(Minor::new(3, 4).cluster()), true), "3.6 and 3.7 could not read it");
    }

    /// The expected bytes are from the log of a member of 3.5.35.
    #[test]
    fn a_write_to_the_v2_store_has_gos_bytes() {
        let gos = b"\x08\x82\xba\xdf\xd9\x91\xc0\xe8\xf8\xdd\x01\x12\x03PUT\x1a\n/0/version\"\x053.4.0(\x002\x008\x00H\x00P\x00X\x00`\x00h\x00p\x00x\x00\x80\x01\x00";
        let ours = v2_put(0xddf1_a201_1b37_dd02, VERSION_PATH.to_owned(), "3.4.0".to_owned());
        assert_eq!(pb::Request::decode(&gos[..]), Ok(ours.clone()));
        assert_eq!(ours.encode_to_vec(), gos);
    }
}
