//! Finds the members of the cluster from the given endpoints, and queries all of them concurrently.
//!
//! A member is identified by the ID in its responses, never by its address: several members may share one.

use std::time::{Duration, SystemTime};

use api::etcdserverpb as pb;
use cli::remedy::set_aside_suffix;
use futures_util::future::join_all;

use super::command_line::CommandLine;
use super::connection::{Connection, Connector};
use super::facts::{Cluster, Contact, Denial, HashError, Member, MemberId, Observation, Problem};
use super::pages::is_same_address;
use crate::{Error, Options};

/// The time between two samples, in which a member that keeps up applies what the others had committed.
const PAUSE: Duration = Duration::from_secs(1);
/// The most endpoints, and the most members, that are queried.
const MEMBERS_MAX: usize = 64;
/// Connections to a shared client URL per member, in the hope that a load balancer picks that member.
const SHARED_URL_ATTEMPTS: usize = 5;

/// A given endpoint and the result of connecting to it.
struct Visit {
    endpoint: String,
    result: Result<Connection, Problem>,
}

/// A member, and the connection to it if it responds.
struct Located {
    member: Member,
    connection: Option<Connection>,
}

pub(crate) async fn collect(Options { config, hash_timeout, flags }: Options<'_>) -> Result<Cluster, Error> {
    let connector = &Connector::new(config);
    let visit = async |endpoint: &String| Visit {
        endpoint: endpoint.clone(),
        result: connector.open(endpoint, None).await,
    };
    if config.endpoints.is_empty() {
        return Err(Error::NoEndpoints);
    }
    let visits = join_all(config.endpoints.iter().take(MEMBERS_MAX).map(visit)).await;
    let id = most_common_cluster(&visits);
    let mut ours: Vec<&Connection> = connections(&visits).filter(|one| one.seen.belongs_to(id)).collect();
    // The member that has applied the most has the newest membership.
    ours.sort_by_key(|one| std::cmp::Reverse((one.is_usable(), one.seen.status.raft_applied_index)));
    let roster = Roster::read(&ours).await;
    let search = Search { connector, visits: &visits, ours: &ours, cluster_id: id, roster: &roster };
    let mut located = join_all(roster.members.iter().map(|listed| search.locate(listed))).await;
    located.extend(search.strays(&located));

    let mut open: Vec<&mut Connection> = located
        .iter_mut()
        .filter(|one| one.member.id.is_some())
        .filter_map(|one| one.connection.as_mut().filter(|connection| connection.seen.belongs_to(id)))
        .collect();
    let pause = if roster.members.len() > 1 { PAUSE } else { Duration::ZERO };
    join_all(open.iter_mut().map(|connection| connector.examine(connection, pause))).await;
    let alarms = alarms(&open).await;
    compare_data(&mut open, hash_timeout).await;

    let mut command_line = CommandLine::new(flags, config);
    if open.iter().any(|connection| connection.seen.denial == Some(Denial::NoCredentials)) {
        command_line = command_line.as_user("root");
    }
    let members = located.into_iter().map(|Located { member, connection }| match connection {
        Some(connection) => Member { contact: Contact::Responded(Box::new(connection.seen)), ..member },
        None => member,
    });
    Ok(Cluster {
        id,
        members: members.collect(),
        is_membership_known: roster.is_complete,
        alarms,
        command_line,
        set_aside_suffix: set_aside_suffix(SystemTime::now()),
    })
}

fn connections(visits: &[Visit]) -> impl DoubleEndedIterator<Item = &Connection> {
    visits.iter().filter_map(|visit| visit.result.as_ref().ok())
}

/// The cluster to which most endpoints belong. Of equally common ones, the larger one; then the first.
fn most_common_cluster(visits: &[Visit]) -> u64 {
    let known =
        || connections(visits).map(|connection| &connection.seen).filter(|seen| seen.cluster_id() != 0);
    let count = |id: u64| known().filter(|seen| seen.cluster_id() == id).count();
    let best = known().rev().max_by_key(|seen| (count(seen.cluster_id()), seen.metrics().active_peers.len()));
    best.map_or(0, Observation::cluster_id)
}

/// The members of the cluster.
struct Roster {
    members: Vec<pb::Member>,
    /// Whether this is the member list, which has the addresses of all members.
    has_addresses: bool,
    is_complete: bool,
}

