//! Creates and counts the ids of members that autopilot adds. [`api::autopilot_id`] describes their format.

pub use api::autopilot_id::{Role, is_autopilot, promotes_itself};
use api::autopilot_id::{head, with_checksum};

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
