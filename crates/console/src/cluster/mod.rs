//! What the console knows about the cluster.
//!
//! `monitor.rs` polls each member (`probe.rs`) through `connection.rs` and publishes a [`Cluster`]. `health.rs` and
//! `accounting.rs` summarize it, `journal.rs` records how it changes, `past.rs` adds the members' flight recorders, and
//! `checkup.rs` runs `doctor`.

pub(crate) mod accounting;
pub(crate) mod checkup;
pub(crate) mod connection;
pub(crate) mod health;
mod journal;
pub(crate) mod monitor;
pub(crate) mod past;
pub(crate) mod probe;

use std::collections::BTreeSet;
use std::fmt;
use std::rc::Rc;
use std::time::{SystemTime, UNIX_EPOCH};

use probe::{Alarm, Status, Unavailable};
use usage::report::Report;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct MemberId(pub(crate) u64);

impl fmt::Display for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}", self.0)
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Member {
    pub(crate) id: MemberId,
    /// Its ID if the name is not known.
    pub(crate) name: String,
    /// Empty if it is not known.
    pub(crate) endpoint: String,
    pub(crate) is_learner: bool,
    pub(crate) status: Result<Status, Unavailable>,
    /// Its last few usage reports, the oldest first; at least one.
    pub(crate) usage: Result<Vec<Rc<Report>>, Unavailable>,
}

/// The result of one round of polling.
#[derive(Debug, Default)]
pub(crate) struct Cluster {
    /// False until the first round has finished.
    pub(crate) is_polled: bool,
    /// Sorted by name.
    pub(crate) members: Vec<Member>,
    /// Whether `members` comes from the member list.
    pub(crate) has_member_list: bool,
    /// The given endpoints that lead to no member, each with the reason.
    pub(crate) strays: Vec<(String, Unavailable)>,
}

impl Cluster {
    pub(crate) fn responding(&self) -> impl Iterator<Item = (&Member, &Status)> {
        self.members.iter().filter_map(|member| Some((member, member.status.as_ref().ok()?)))
    }

    pub(crate) fn member(&self, id: MemberId) -> Option<&Member> {
        self.members.iter().find(|member| member.id == id)
    }

    pub(crate) fn name_of(&self, id: MemberId) -> String {
        self.member(id).map_or_else(|| id.to_string(), |member| member.name.clone())
    }

    /// Whether the given endpoints that do not respond can account for all members whose address is not known.
    pub(crate) fn strays_cover_unknown_members(&self) -> bool {
        let is_unknown = |member: &&Member| matches!(member.status, Err(Unavailable::AddressUnknown));
        (1..=self.strays.len()).contains(&self.members.iter().filter(is_unknown).count())
    }

    pub(crate) fn has_leader(&self) -> bool {
        self.responding().any(|(_, status)| status.has_leader)
    }

    /// The leader of the newest term in which a member names one.
    pub(crate) fn leader(&self) -> Option<MemberId> {
        self.responding()
            .filter_map(|(_, status)| Some((status.term, status.leader?)))
            .max()
            .map(|(_, id)| id)
    }

    pub(crate) fn term(&self) -> Option<u64> {
        self.responding().filter_map(|(_, status)| status.term).max()
    }

    /// The leader if it responds; otherwise the member that has applied the most.
    pub(crate) fn most_current(&self) -> Option<(&Member, &Status)> {
        let leader = self.leader();
        self.responding()
            .max_by_key(|(member, status)| (Some(member.id) == leader, !member.is_learner, status.applied))
    }

    pub(crate) fn alarms(&self) -> BTreeSet<Alarm> {
        self.responding().flat_map(|(_, status)| status.alarms.iter().copied()).collect()
    }
}

pub(crate) fn unix_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}
