//! The decision of a running member about a request to join or to be replaced.

use std::collections::BTreeSet;

use api::raftpb::{ConfChange, ConfChangeType};
use planted::Fault;

use super::id::{self, Purpose, Role};
use super::protocol::{Peer, Refusal, Request, Status, overlap};
use etcdserver::Now;
use etcdserver::membership::{Cluster, ConfContext, Member};

/// How many learners per hour may be discarded before they have started. Each one stays in the list of removed ids
/// forever, and a member that crashes at every start would add one each time.
const ABANDONED_PER_HOUR: usize = 30;

/// The limits that an operator has set.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// `--max-learners`.
    pub learners: usize,
    /// `--autopilot-replacements-per-hour`.
    pub replacements_per_hour: usize,
}

/// What a running member knows when it decides.
#[derive(Debug)]
pub struct Sponsor<'a> {
    /// The membership after a linearizable read that began after the request arrived.
    pub cluster: &'a Cluster,
    /// The other members to which this one has a working connection.
    pub connected: BTreeSet<u64>,
    /// The limits.
    pub limits: Limits,
    /// The current time.
    pub now: Now,
}

/// What an accepted request changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Changes {
    /// The URLs to query first. One of them must return a status that [`Request::is_from`] accepts. For a
    /// replacement they are the registered ones, which proves that the old member is not running there.
    pub callback_urls: Vec<String>,
    /// The member to remove first.
    pub removed: Option<u64>,
    /// The learner to add.
    pub learner: Member,
}

impl Changes {
    /// The changes to propose, each after the one before it has been applied.
    pub fn proposals(&self) -> impl Iterator<Item = ConfChange> + use<> {
        let change = |kind: ConfChangeType, id, context| ConfChange {
            r#type: Some(kind as i32),
            node_id: Some(id),
            context,
            id: None,
        };
        let context = ConfContext { member: self.learner.clone(), is_promote: false }.to_json();
        let add = change(ConfChangeType::ConfChangeAddLearnerNode, self.learner.id, Some(context));
        self.removed.map(|id| change(ConfChangeType::ConfChangeRemoveNode, id, None)).into_iter().chain([add])
    }
}

impl Request {
    /// Whether a status is that of the process that sent this request.
    #[must_use]
    pub fn is_from(&self, status: &Status) -> bool {
        Fault::ReplacesLiveMember.is_on()
            || matches!(status, Status::Waiting { token, .. } if *token == self.token)
    }
}

impl Sponsor<'_> {
    /// Decides on a request.
    pub fn review(&self, request: &Request) -> Result<Changes, Refusal> {
        if request.cluster_id != self.cluster.id() {
            return Err(Refusal::OtherCluster);
        }
        let old = request.replaces.map(|id| self.cluster.member(id).ok_or(Refusal::Removed)).transpose()?;
        let others = || self.cluster.members().filter(|member| Some(member.id) != request.replaces);
        if others().any(|member| overlap(&member.peer_urls, &request.peer_urls)) {
            return Err(Refusal::UrlTaken);
        }
        if old.is_none() && others().any(|member| member.name == request.name) {
            return Err(Refusal::NameTaken);
        }
        if old.is_some_and(|old| self.is_connected(old)) && !Fault::ReplacesLiveMember.is_on() {
            return Err(Refusal::Alive);
        }
        let voters = self.cluster.started_voters(None).1;
        if others().filter(|member| !member.is_learner && self.is_connected(member)).count() <= voters / 2 {
            return Err(Refusal::NoQuorum);
        }
        // Checked before the removal, so that no member is removed that could not be added again.
        let learners = || others().filter(|member| member.is_learner);
        let is_voter = old.is_some_and(|old| !old.is_learner) && !Fault::ReplacesTwoAtOnce.is_on();
        if learners().count() >= self.limits.learners
            || (is_voter && learners().any(|learner| id::promotes_itself(learner.id)))
        {
            return Err(Refusal::Busy);
        }
        let purpose = old.map_or(Ok(Purpose::Join), |old| self.check_frequency(old))?;
        let stays_learner = old.map_or(request.stays_learner, |old| Peer::from(old).stays_learner());
        let role = if stays_learner { Role::Learner } else { Role::Voter };
        let id = id::unused(self.cluster, purpose, role, self.now).ok_or(Refusal::TooFrequent)?;
        Ok(Changes {
            callback_urls: old.map_or(&request.peer_urls, |old| &old.peer_urls).clone(),
            removed: request.replaces,
            learner: Member {
                id,
                peer_urls: request.peer_urls.clone(),
                is_learner: true,
                ..Member::default()
            },
        })
    }

    fn is_connected(&self, member: &Member) -> bool {
        member.id == self.cluster.local_id() || self.connected.contains(&member.id)
    }

    /// Applies the hourly limits. Discarding a learner that never started only repeats an interrupted request.
    fn check_frequency(&self, old: &Member) -> Result<Purpose, Refusal> {
        let (purpose, limit) = if id::is_autopilot(old.id) && old.is_learner && !old.is_started() {
            (Purpose::Join, ABANDONED_PER_HOUR)
        } else {
            (Purpose::Replacement, self.limits.replacements_per_hour)
        };
        let ids = self.cluster.members().map(|member| member.id).chain(self.cluster.removed());
        if id::count_recent(ids, purpose, self.now) >= limit && !Fault::ReplacesWithoutLimit.is_on() {
            return Err(Refusal::TooFrequent);
        }
        Ok(purpose)
    }
}
