//! Decides which members store different data, from their hashes, their revisions and their own reports.

use std::cmp::Reverse;

use api::etcdserverpb::StatusResponse;

use crate::facts::{Cluster, KvHash, Member, Observation, Responder};
use crate::pages::DivergenceKind;

pub(super) enum Verdict<'a> {
    /// Nothing shows a difference, but fewer than two members returned a hash.
    Unknown,
    Equal,
    /// These members differ from a majority of the voters.
    Outliers(Vec<&'a Member>),
    /// The members differ, and no majority agrees. The largest group is first; then the one with the most keys.
    Split(Vec<Vec<Responder<'a>>>),
}

impl<'a> Verdict<'a> {
    /// The members whose data cannot be relied on.
    pub(super) fn suspects(self) -> Vec<&'a Member> {
        match self {
            Verdict::Unknown | Verdict::Equal => Vec::new(),
            Verdict::Outliers(members) => members,
            Verdict::Split(groups) => groups.into_iter().flatten().map(|one| one.member).collect(),
        }
    }
}

pub(super) fn compare(cluster: &Cluster) -> Verdict<'_> {
    // A member stops serving only after it has found that a majority has other data.
    let (outvoted, others): (Vec<_>, Vec<_>) = cluster.responders().partition(|one| one.seen.is_outvoted());
    let hashed = others.iter().filter(|one| hash(one.seen).is_some()).count();
    let mut groups = group(&others);
    if groups.is_empty() && hashed < cluster.voters() {
        groups.extend(others.iter().filter(|one| one.seen.divergence().is_some()).map(|one| vec![*one]));
    }
    let voters = |group: &[Responder<'_>]| group.iter().filter(|one| one.member.is_voter()).count();
    groups.sort_by_key(|group| {
        Reverse((voters(group), group[0].seen.metrics().keys, group[0].seen.revision()))
    });
    if groups.first().is_some_and(|largest| voters(largest) <= cluster.voters() / 2) {
        groups.extend(outvoted.into_iter().map(|one| vec![one]));
        return Verdict::Split(groups);
    }
    let outliers: Vec<&Member> =
        groups.iter().skip(1).flatten().chain(&outvoted).map(|one| one.member).collect();
    match hashed {
        _ if !outliers.is_empty() => Verdict::Outliers(outliers),
        0 | 1 => Verdict::Unknown,
        _ => Verdict::Equal,
    }
}

/// Groups members that may have the same data. Empty if no two differ. A member that fits several groups is left out,
/// so that a missing hash never completes a majority.
fn group<'a>(members: &[Responder<'a>]) -> Vec<Vec<Responder<'a>>> {
    let fits = |one: &Responder<'_>, group: &[Responder<'_>]| {
        group.iter().all(|other| !differ(one.seen, other.seen))
    };
    let mut groups: Vec<Vec<Responder<'a>>> = Vec::new();
    for one in members.iter().filter(|one| !fits(one, members)) {
        match groups.iter_mut().find(|group| fits(one, group)) {
            Some(group) => group.push(*one),
            None => groups.push(vec![*one]),
        }
    }
    let is_certain = |one: &Responder<'_>| groups.iter().filter(|group| fits(one, group)).count() == 1;
    let certain = groups.iter().map(|group| group.iter().copied().filter(is_certain).collect::<Vec<_>>());
    certain.filter(|group| !group.is_empty()).collect()
}

fn hash(seen: &Observation) -> Option<KvHash> {
    seen.hash.clone()?.ok()
}

fn differ(one: &Observation, other: &Observation) -> bool {
    let hashes = hash(one).zip(hash(other));
    hashes.is_some_and(|(one, other)| one.range() == other.range() && one.hash != other.hash)
        || is_ahead(one, other)
        || is_ahead(other, one)
}

/// The voter from which all others, except `outlier`, have received their databases. Their agreement is then no evidence.
pub(super) fn sole_origin<'a>(cluster: &'a Cluster, outlier: &Member) -> Option<&'a Member> {
    let majority: Vec<Responder<'a>> =
        cluster.responders().filter(|one| one.member.is_voter() && one.member.id != outlier.id).collect();
    let is_origin = |origin: &&Member| {
        origin.id.is_some()
            && majority.iter().all(|one| one.member.id == origin.id || one.seen.copy_of() == origin.id)
    };
    majority.iter().map(|one| one.member).find(is_origin).filter(|_| majority.len() > 1)
}

/// Whether the member's revision differs from another member's at the same raft index.
pub(super) fn has_other_history(cluster: &Cluster, seen: &Observation) -> bool {
    seen.divergence().is_some_and(|divergence| divergence.kind == DivergenceKind::History)
        || cluster.responders().any(|other| is_ahead(seen, other.seen) || is_ahead(other.seen, seen))
}

/// Whether `one` has more revisions than the raft log explains. An entry adds at most one revision.
fn is_ahead(one: &Observation, other: &Observation) -> bool {
    // While a member replays its WAL or installs a snapshot, its revision and its applied index do not belong together.
    fn settled(seen: &Observation) -> Option<&StatusResponse> {
        seen.before()
            .filter(|before| before.leader != 0 && before.raft_index <= seen.status.raft_applied_index)
    }
    let Some((one_before, other_before)) = settled(one).zip(settled(other)) else { return false };
    // Upstream etcd does not read both figures at once. So each revision is paired with the index of the other sample,
    // which bounds the true index in the direction that never reports a false difference.
    let revisions = one_before.header.unwrap_or_default().revision.saturating_sub(other.revision());
    let entries = one.status.raft_applied_index.saturating_sub(other_before.raft_applied_index);
    u64::try_from(revisions).is_ok_and(|revisions| revisions > entries)
}