impl Roster {
    async fn read(ours: &[&Connection]) -> Roster {
        for connection in ours {
            if let Some(mut members) = connection.member_list().await {
                members.truncate(MEMBERS_MAX);
                members.sort_by(|one, other| one.name.cmp(&other.name));
                return Roster { members, has_addresses: true, is_complete: true };
            }
        }
        // Without a login there is no member list. Each member still describes itself, and Mainstay has all IDs.
        let mut members: Vec<pb::Member> =
            ours.iter().map(|connection| self_description(connection)).collect();
        let mainstay = ours.iter().find_map(|connection| connection.seen.pages.mainstay.as_ref());
        if let Some(own) = mainstay {
            members.extend(own.voters.iter().chain(&own.learners).take(MEMBERS_MAX).map(|id| pb::Member {
                id: id.0,
                is_learner: own.learners.contains(id),
                ..pb::Member::default()
            }));
        }
        // The sort is stable, so descriptions are kept in preference to bare IDs.
        members.sort_by_key(|member| member.id);
        members.dedup_by_key(|member| member.id);
        Roster { members, has_addresses: false, is_complete: mainstay.is_some() }
    }
}

fn self_description(connection: &Connection) -> pb::Member {
    let (seen, pages) = (&connection.seen, &connection.seen.pages);
    let (name, peer_ur_ls) = match &pages.mainstay {
        Some(own) => (own.name.clone(), own.peer_urls.clone()),
        None => {
            let urls = pages.flag("initial-advertise-peer-urls").into_iter().flat_map(|urls| urls.split(','));
            (pages.flag("name").unwrap_or_default().to_owned(), urls.map(str::to_owned).collect())
        }
    };
    let is_learner = seen.status.is_learner;
    pb::Member { id: seen.member_id().0, name, peer_ur_ls, is_learner, ..pb::Member::default() }
}

/// What is needed to find each member.
struct Search<'a> {
    connector: &'a Connector,
    visits: &'a [Visit],
    /// The given endpoints that belong to the cluster, usable ones first.
    ours: &'a [&'a Connection],
    cluster_id: u64,
    roster: &'a Roster,
}

impl Search<'_> {
    async fn locate(&self, listed: &pb::Member) -> Located {
        let id = MemberId(listed.id);
        let mut member = Member {
            name: if listed.name.is_empty() { id.to_string() } else { listed.name.clone() },
            endpoint: String::new(),
            id: Some(id),
            is_learner: listed.is_learner,
            peer_urls: listed.peer_ur_ls.clone(),
            contact: if self.roster.has_addresses { Contact::NeverStarted } else { Contact::AddressUnknown },
        };
        let voter = self.ours.first().copied().filter(|voter| listed.is_learner && voter.is_usable());
        // A given endpoint is preferred, because it is known to be reachable from here.
        let given = self.ours.iter().find(|connection| connection.seen.member_id() == id);
        if let Some(&connection) = given.filter(|given| given.seen.denial.is_none() || voter.is_none()) {
            member.endpoint = connection.endpoint.clone();
            return Located { member, connection: Some(connection.clone()) };
        }
        let urls = given.map(|given| &given.endpoint).into_iter().chain(&listed.client_ur_ls);
        let attempts = join_all(urls.take(MEMBERS_MAX).map(|url| self.try_url(url, id, voter))).await;
        let is_member =
            |attempt: &&Visit| attempt.result.as_ref().is_ok_and(|one| one.seen.member_id() == id);
        let Some(attempt) = attempts.iter().find(is_member).or(attempts.first()) else {
            return Located { member, connection: None };
        };
        member.endpoint = attempt.endpoint.clone();
        let mut connection = None;
        match &attempt.result {
            Ok(other) if self.is_sibling(other, id) => member.contact = Contact::SharedUrl,
            Ok(found) => connection = Some(found.clone()),
            Err(problem) => member.contact = Contact::Failed(problem.clone()),
        }
        Located { member, connection }
    }

    /// Whether a connection leads to another member of the same cluster.
    fn is_sibling(&self, connection: &Connection, id: MemberId) -> bool {
        connection.seen.belongs_to(self.cluster_id) && connection.seen.member_id() != id
    }

    async fn try_url(&self, url: &str, id: MemberId, voter: Option<&Connection>) -> Visit {
        let given = self.visits.iter().find(|visit| is_same_address(&visit.endpoint, url));
        if let Some(Visit { endpoint, result: Err(problem) }) = given
            && (voter.is_none() || !matches!(problem, Problem::Login(_)))
        {
            return Visit { endpoint: endpoint.clone(), result: Err(problem.clone()) };
        }
        let mut result = self.connector.open(url, voter).await;
        for _ in 1..SHARED_URL_ATTEMPTS {
            if !result.as_ref().is_ok_and(|connection| self.is_sibling(connection, id)) {
                break;
            }
            result = self.connector.open(url, voter).await;
        }
        Visit { endpoint: given.map_or(url, |given| &given.endpoint).to_owned(), result }
    }

    /// The given endpoints that lead to no member of this cluster.
    fn strays(&self, located: &[Located]) -> Vec<Located> {
        let is_stray = |visit: &&Visit| {
            let is_ours = visit.result.as_ref().is_ok_and(|one| one.seen.belongs_to(self.cluster_id));
            !is_ours && !located.iter().any(|one| one.member.endpoint == visit.endpoint)
        };
        let stray = |Visit { endpoint, result }: &Visit| {
            let mut member =
                Member { name: endpoint.clone(), endpoint: endpoint.clone(), ..Member::default() };
            if let Err(problem) = result {
                member.contact = Contact::Failed(problem.clone());
            }
            Located { member, connection: result.as_ref().ok().cloned() }
        };
        self.visits.iter().filter(is_stray).map(stray).collect()
    }
}

