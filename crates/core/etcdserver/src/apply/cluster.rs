//! Applies changes of members, versions and member attributes.

use std::ops::RangeInclusive;
use std::sync::Arc;

use api::error::ErrorCode;
use api::membershippb as mpb;
use api::version::{Minor, Version};
use api::{etcdserverpb as pb, raftpb};
use bytes::Bytes;
use prost::Message;

use super::policy::field;
use super::reply::Reply;
use super::{Applier, Context, Error, Failure, Turn, decode};
use crate::membership::{Cluster, ConfEffect, Member, conf_state_json};
use planted::Fault;

/// Cluster versions at which a member may still put v2 requests into the log. 3.0 only means that the version is not
/// decided yet.
const V2_WRITERS: RangeInclusive<Minor> = Minor::new(3, 1)..=Minor::new(3, 5);

/// A member as clients see it.
pub fn shown(member: &Member) -> pb::Member {
    pb::Member {
        id: member.id,
        name: member.name.clone(),
        peer_ur_ls: member.peer_urls.clone(),
        client_ur_ls: member.client_urls.clone(),
        is_learner: member.is_learner,
    }
}

/// All members as clients see them, by id.
pub fn shown_members(cluster: &Cluster) -> Vec<pb::Member> {
    cluster.members().map(shown).collect()
}

impl Applier {
    /// Applies requests with the field numbers 1300 to 1302, which members propose themselves.
    pub(super) fn cluster_request(&mut self, at: Context<'_>, out: &mut Turn<'_>) -> Result<Reply, Failure> {
        match at.envelope.field {
            field::CLUSTER_VERSION_SET => {
                let request: mpb::ClusterVersionSetRequest = decode(at)?;
                self.set_cluster_version(&request.ver, at.index, out)?;
            }
            field::MEMBER_ATTR_SET => {
                let request: mpb::ClusterMemberAttrSetRequest = super::auth::decode(at)?;
                let attributes = request.member_attributes.unwrap_or_default();
                self.set_attributes(request.member_id, &attributes.name, &attributes.client_urls, out);
            }
            _ => {
                let request: mpb::DowngradeInfoSetRequest = decode(at)?;
                let side = Arc::make_mut(&mut self.cluster).set_downgrade(request.enabled, &request.ver);
                self.write_side(side);
                out.cluster_changed = true;
            }
        }
        Ok(Reply::Nothing)
    }

    pub(super) fn set_cluster_version(
        &mut self,
        text: &str,
        index: u64,
        out: &mut Turn<'_>,
    ) -> Result<(), Failure> {
        let version: Version = text.parse().map_err(|_| Error::Entry {
            index,
            reason: format!("sets the invalid cluster version {text:?}"),
        })?;
        let before = self.cluster.version().map(Version::minor);
        let (side, lowered) = Arc::make_mut(&mut self.cluster).set_version(version);
        self.write_side(side);
        out.cluster_changed = true;
        // Members of these releases put v2 requests into the log. Go's 3.7.0 to 3.7.3 end at each start while one of
        // them comes after the newest snapshot. Now none of these members is left.
        let was_last_v2 =
            before.is_some_and(|before| V2_WRITERS.contains(&before)) && version.minor() > *V2_WRITERS.end();
        out.force_snapshot |= lowered || was_last_v2;
        Ok(())
    }

    pub(super) fn set_attributes(&mut self, id: u64, name: &str, client_urls: &[String], out: &mut Turn<'_>) {
        // Go panics if the id never belonged to a member. Such an entry has no effect on any state here, and
        // all members skip it alike.
        let Ok(side) = Arc::make_mut(&mut self.cluster).update_attributes(id, name, client_urls) else {
            return;
        };
        // Only for a removed member is there nothing to store.
        if side.is_empty() {
            out.late_attributes.push(id);
        }
        self.write_side(side);
        out.cluster_changed = true;
    }

    /// Applies a membership change: checks it against the members, records it and passes it on to raft. Raft
    /// is told that a refused change changes nothing.
    pub(super) fn conf_change(&mut self, index: u64, data: Bytes, out: &mut Turn<'_>) -> Result<(), Error> {
        let change = raftpb::ConfChange::decode(data).map_err(|error| Error::Entry {
            index,
            reason: format!("is not a valid membership change: {error}"),
        })?;
        let was_removed = self.cluster.is_removed(change.node_id());
        let max_learners = self.recorded.limit_for(&change, self.settings.max_learners);
        let applied = Arc::make_mut(&mut self.cluster).apply_conf_change(&change, max_learners);
        // Another limit would have decided otherwise, so the WAL must record the outcome for a replay.
        out.force_snapshot |= match &applied {
            Ok((ConfEffect::Added(member), _)) => member.is_learner && self.cluster.learners() > 1,
            other => matches!(other, Err(ErrorCode::TooManyLearners)),
        };
        let told = match &applied {
            Ok((effect, _)) => Ok(effect.clone()),
            Err(_) if was_removed => Err("membership: ID removed"),
            Err(code) => Err(code.inner()),
        };
        // So the removal of the last voter is refused. Go's releases end at such an entry, and at every start while it
        // comes after the newest snapshot.
        out.force_snapshot |= matches!(applied, Err(ErrorCode::MemberNotEnoughStarted));
        let reply = applied.map(|(effect, side)| {
            if !(Fault::PromotionNotStored.is_on() && matches!(effect, ConfEffect::Promoted(_))) {
                self.write_side(side);
            }
            self.store.set_conf_state(conf_state_json(&self.cluster.conf_state()));
            out.cluster_changed = true;
            let added = match effect {
                ConfEffect::Added(member) => Some(shown(&member)),
                ConfEffect::Promoted(_) | ConfEffect::Updated(_) | ConfEffect::Removed(_) => None,
            };
            Reply::Members { added, members: Arc::new(shown_members(&self.cluster)) }
        });
        out.conf.push((self.cluster.conf_applied(index, &change, told.is_err()), told));
        // The entries of the founders have no id, because nobody waits for them.
        if change.id() != 0 {
            out.replies.push((change.id(), reply.map_err(Into::into)));
        }
        Ok(())
    }
}
