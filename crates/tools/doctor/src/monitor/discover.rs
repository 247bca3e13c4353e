//! Finds the members of the cluster from the given endpoints, and queries all of them concurrently.
//!
//! A member is identified by the ID in its responses, never by its address: several members may share one.

use std::cell::RefCell;

use api::etcdserverpb as pb;
use client::Client;
use futures_util::future::join_all;

use super::connection::{Connection, Connector, Opened};
use super::duplicates;
use crate::facts::{Cluster, Contact, Member, MemberId, Observation, Problem};
use crate::pages::is_same_address;

/// The most endpoints, and the most members, that are queried.
const MEMBERS_MAX: usize = 64;
/// Connections to a shared client URL per member, in the hope that a load balancer picks that member.
const SHARED_URL_ATTEMPTS: usize = 5;

/// A given endpoint and the result of connecting to it.
struct Visit {
    endpoint: String,
    result: Opened,
}

/// A member, and the connection to it if it responds.
struct Located {
    member: Member,
    connection: Option<Connection>,
}

/// The members, followed by the given endpoints that lead to none.
pub(super) struct Discovery {
    roster: Roster,
    located: Vec<Located>,
    duplicates: Vec<Vec<Member>>,
}

/// `known` is used if no given endpoint returns a member list. `open` connects to an endpoint, with the token of
/// another client if it gets one.
pub(super) async fn discover(
    connector: &Connector,
    endpoints: &[String],
    known: Option<Roster>,
    open: impl AsyncFn(&str, Option<&Client>) -> Opened,
) -> Discovery {
    let reached = RefCell::new(Vec::new());
    let open = async |endpoint: &str, login: Option<&Client>| {
        open(endpoint, login).await.inspect(|connection| reached.borrow_mut().push(connection.clone()))
    };
    let visit =
        async |endpoint: &String| Visit { endpoint: endpoint.clone(), result: open(endpoint, None).await };
    let visits = join_all(endpoints.iter().take(MEMBERS_MAX).map(visit)).await;
    let id = most_common_cluster(&visits);
    let mut ours: Vec<&Connection> = connections(&visits).filter(|one| one.seen.belongs_to(id)).collect();
    ours.retain(|one| !connections(&visits).any(|original| may_be_copy(one, original)));
    ours.sort_by_key(|one| std::cmp::Reverse(freshness(one)));
    let roster = Roster::listed(ours.iter().copied(), id)
        .or(known.filter(|known| id == 0 || id == known.cluster_id))
        .unwrap_or_else(|| Roster::described(&ours, id));
    let search = Search { open: &open, visits: &visits, ours: &ours, roster: &roster };
    let mut located = join_all(roster.members.iter().map(|listed| search.locate(listed))).await;
    located.extend(search.strays(&located));
    let mut reached = reached.into_inner();
    reached.retain(|one| one.seen.belongs_to(roster.cluster_id));
    Discovery { roster, located, duplicates: duplicates::find(connector, reached).await }
}

/// A server on a copy of a member's data directory has the same ID, but responds at the client URL of another member.
/// So does a load balancer, to which the member's own address is also preferable.
fn may_be_copy(one: &Connection, original: &Connection) -> bool {
    let id = one.seen.member_id();
    let is_misplaced = |connection: &Connection| {
        let others = original.members.iter().flatten().filter(|member| member.id != id.0);
        others.flat_map(|member| &member.client_ur_ls).any(|url| is_same_address(url, &connection.endpoint))
    };
    original.seen.member_id() == id
        && original.seen.cluster_id() == one.seen.cluster_id()
        && original.is_usable()
        && is_misplaced(one)
        && !is_misplaced(original)
}

/// The member that has applied the most has the newest membership.
fn freshness(connection: &Connection) -> (bool, u64) {
    (connection.is_usable(), connection.seen.status.raft_applied_index)
}

impl Discovery {
    /// The connections to the members of the cluster.
    pub(super) fn connections(&mut self) -> Vec<&mut Connection> {
        let members = self.located.iter_mut().filter(|one| one.member.id.is_some());
        let open = members.filter_map(|one| one.connection.as_mut());
        open.filter(|one| one.seen.belongs_to(self.roster.cluster_id)).collect()
    }

    pub(super) fn newest_roster(&self) -> Option<Roster> {
        let open = self.located.iter().filter_map(|one| one.connection.as_ref());
        Roster::listed(open.filter(|one| one.seen.belongs_to(self.roster.cluster_id)), self.roster.cluster_id)
            .or_else(|| self.roster.has_addresses.then(|| self.roster.clone()))
    }