/// The active alarms. A member that can neither read nor list them is reported by other findings.
async fn alarms(open: &[&mut Connection]) -> Vec<pb::AlarmMember> {
    for connection in open.iter().filter(|one| one.is_usable() && matches!(one.seen.read, Some(Ok(_)))) {
        if let Ok(alarms) = connection.alarms().await {
            return alarms;
        }
    }
    // Listing alarms writes a raft entry, which a full disk can prevent. The status has them as text.
    let errors = open.iter().flat_map(|connection| &connection.seen.status.errors);
    let mut alarms: Vec<pb::AlarmMember> = errors.filter_map(|error| parse_alarm(error)).collect();
    alarms.sort_by_key(|alarm| (alarm.alarm, alarm.member_id));
    alarms.dedup();
    alarms
}

/// Reads `memberID:5 alarm:NOSPACE`, the protobuf text form in which fields that are zero are omitted.
fn parse_alarm(text: &str) -> Option<pb::AlarmMember> {
    let field = |name: &str| text.split_whitespace().find_map(|field| field.strip_prefix(name));
    let alarm = pb::AlarmType::from_str_name(field("alarm:")?)? as i32;
    Some(pb::AlarmMember { member_id: field("memberID:").map_or(Ok(0), str::parse).ok()?, alarm })
}

/// Has the voters that are up to date hash their keys at a revision that all of them have.
async fn compare_data(open: &mut [&mut Connection], timeout: Duration) {
    let mut current: Vec<&mut &mut Connection> =
        open.iter_mut().filter(|one| one.is_usable() && matches!(one.seen.read, Some(Ok(_)))).collect();
    let Some(common) = current.iter().map(|one| one.seen.revision()).min().filter(|_| current.len() > 1)
    else {
        return;
    };
    // If the common revision has just been compacted, the current ones may be equal instead.
    for revision in [common, 0] {
        let mut hashes = join_all(current.iter().map(|one| one.hash(revision, timeout))).await;
        let mut ranges = hashes.iter().flatten().map(|hash| (hash.revision, hash.compact_revision));
        let first = ranges.next();
        if ranges.any(|range| Some(range) != first) {
            hashes.fill(Err(HashError::Compacted));
        }
        let is_final = !hashes.contains(&Err(HashError::Compacted));
        for (connection, hash) in current.iter_mut().zip(hashes) {
            connection.seen.hash = Some(hash);
        }
        if is_final {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alarms_are_read_from_the_errors_of_a_status() {
        let alarm =
            |member_id, alarm: pb::AlarmType| Some(pb::AlarmMember { member_id, alarm: alarm as i32 });
        assert_eq!(parse_alarm("memberID:5  alarm:NOSPACE "), alarm(5, pb::AlarmType::Nospace));
        assert_eq!(parse_alarm("alarm:CORRUPT"), alarm(0, pb::AlarmType::Corrupt));
        assert_eq!(parse_alarm("etcdserver: no leader"), None);
    }
}
