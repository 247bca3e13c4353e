//! What running members do for autopilot: they admit others, and promote themselves.

use std::collections::BTreeMap;

use api::raftpb::ConfChange;
use autopilot::{Accepted, Changes, Limits, Peer, Promotion, Refusal, Request, Sponsor, id};
use etcdserver::effect::{Asker, RaftInput, ReplyTo};
use etcdserver::membership::Cluster;
use etcdserver::now::SECOND;

use super::REPLACEMENTS_PER_HOUR;
use crate::failure::ensure;
use crate::member::{Input, Told};
use crate::world::World;

/// A request that a member works on. It waits for a linearizable read, and then for each change.
struct Sponsoring {
    from: usize,
    request: Request,
    /// The new id, and the changes that are not proposed yet.
    accepted: Option<(u64, Vec<ConfChange>)>,
}

enum Work {
    Sponsor(Sponsoring),
    /// A learner's linearizable read.
    Probe,
    Promote,
}

struct Task {
    boot: u32,
    number: u32,
    until: u64,
    work: Work,
}

/// At most one task for each member, because a learner admits nobody.
#[derive(Default)]
pub(super) struct Tasks {
    running: BTreeMap<usize, Task>,
    promotions: BTreeMap<(usize, u32), Promotion>,
    count: u32,
}

impl World {
    /// Sends an input to the member thread, whose response resumes the work.
    fn begin(&mut self, member: usize, work: Work, input: impl FnOnce(ReplyTo) -> Input) {
        let (boot, until) = (self.members[member].boot, self.now + SECOND + 2 * self.election_ns());
        let tasks = &mut self.autopilot.tasks;
        tasks.count += 1;
        let to = ReplyTo { asker: Asker::Task, connection: 0, stream: tasks.count };
        tasks.running.insert(member, Task { boot, number: tasks.count, until, work });
        self.arrive(member, input(to));
    }

    fn propose(&mut self, member: usize, work: Work, change: ConfChange) {
        self.begin(member, work, |to| Input::Raft(RaftInput::ConfChange { reply_to: Some(to), change }));
    }

    fn is_busy(&mut self, member: usize) -> bool {
        let Some(task) = self.autopilot.tasks.running.get(&member) else { return false };
        if self.is_stale(member, task.boot) {
            self.autopilot.tasks.running.remove(&member);
        } else if task.until <= self.now {
            let to = ReplyTo { asker: Asker::Task, connection: 0, stream: task.number };
            self.arrive(member, Input::Raft(RaftInput::Abandoned(vec![to])));
            self.resume(member, to, &Told::Refused(api::error::ErrorCode::Timeout.into()));
        }
        self.autopilot.tasks.running.contains_key(&member)
    }

    fn cluster_of(&self, member: usize) -> Option<std::sync::Arc<Cluster>> {
        Some(self.members[member].run.as_ref()?.member.applier().cluster().clone())
    }

    /// Ends a task that has timed out, and lets a learner check whether it keeps up.
    pub(super) fn step_promotion(&mut self, member: usize) {
        if !self.is_busy(member)
            && self.cluster_of(member).is_some_and(|cluster| Promotion::is_pending(&cluster))
        {
            self.begin(member, Work::Probe, Input::Read);
        }
    }

    /// A request to join reaches a member.
    pub(super) fn send_join(&mut self, from: usize, url: &str, request: Request) {
        let Some((member, _)) = self.status_at(from, url) else { return };
        if self.is_busy(member) {
            return self.respond(from, &request, Err(Refusal::Busy));
        }
        self.begin(member, Work::Sponsor(Sponsoring { from, request, accepted: None }), Input::Read);
    }

