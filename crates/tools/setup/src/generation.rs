//! Keeps apart the members of clusters that share a CA, such as a restored cluster and the one that it replaces.
//!
//! The cluster ID rejects an old member that has its data. One with an empty directory knows no ID, and would join
//! whichever cluster responds at its old peers' addresses. Each generation therefore has its own name in the members'
//! certificates, and the peer port accepts only that name.

use serde::{Deserialize, Serialize};

use crate::authority::MEMBER;

/// 0 for the cluster that created the CA. Otherwise the time of the cluster's creation, in Unix milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Generation(pub u64);

impl Generation {
    pub(crate) fn is_first(self) -> bool {
        self == Generation::default()
    }

    /// A later generation, even if this host's clock is behind.
    pub(crate) fn next(self) -> Generation {
        Generation(crate::now_millis().unsigned_abs().max(self.0.saturating_add(1)))
    }

    /// The common name of the members. No user's name has a colon.
    pub(crate) fn member_name(self) -> String {
        if self.is_first() { MEMBER.to_owned() } else { format!("{MEMBER}:{}", self.0) }
    }
}
