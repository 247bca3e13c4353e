//! The facts that `top` and the console show, together with the verdict of the rules.

use std::collections::BTreeSet;
use std::rc::Rc;

use api::etcdserverpb::{AlarmMember, AlarmType};
use tokio::time::Instant;
use usage::report::Report;

use crate::facts::{self, Cluster, Contact, Denial, HashError, Observation, Problem, Responder};
use crate::rules::health::available;
use crate::rules::membership::entries_behind;
use crate::{Certificate, Finding, Health, Latency, Link, MemberId, Sample, Server, Unavailable};

/// The result of one round of polling. The default stands for a cluster that has not been polled yet.
#[derive(Debug, Default)]
pub struct Overview {
    /// `None` before the first poll.
    pub health: Option<Health>,
    /// The worst first.
    pub findings: Vec<Finding>,
    /// Sorted by name.
    pub members: Vec<Member>,
    /// Whether `members` comes from the member list.
    pub has_member_list: bool,
    /// The given endpoints that lead to no member, each with the reason.
    pub strays: Vec<(String, Unavailable)>,
    /// The leader of the newest term in which a member names one.
    pub leader: Option<MemberId>,
    /// The active alarms.
    pub alarms: BTreeSet<Alarm>,
    /// The certificates that clients have recently used, the most urgent first. Empty without the root role.
    pub client_certificates: Vec<crate::UsedCertificate>,
    /// Whether [`crate::Monitor::examine`] may supply hashes that are missing.
    pub needs_examination: bool,
}

/// A member of the cluster.
#[derive(Clone, Debug)]
pub struct Member {
    /// Its ID.
    pub id: MemberId,
    /// Its ID if the name is not known.
    pub name: String,
    /// Empty if it is not known.
    pub endpoint: String,
    /// Whether it does not vote.
    pub is_learner: bool,
    /// Whether it is known to store writes and to serve correct data.
    pub is_available: bool,
    /// What it has reported about itself.
    pub status: Result<Status, Unavailable>,
    /// Its last few usage reports, the oldest first; at least one.
    pub usage: Result<Vec<Sample<Rc<Report>>>, Unavailable>,
}

/// An active alarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Alarm {
    /// NOSPACE or CORRUPT.
    pub kind: AlarmType,
    /// The member that it is about.
    pub member: MemberId,
}

/// The state of a member that responds.
#[derive(Clone, Debug, Default)]
pub struct Status {
    /// When it arrived. While a member's poll is late, rounds repeat its previous status.
    pub received: Option<Instant>,
    /// Its etcd version.
    pub version: String,
    /// `None` if its metrics cannot be read.
    pub server: Option<Server>,
    /// The leader that it knows.
    pub leader: Option<MemberId>,
    /// `None` if the Status RPC is denied, so that its alarms are not known either.
    pub term: Option<u64>,
    /// The errors in its Status response.
    pub errors: Vec<String>,
    /// How many of the entries that were committed at an earlier poll it has still not applied.
    pub lag: u64,
    /// Its applied index.
    pub applied: u64,
    /// The revision of its store.
    pub revision: i64,
    /// The size of its database file.
    pub db_bytes: u64,
    /// The part of that file that is not free.
    pub db_bytes_in_use: u64,
    /// `None` if it is disabled or not known.
    pub quota: Option<u64>,
    /// `None` if its metrics cannot be read.
    pub metrics: Option<Figures>,
    /// The peers to which it has tried a new connection.
    pub links: Vec<Link>,
    /// Those whose expiry is known.
    pub certificates: Vec<Certificate>,
    /// Whether these are all of its certificates.
    pub reports_certificates: bool,
}

/// Metrics for tables and charts. Counters are totals since the member started.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Figures {
    /// Range requests.
    pub reads: u64,
    /// Puts and deletes.
    pub writes: u64,
    /// Of the reads that clients sent to this member.
    pub read_latency: Latency,
    /// Of the writes that clients sent to this member.
    pub write_latency: Latency,
    /// User and system CPU time.
    pub cpu_seconds: Option<f64>,
    /// When the counters began, in Unix seconds.
    pub process_start: Option<i64>,
    /// Syncs of the WAL.
    pub wal_syncs: u64,
    /// Their total duration.
    pub wal_sync_us: u64,
    /// Keys in the store.
    pub keys: u64,
    /// Open watchers.
    pub watchers: u64,
    /// Those of them that are behind.
    pub slow_watchers: u64,
    /// Resident memory.
    pub memory_bytes: u64,
    /// The revision of the last compaction.
    pub compact_revision: i64,
    /// Whether its disk is full.
    pub is_disk_full: bool,
}

