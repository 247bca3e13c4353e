//! Adds, promotes, removes and replaces members, and records what the operator has asked for.

use std::time::Duration;

use api::etcdserverpb as pb;

use crate::machine::{Harm, Machine, Release, Role};
use crate::plan::{Action, Setting, Step};
use crate::verdict::{Check, Checked};
use crate::volume::DiskFault;
use crate::world::{MAY_HAPPEN, MUST_HAPPEN, World};

impl Machine {
    fn entry<'a>(&self, list: &'a [pb::Member]) -> Option<&'a pb::Member> {
        list.iter().find(|member| member.peer_ur_ls.contains(&self.peer_url()))
    }

    pub(crate) fn role_in(&self, list: &[pb::Member]) -> Role {
        self.entry(list)
            .map_or(Role::Absent, |member| if member.is_learner { Role::Learner } else { Role::Voter })
    }
}

impl World<'_> {
    pub(super) fn learners(&self) -> usize {
        self.select(|machine| machine.role == Role::Learner || machine.requested_role.is_some()).len()
    }

    pub(crate) fn member_list(&self, i: usize) -> Option<Vec<pb::Member>> {
        self.call(i, pb::MemberListRequest { linearizable: true }).ok().map(|list| list.members)
    }

    pub(crate) fn set_role(&mut self, i: usize, role: Role) -> Checked {
        self.trace(&format!("m{i} is now {role:?}"));
        (self.machines[i].role, self.machines[i].requested_role) = (role, None);
        self.configure_cluster("existing")
    }

    /// etcd rejects a change until the members have been connected for five seconds.
    fn change_limit(&self) -> Duration {
        let is_sound = !self.is_forked() && self.select(Machine::is_sound) == self.members();
        if is_sound { MUST_HAPPEN } else { MAY_HAPPEN + MAY_HAPPEN / 2 }
    }

    /// Whether adding or removing this voter would make the quorum depend on a member that is stopped or out of space.
    /// etcd's strict reconfiguration check rejects that.
    fn would_cost_quorum(&self, i: usize, role: Role) -> bool {
        let (sound, faulty): (Vec<usize>, Vec<usize>) =
            self.voters().into_iter().partition(|i| self.machines[*i].is_sound());
        let is_out = |i: &usize| {
            let machine = &self.machines[*i];
            !machine.process.is_running()
                || (machine.volume.fault() == Some(DiskFault::Full) && !self.serves(*i))
        };
        let is_adverse = match role {
            Role::Absent => sound.contains(&i),
            _ => role == Role::Voter && self.machines[i].role == Role::Absent,
        };
        is_adverse
            && !faulty.is_empty()
            && sound.len() == faulty.len() + 1
            && !self.is_forked()
            && self.runs_only_current_release()
            && self
                .machines
                .iter()
                .all(|machine| machine.requested_role.is_none() && machine.harm == Harm::Intact)
            && sound.iter().all(|i| self.serves(*i))
            && faulty.iter().all(is_out)
    }

    /// Returns whether the member has the role now.
    fn request_role(&mut self, i: usize, role: Role) -> Checked<bool> {
        let mut must_be_rejected = self.would_cost_quorum(i, role);
        if must_be_rejected {
            // Peers need a moment to notice that a member has left.
            self.pass(MAY_HAPPEN / 2)?;
            must_be_rejected = self.would_cost_quorum(i, role);
        }
        let is_done = self.wait(self.change_limit(), |world| {
            let Some(contact) = world.contact(Some(i)) else { return Ok(false) };
            let Some(list) = world.member_list(contact) else { return Ok(false) };
            let machine = &world.machines[i];
            if machine.role_in(&list) == role {
                return Ok(true);
            }
            // The request may have to wait for an election, and its outcome should be known.
            let client = world.machines[contact].client.with_limit(2 * MAY_HAPPEN);
            let add = pb::MemberAddRequest {
                peer_ur_ls: vec![machine.peer_url()],
                is_learner: role == Role::Learner,
            };
            let error = world.runtime.block_on(async {
                match machine.entry(&list).map(|member| member.id) {
                    None => client.call(add).await.err(),
                    Some(id) if role == Role::Absent => {
                        client.call(pb::MemberRemoveRequest { id }).await.err()
                    }
                    Some(id) => client.call(pb::MemberPromoteRequest { id }).await.err(),
                }
            });
            world.machines[i].requested_role = Some(role);
            Ok(error.is_none())
        })?;
        if is_done && must_be_rejected {
            return Check::Quorum
                .fail(format!("m{i} was made {role:?}, which leaves no quorum of working voters"));
        }
        if is_done {
            self.set_role(i, role)?;
        }
        Ok(is_done)
    }

    /// An interruption leaves the member added but not started, or kills it while it joins by itself.
    pub(super) fn add(&mut self, step: &Step, i: usize) -> Checked {
        let members = self.members();
        let all = |holds: &dyn Fn(&Machine) -> bool| members.iter().all(|i| holds(&self.machines[*i]));
        let allows_learner = self.learners() == 0
            || (all(&|machine| machine.has(Setting::MaxLearners))
                && self.machines[i].has(Setting::MaxLearners));
        if members.contains(&i) || (step.action != Action::Add && !allows_learner) {
            return Ok(());
        }
        let has_autopilot = self.plan.has(Setting::Autopilot)
            && !self.is_forked()
            && all(&|machine| machine.is_sound() && machine.release != Release::Upstream);
        self.wipe(i)?;
        self.machines[i].release = self.machines[members[0]].release;
        if step.action == Action::Join && has_autopilot && !self.cuts.iter().any(|cut| cut.0 == i) {
            return self.join(step, i);
        }
        let role = if step.action == Action::AddLearner { Role::Learner } else { Role::Voter };
        if self.request_role(i, role)? && (!step.is_interrupted || step.action == Action::Join) {
            self.start_all(&[i])?;
        }
        Ok(())
    }

    fn join(&mut self, step: &Step, i: usize) -> Checked {
        let urls: Vec<String> = self.voters().into_iter().map(|i| self.machines[i].peer_url()).collect();
        self.set_role(i, Role::Voter)?;
        self.machines[i].cluster_flags.push(format!("--join={}", urls.join(",")));
        if step.is_interrupted {
            self.start(i);
            self.pass(Duration::from_millis(20 * step.seed))?;
            self.kill(i)?;
        }
        self.start_all(&[i])
    }

    pub(super) fn promote(&mut self, i: usize) -> Checked {
        if self.machines[i].role == Role::Learner && self.serves(i) {
            self.request_role(i, Role::Voter)?;
        }
        Ok(())
    }

    /// After an interrupted removal, the supervisor still restarts the member on its old files.
    pub(super) fn remove(&mut self, step: &Step, i: usize) -> Checked {
        let role = self.machines[i].role;
        if self.voters() == [i] {
            return Ok(());
        }
        // With autopilot, a member without data would join again.
        if self.plan.has(Setting::Autopilot) && !self.machines[i].is_sound() {
            self.kill(i)?;
        }
        if !self.request_role(i, Role::Absent)? {
            return Ok(());
        }
        if step.action == Action::Replace {
            let action = if role == Role::Learner { Action::AddLearner } else { Action::Add };
            return self.add(&Step { action, ..step.clone() }, i);
        }
        if step.is_interrupted { Ok(()) } else { self.stop(i) }
    }
}
