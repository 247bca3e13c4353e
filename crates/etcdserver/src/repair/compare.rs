//! Decides what a comparison of hashes says about this member's data.
//!
//! Two different hashes do not show which member is right, so only a majority of the voters decides. One mismatch is
//! confirmed by a second comparison before it takes effect.

use std::collections::BTreeMap;

use planted::Fault;

use crate::membership::Cluster;

/// The result of a comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// A majority of the voters has this member's hash.
    Confirmed,
    /// No hash has a majority.
    Undecided,
    /// A majority of the voters has another hash, for the first time.
    Suspected,
    /// The same happened in the previous comparison. This member's database must be replaced.
    Outvoted,
}

/// The comparisons of one member.
#[derive(Debug, Default)]
pub struct Comparisons {
    is_suspected: bool,
}

impl Comparisons {
    /// Judges this member's hash. `peers` holds the hashes of other members for the same revision and compact revision.
    pub fn judge(&mut self, cluster: &Cluster, own: u32, peers: &BTreeMap<u64, u32>) -> Verdict {
        let voters = cluster.conf_state().voters;
        let hash_of = |id: &u64| if *id == cluster.local_id() { Some(own) } else { peers.get(id).copied() };
        let hashes: Vec<u32> = voters.iter().filter_map(hash_of).collect();
        let has_majority = |hash: &&u32| {
            hashes.iter().filter(|other| other == hash).count() > voters.len() / 2
                || (Fault::OneMismatchDecides.is_on() && **hash != own)
        };
        let verdict = match hashes.iter().find(has_majority) {
            None => Verdict::Undecided,
            Some(hash) if *hash == own => Verdict::Confirmed,
            Some(_) if self.is_suspected => Verdict::Outvoted,
            Some(_) => Verdict::Suspected,
        };
        self.is_suspected = matches!(verdict, Verdict::Suspected | Verdict::Outvoted);
        verdict
    }
}

#[cfg(test)]
mod tests {
    use super::Verdict::{Confirmed, Outvoted, Suspected, Undecided};
    use super::*;
    use crate::membership::{Member, V2Membership};

    #[test]
    fn only_a_majority_of_voters_decides_and_a_mismatch_must_repeat() {
        let member = |id| (id, Member { id, is_learner: id > 3, ..Member::default() });
        let mut cluster = Cluster::new(1, 1);
        cluster
            .reconcile(&V2Membership { members: (1..=4).map(member).collect(), ..V2Membership::default() });
        let mut comparisons = Comparisons::default();
        for (peers, verdict) in [
            (&[(2, 7), (3, 8)][..], Confirmed),
            (&[(2, 8), (4, 8)], Undecided),
            (&[(2, 8), (3, 9), (4, 7)], Undecided),
            (&[(2, 8), (3, 8)], Suspected),
            (&[], Undecided),
            (&[(2, 8), (3, 8)], Suspected),
            (&[(2, 8), (3, 8)], Outvoted),
        ] {
            assert_eq!(
                comparisons.judge(&cluster, 7, &peers.iter().copied().collect()),
                verdict,
                "{peers:?}"
            );
        }
    }
}