    pub(super) fn into_cluster(mut self) -> Cluster {
        let alarms = alarms(&self.connections());
        let members = self.located.into_iter().map(|Located { member, connection }| match connection {
            Some(connection) => Member { contact: Contact::Responded(Box::new(connection.seen)), ..member },
            None => member,
        });
        Cluster {
            id: self.roster.cluster_id,
            members: members.collect(),
            duplicates: self.duplicates,
            is_membership_known: self.roster.is_complete,
            has_member_list: self.roster.has_addresses,
            alarms,
            ..Cluster::default()
        }
    }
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
#[derive(Clone)]
pub(super) struct Roster {
    /// 0 if it is not known.
    cluster_id: u64,
    members: Vec<pb::Member>,
    /// Whether this is the member list, which has the addresses of all members.
    has_addresses: bool,
    is_complete: bool,
}

impl Roster {
    fn listed<'a>(ours: impl Iterator<Item = &'a Connection>, cluster_id: u64) -> Option<Roster> {
        let newest = ours.filter(|one| one.members.is_some()).max_by_key(|one| freshness(one))?;
        let mut members = newest.members.clone()?;
        members.truncate(MEMBERS_MAX);
        members.sort_by(|one, other| one.name.cmp(&other.name));
        Some(Roster { cluster_id, members, has_addresses: true, is_complete: true })
    }

    /// Without a login there is no member list. Each member still describes itself, and Mainstay has all IDs.
    fn described(ours: &[&Connection], cluster_id: u64) -> Roster {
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
        Roster { cluster_id, members, has_addresses: false, is_complete: mainstay.is_some() }
    }
}

fn self_description(connection: &Connection) -> pb::Member {
    let (seen, pages) = (&connection.seen, &connection.seen.pages);
    let name = pages.name().unwrap_or_default().to_owned();
    let peer_ur_ls = match &pages.mainstay {
        Some(own) => own.peer_urls.clone(),
        None => {
            let urls = pages.flag("initial-advertise-peer-urls").into_iter().flat_map(|urls| urls.split(','));
            urls.map(str::to_owned).collect()
        }
    };
    let is_learner = seen.status.is_learner;
    pb::Member { id: seen.member_id().0, name, peer_ur_ls, is_learner, ..pb::Member::default() }
}

/// What is needed to find each member.
struct Search<'a, Open> {
    open: &'a Open,
    visits: &'a [Visit],
    /// The given endpoints that belong to the cluster, usable ones first.
    ours: &'a [&'a Connection],
    roster: &'a Roster,
}

impl<Open: AsyncFn(&str, Option<&Client>) -> Opened> Search<'_, Open> {
    async fn locate(&self, listed: &pb::Member) -> Located {
        let id = MemberId(listed.id);
        let is_namesake = |other: &pb::Member| other.id != listed.id && other.name == listed.name;
        let mut member = Member {
            name: if listed.name.is_empty() { id.to_string() } else { listed.name.clone() },
            has_shared_name: !listed.name.is_empty() && self.roster.members.iter().any(is_namesake),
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
            // A server on a copy of its directory publishes its own name and client URLs. Visiting those reveals it.
            if connection.seen.pages.name().is_some_and(|name| name != listed.name) {
                let urls = listed.client_ur_ls.iter().take(MEMBERS_MAX);
                join_all(urls.map(|url| self.try_url(url, id, voter))).await;
            }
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
        connection.seen.belongs_to(self.roster.cluster_id) && connection.seen.member_id() != id
    }

    async fn try_url(&self, url: &str, id: MemberId, voter: Option<&Connection>) -> Visit {
        let given = self.visits.iter().find(|visit| is_same_address(&visit.endpoint, url));
        if let Some(Visit { endpoint, result: Err(problem) }) = given
            && (voter.is_none() || !matches!(problem, Problem::Login(_)))
        {
            return Visit { endpoint: endpoint.clone(), result: Err(problem.clone()) };
        }
        let login = voter.map(|voter| &voter.client);
        let mut result = (self.open)(url, login).await;
        for _ in 1..SHARED_URL_ATTEMPTS {
            if !result.as_ref().is_ok_and(|connection| self.is_sibling(connection, id)) {
                break;
            }
            result = (self.open)(url, login).await;
        }
        Visit { endpoint: given.map_or(url, |given| &given.endpoint).to_owned(), result }
    }

    /// The given endpoints that lead to no member of this cluster.
    fn strays(&self, located: &[Located]) -> Vec<Located> {
        let is_stray = |visit: &&Visit| {
            let is_ours = visit.result.as_ref().is_ok_and(|one| one.seen.belongs_to(self.roster.cluster_id));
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

/// The active alarms. A member that is cut off may still have some that were cleared, so it counts only if all are.
fn alarms(open: &[&mut Connection]) -> Vec<pb::AlarmMember> {
    let is_current = |one: &Connection| one.is_usable() && matches!(one.seen.read, Some(Ok(_)));
    let has_current = open.iter().any(|one| is_current(one));
    let errors =
        open.iter().filter(|one| !has_current || is_current(one)).flat_map(|one| &one.seen.status.errors);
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