    /// The member thread has responded to a task.
    pub(in crate::world) fn resume(&mut self, member: usize, to: ReplyTo, told: &Told) {
        let running = &mut self.autopilot.tasks.running;
        if running.get(&member).is_none_or(|task| task.number != to.stream) {
            return;
        }
        let (Some(task), Some(cluster)) = (running.remove(&member), self.cluster_of(member)) else { return };
        let is_ok = matches!(told, Told::ReadReady | Told::Applied(_, Ok(_)));
        match task.work {
            Work::Sponsor(work) if is_ok => self.sponsor(member, &cluster, work),
            Work::Sponsor(work) => self.reply_to_join(member, &work, Err(Refusal::NoQuorum)),
            Work::Probe => {
                let (now, new) = (self.members[member].now(self.now), Promotion::new(3 * self.election_ns()));
                let promotion = self.autopilot.tasks.promotions.entry((member, task.boot)).or_insert(new);
                if !is_ok {
                    promotion.fell_behind();
                } else if let Some(change) = promotion.kept_up(&cluster, now) {
                    self.propose(member, Work::Promote, change);
                }
            }
            Work::Promote => {}
        }
    }

    fn sponsor(&mut self, member: usize, cluster: &Cluster, mut work: Sponsoring) {
        if work.accepted.is_none() {
            let changes = match self.review(member, cluster, &work.request) {
                Ok(_) if work.request.is_dry_run => {
                    return self.reply_to_join(member, &work, Ok(Accepted::Checked));
                }
                Ok(changes) => changes,
                Err(refusal) => return self.reply_to_join(member, &work, Err(refusal)),
            };
            work.accepted = Some((changes.learner.id, changes.proposals().collect()));
        }
        let Some((id, changes)) = &mut work.accepted else { return };
        if !changes.is_empty() {
            let change = changes.remove(0);
            return self.propose(member, Work::Sponsor(work), change);
        }
        let added = Accepted::Added { id: *id, members: cluster.members().map(Peer::from).collect() };
        self.reply_to_join(member, &work, Ok(added));
    }

    /// The product's decision, and the checker for autopilot: only one member that has lost its data is replaced at a
    /// time.
    fn review(&mut self, member: usize, cluster: &Cluster, request: &Request) -> Result<Changes, Refusal> {
        let linked = self.running().into_iter().filter(|other| self.is_linked(member, *other));
        let sponsor = Sponsor {
            cluster,
            connected: linked.map(|other| self.members[other].id).collect(),
            limits: Limits {
                learners: self.settings.max_learners,
                replacements_per_hour: REPLACEMENTS_PER_HOUR,
            },
            now: self.members[member].now(self.now),
        };
        let changes = sponsor.review(request)?;
        let status = self.status_at(member, &changes.callback_urls[0]);
        if !status.is_some_and(|(_, status)| request.is_from(&status)) {
            return Err(Refusal::Unreachable);
        }
        if let Some(old) = changes.removed.and_then(|id| cluster.member(id)) {
            let is_alive = self.by_id.get(&old.id).is_some_and(|at| self.members[*at].run.is_some());
            ensure!(!is_alive, Autopilot, "member {member} replaces {:x}, which is running", old.id);
            let is_second = cluster.members().any(|other| other.is_learner && id::promotes_itself(other.id));
            ensure!(
                old.is_learner || !is_second,
                Autopilot,
                "member {member} replaces a voter during another rejoin"
            );
            ensure!(
                id::promotes_itself(changes.learner.id) == (!old.is_learner || id::promotes_itself(old.id)),
                Autopilot,
                "the replacement of {:x} gets another role",
                old.id
            );
            if old.is_started() {
                let is_known = |id: &&u64| cluster.member(**id).is_some() || cluster.is_removed(**id);
                let count = self.autopilot.replacements.iter().filter(is_known).count();
                ensure!(
                    count < REPLACEMENTS_PER_HOUR,
                    Autopilot,
                    "another replacement after {count} within an hour"
                );
                self.autopilot.replacements.insert(changes.learner.id);
            }
        }
        Ok(changes)
    }

    fn reply_to_join(&mut self, member: usize, work: &Sponsoring, response: Result<Accepted, Refusal>) {
        let is_lost = !self.is_healed && self.autopilot.random.per_mille(100);
        if !is_lost && self.is_linked(member, work.from) {
            self.respond(work.from, &work.request, response);
        }
    }
}
