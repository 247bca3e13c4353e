//! Finds out whether the cluster can spare a running member while its database is repaired.
//!
//! A member reports [`Health::Corrupt`] before it polls the others, and counts only healthy voters. So of two members that
//! find corruption at the same time, at least one sees the other, and they never both leave a quorum that needs one of
//! them. Until it may leave, a member keeps serving, and only requests that read corrupt data fail.

use std::collections::BTreeMap;

use planted::Fault;

use super::Delay;
use crate::membership::Cluster;

/// What a member reports to its peers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Health {
    /// It follows a leader and knows of no corruption.
    #[default]
    Healthy,
    /// It cannot be relied on, and is not about to repair itself.
    Unhealthy,
    /// Its database is corrupt, and it waits for its turn.
    Corrupt,
    /// It has stopped serving, or is about to, and replaces its database.
    Repairing,
}

impl Health {
    /// The name in responses to peers and in the status.
    pub fn name(self) -> &'static str {
        match self {
            Health::Healthy => "healthy",
            Health::Unhealthy => "unhealthy",
            Health::Corrupt => "corrupt",
            Health::Repairing => "repairing",
        }
    }

    /// The inverse of [`Health::name`]. A name of a later release counts as unhealthy.
    pub fn of_name(name: &str) -> Health {
        let known = [Health::Healthy, Health::Corrupt, Health::Repairing];
        known.into_iter().find(|health| health.name() == name).unwrap_or(Health::Unhealthy)
    }
}

/// Whether this member, whose database is corrupt, may stop for a repair. `peers` holds the responses to a poll that began
/// after it first reported [`Health::Corrupt`]; members that did not respond are left out.
pub fn may_quarantine(cluster: &Cluster, peers: &BTreeMap<u64, Health>) -> Result<(), Delay> {
    let own = cluster.local_id();
    let voters = || cluster.members().filter(|member| !member.is_learner);
    let healthy = voters().filter(|voter| voter.id != own && peers.get(&voter.id) == Some(&Health::Healthy));
    if healthy.count() <= voters().count() / 2 && !Fault::QuarantineWithoutQuorum.is_on() {
        return Err(Delay::NoQuorum);
    }
    let goes_first = |(id, health): &(&u64, &Health)| {
        **health == Health::Repairing || (**health == Health::Corrupt && **id < own)
    };
    peers.iter().find(goes_first).map_or(Ok(()), |(id, _)| Err(Delay::OtherMember(*id)))
}

#[cfg(test)]
mod tests {
    use super::Health::{Corrupt, Healthy, Repairing, Unhealthy};
    use super::*;
    use crate::membership::{Member, V2Membership};

    /// The cluster as member 2 knows it. Members above `voters` are learners.
    fn cluster(voters: u64) -> Cluster {
        let member = |id| (id, Member { id, is_learner: id > voters, ..Member::default() });
        let mut cluster = Cluster::new(1, 2);
        cluster
            .reconcile(&V2Membership { members: (1..=6).map(member).collect(), ..V2Membership::default() });
        cluster
    }

    fn decide(voters: u64, peers: &[(u64, Health)]) -> Result<(), Delay> {
        may_quarantine(&cluster(voters), &peers.iter().copied().collect())
    }

    #[test]
    fn a_member_leaves_only_a_healthy_quorum_of_other_voters() {
        assert_eq!(decide(3, &[(1, Healthy), (3, Healthy)]), Ok(()));
        for third in [Unhealthy, Corrupt, Repairing] {
            assert_eq!(decide(3, &[(1, Healthy), (3, third), (4, Healthy)]), Err(Delay::NoQuorum));
        }
        assert_eq!(decide(3, &[(1, Healthy), (2, Healthy)]), Err(Delay::NoQuorum));
        assert_eq!(decide(2, &[(1, Healthy)]), Err(Delay::NoQuorum));
        assert_eq!(decide(4, &[(1, Healthy), (3, Healthy)]), Err(Delay::NoQuorum));
        assert_eq!(decide(1, &[(1, Healthy)]), Ok(()), "a learner");
    }

    #[test]
    fn members_are_repaired_one_at_a_time() {
        let with = |first, last| decide(5, &[(1, first), (3, Healthy), (4, Healthy), (5, last)]);
        assert_eq!(with(Corrupt, Healthy), Err(Delay::OtherMember(1)));
        assert_eq!(with(Healthy, Repairing), Err(Delay::OtherMember(5)));
        assert_eq!((with(Healthy, Corrupt), with(Unhealthy, Healthy)), (Ok(()), Ok(())));
    }
}