impl Overview {
    pub(crate) fn of(cluster: &Cluster, findings: Vec<Finding>) -> Overview {
        let available = available(cluster);
        let describe = |member: &facts::Member| {
            let responder = cluster.responder(member).ok_or_else(|| reason(cluster, member));
            let usage = |Observation { activity, .. }: &Observation| {
                activity.missing.clone().map_or_else(|| Ok(activity.reports.all().to_vec()), Err)
            };
            Some(Member {
                id: member.id?,
                name: member.name.clone(),
                endpoint: member.endpoint.clone(),
                is_learner: member.is_learner,
                is_available: available.contains(&member.id?),
                status: responder.clone().map(|one| Status::of(cluster, one)),
                usage: responder.and_then(|one| usage(one.seen)),
            })
        };
        let mut members: Vec<Member> = cluster.members.iter().filter_map(describe).collect();
        members.sort_by(|one, other| one.name.cmp(&other.name));
        let strays = cluster.members.iter().filter(|member| member.id.is_none());
        let alarm = |one: &AlarmMember| {
            Some(Alarm { kind: AlarmType::try_from(one.alarm).ok()?, member: MemberId(one.member_id) })
        };
        let was_compacting = cluster.responders().any(|one| one.seen.hash == Some(Err(HashError::Compacted)));
        let health = Health::of(cluster, &findings);
        Overview {
            needs_examination: cluster.lacks_hashes() || was_compacting && health.errors == 0,
            health: Some(health),
            findings,
            members,
            has_member_list: cluster.has_member_list,
            strays: strays.map(|stray| (stray.endpoint.clone(), reason(cluster, stray))).collect(),
            leader: cluster.leader(),
            client_certificates: crate::client_certificates::of(cluster),
            alarms: cluster.alarms.iter().filter_map(alarm).collect(),
        }
    }

    /// Whether this is the result of a poll.
    pub fn is_polled(&self) -> bool {
        self.health.is_some()
    }

    /// The members that have returned a status.
    pub fn responding(&self) -> impl Iterator<Item = (&Member, &Status)> {
        self.members.iter().filter_map(|member| Some((member, member.status.as_ref().ok()?)))
    }

    /// The member with this ID.
    pub fn member(&self, id: MemberId) -> Option<&Member> {
        self.members.iter().find(|member| member.id == id)
    }

    /// The member's name, or else the ID.
    pub fn name_of(&self, id: MemberId) -> String {
        self.member(id).map_or_else(|| id.to_string(), |member| member.name.clone())
    }

    /// Whether the given endpoints that do not respond can account for all members whose address is not known.
    pub fn strays_cover_unknown_members(&self) -> bool {
        let is_unknown = |member: &&Member| matches!(member.status, Err(Unavailable::AddressUnknown));
        (1..=self.strays.len()).contains(&self.members.iter().filter(is_unknown).count())
    }

    /// Whether any member knows a leader.
    pub fn has_leader(&self) -> bool {
        self.leader.is_some()
    }

    /// The newest term in a Status response.
    pub fn term(&self) -> Option<u64> {
        self.responding().filter_map(|(_, status)| status.term).max()
    }

    /// The best member to read from: an available voter, preferably the leader, or else the one that has applied most.
    pub fn most_current(&self) -> Option<(&Member, &Status)> {
        self.responding().max_by_key(|(member, status)| {
            (!member.is_learner, member.is_available, Some(member.id) == self.leader, status.applied)
        })
    }
}

impl Status {
    fn of(cluster: &Cluster, responder: Responder<'_>) -> Status {
        let seen = responder.seen;
        let status = &seen.status;
        Status {
            received: seen.statuses.latest().map(|sample| sample.at),
            version: status.version.clone(),
            server: seen.server(),
            leader: seen.has_leader().then_some(MemberId(status.leader)),
            term: (!seen.is_status_denied).then_some(status.raft_term),
            errors: status.errors.clone(),
            lag: entries_behind(cluster, responder),
            applied: status.raft_applied_index,
            revision: seen.revision(),
            db_bytes: status.db_size.unsigned_abs(),
            db_bytes_in_use: status.db_size_in_use.unsigned_abs(),
            quota: seen.quota().and_then(|quota| u64::try_from(quota).ok()),
            metrics: seen.metrics().member_id.map(|_| seen.metrics().figures),
            links: seen.links().unwrap_or_default().to_vec(),
            certificates: seen.certificates(),
            reports_certificates: seen.metrics().is_mainstay,
        }
    }
}

/// Why a member or an endpoint has no status.
fn reason(cluster: &Cluster, member: &facts::Member) -> Unavailable {
    match &member.contact {
        Contact::Failed(Problem::Connection(failure)) if cluster.is_out_of_reach(member) => {
            Unavailable::OutOfReach(failure.to_string())
        }
        Contact::SharedUrl if cluster.is_connected(member) == Some(false) => {
            Unavailable::Unreachable("no responding member is connected to it".to_owned())
        }
        Contact::Responded(_) => Unavailable::Failed("it belongs to another cluster".to_owned()),
        Contact::NeverStarted => Unavailable::NotStarted,
        Contact::SharedUrl => Unavailable::OtherMember,
        Contact::AddressUnknown => Unavailable::AddressUnknown,
        Contact::Failed(Problem::Login(Denial::NoCredentials)) => Unavailable::NoCredentials,
        Contact::Failed(Problem::Login(Denial::Permission)) => Unavailable::Forbidden,
        Contact::Failed(Problem::Login(_)) => Unavailable::LoginFailed,
        Contact::Failed(Problem::Connection(failure)) => Unavailable::Unreachable(failure.to_string()),
        Contact::Failed(Problem::PeerPort(_)) => Unavailable::Unreachable("it is a peer port".to_owned()),
        Contact::Failed(Problem::Waiting(status)) => Unavailable::Unreachable(status.waiting.message.clone()),
        Contact::Failed(Problem::Request(why)) => Unavailable::Unreachable(why.clone()),
    }
}
