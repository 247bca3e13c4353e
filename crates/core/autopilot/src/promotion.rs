//! A learner that autopilot added proposes its own promotion, so the leader may be an upstream member.
//!
//! A linearizable read that succeeds on the learner proves that a quorum is alive and that the learner has applied
//! everything that was committed. That quorum and the learner are also a quorum after the promotion.

use api::raftpb::{ConfChange, ConfChangeType};

use super::id;
use etcdserver::Now;
use etcdserver::membership::{Cluster, ConfContext, Member};

/// For how long a learner has kept up with the leader.
#[derive(Clone, Copy, Debug)]
pub struct Promotion {
    after_ns: u64,
    stable_since_ns: Option<u64>,
}

impl Promotion {
    /// A learner that must keep up for `after_ns` without interruption.
    #[must_use]
    pub fn new(after_ns: u64) -> Promotion {
        Promotion { after_ns, stable_since_ns: None }
    }

    /// Whether this member was added by autopilot to become a voter, and is not known to be one yet.
    #[must_use]
    pub fn is_pending(cluster: &Cluster) -> bool {
        id::promotes_itself(cluster.local_id()) && cluster.local().is_none_or(|member| member.is_learner)
    }

    /// A linearizable read has failed or was slow, or the disk is full.
    pub fn fell_behind(&mut self) {
        self.stable_since_ns = None;
    }

    /// A linearizable read has succeeded in time. Returns the promotion if it is due.
    pub fn kept_up(&mut self, cluster: &Cluster, now: Now) -> Option<ConfChange> {
        let since_ns = *self.stable_since_ns.get_or_insert(now.mono_ns);
        let is_due = Promotion::is_pending(cluster)
            && cluster.local().is_some_and(Member::is_started)
            && cluster.may_promote()
            && now.mono_ns.saturating_sub(since_ns) >= self.after_ns;
        let member = Member { id: cluster.local_id(), ..Member::default() };
        is_due.then(|| ConfChange {
            r#type: Some(ConfChangeType::ConfChangeAddNode as i32),
            node_id: Some(member.id),
            context: Some(ConfContext { member, is_promote: true }.to_json()),
            id: None,
        })
    }
}
