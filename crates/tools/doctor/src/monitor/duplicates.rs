//! Finds the servers that share a member ID, as they do after a data directory was copied.

use std::collections::BTreeMap;

use futures_util::future::join_all;

use super::connection::{Connection, Connector};
use crate::facts::{Contact, Member, MemberId};

/// Returns the servers of each ID that has several. `reached` has the connections to one cluster.
pub(super) async fn find(connector: &Connector, mut reached: Vec<Connection>) -> Vec<Vec<Member>> {
    // Without metrics, a connection cannot be told from any other, and would hide those that can.
    reached.retain(|one| one.seen.metrics().member_id.is_some());
    // A live view must number the servers in the same way in each poll.
    reached.sort_by(|one, other| one.endpoint.cmp(&other.endpoint));
    let mut by_id: BTreeMap<MemberId, Vec<Connection>> = BTreeMap::new();
    for one in reached {
        let servers = by_id.entry(one.seen.member_id()).or_default();
        if servers.iter().all(|known| known.seen.pages.is_other_process(&one.seen.pages)) {
            servers.push(one);
        }
    }
    let mut groups = Vec::new();
    for suspects in by_id.into_values().filter(|servers| servers.len() > 1) {
        let running = join_all(suspects.into_iter().map(|one| confirm(connector, one))).await;
        groups.push(running.into_iter().flatten().collect::<Vec<_>>());
    }
    groups.retain(|servers| servers.len() > 1);
    groups
}

/// A member that restarts between two visits also appears as two processes, but only one of them responds again.
async fn confirm(connector: &Connector, mut connection: Connection) -> Option<Member> {
    let before = connection.seen.pages.clone();
    connector.refresh(&mut connection).await.ok()?;
    let Connection { endpoint, seen, .. } = connection;
    (!seen.pages.is_other_process(&before)).then(|| Member {
        name: endpoint.clone(),
        endpoint,
        id: Some(seen.member_id()),
        is_learner: seen.status.is_learner,
        contact: Contact::Responded(Box::new(seen)),
        ..Member::default()
    })
}
