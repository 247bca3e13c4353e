//! The ids of members that autopilot adds.
//!
//! The database may hold no record that upstream etcd lacks, but every member knows all current and removed ids. So
//! the id itself shows that autopilot added the member, when, and why:
//!
//! | Bits | Content |
//! |---|---|
//! | 63 to 44 | The minute of creation, modulo about two years |
//! | 43 | Whether the member replaces one that lost its data |
//! | 42 to 32 | A counter that makes the id unique |
//! | 31 to 0 | A checksum of the other bits and the [`Role`] |

use sha1::{Digest, Sha1};

use crate::Now;
use crate::membership::Cluster;
use crate::now::SECOND;

const MINUTES: u32 = 1 << 20;
const COUNTER_BITS: u32 = 11;
const MINUTES_PER_HOUR: u32 = 60;

/// Why a member was added.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// It is new.
    Join,
    /// It takes the place of a member that has lost its data.
    Replacement,
}

/// What a member that autopilot adds is meant to be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// It promotes itself.
    Voter,
    /// It replaces an operator's learner. Older versions take its id for an operator's, so they do not promote it either.
    Learner,
}

/// Whether autopilot added the member with this id.
#[must_use]
pub fn is_autopilot(id: u64) -> bool {
    promotes_itself(id) || id == with_checksum(head(id), Role::Learner)
}

/// Whether autopilot added the member with this id to become a voter.
#[must_use]
pub fn promotes_itself(id: u64) -> bool {
    id == with_checksum(head(id), Role::Voter)
}

/// An id that no member of the cluster has had. `None` if all ids of this minute are taken.
pub fn unused(cluster: &Cluster, purpose: Purpose, role: Role, now: Now) -> Option<u64> {
    let first = ((minute(now) << 1) | u32::from(purpose == Purpose::Replacement)) << COUNTER_BITS;
    let mut ids = (0..1 << COUNTER_BITS).map(|counter| with_checksum(first | counter, role));
    ids.find(|id| cluster.member(*id).is_none() && !cluster.is_removed(*id))
}

/// How many of these ids were created for this purpose within an hour of `now`. Later ones count too, because the
/// clocks of members differ.
pub fn count_recent(ids: impl Iterator<Item = u64>, purpose: Purpose, now: Now) -> usize {
    let is_recent = |id: &u64| {
        let (minute_of_id, is_replacement) =
            (head(*id) >> (COUNTER_BITS + 1), (head(*id) >> COUNTER_BITS) & 1 == 1);
        let age = minute(now).wrapping_sub(minute_of_id) % MINUTES;
        is_replacement == (purpose == Purpose::Replacement) && age.min(MINUTES - age) <= MINUTES_PER_HOUR
    };
    ids.filter(is_recent).filter(|id| is_autopilot(*id)).count()
}

fn minute(now: Now) -> u32 {
    (now.wall_ns / (60 * SECOND) % u64::from(MINUTES)) as u32
}

fn head(id: u64) -> u32 {
    (id >> 32) as u32
}

fn with_checksum(head: u32, role: Role) -> u64 {
    let salt = match role {
        Role::Voter => "mainstay-autopilot",
        Role::Learner => "mainstay-autopilot-learner",
    };
    let digest = Sha1::new().chain_update(salt).chain_update(head.to_be_bytes()).finalize();
    digest.iter().take(4).fold(u64::from(head), |id, byte| (id << 8) | u64::from(*byte))
}
