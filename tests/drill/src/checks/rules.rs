//! What must hold for the members under test once the cluster has settled.

use api::ErrorCode;

use super::survey::{Survey, View};
use crate::ledger::Doubt;
use crate::machine::{Harm, Machine, Outage, Release, Role};
use crate::plan::Setting;
use crate::verdict::{Check, Checked};
use crate::world::World;

/// Whether autopilot may replace the member, which is then a learner until its promotion commits.
fn may_rejoin(machine: &Machine) -> bool {
    machine.has(Setting::Autopilot) && machine.harm != Harm::Intact && machine.role != Role::Absent
}

impl World<'_> {
    pub(super) fn check_rules(&self, survey: &Survey) -> Checked {
        for view in &survey.views {
            let machine = &self.machines[view.member];
            if machine.release == Release::Current && machine.can_respond() {
                self.check_membership(view)?;
                self.check_divergence(survey, view)?;
                self.check_probes(view)?;
                self.check_backup(survey, view)?;
            }
        }
        self.check_alarms(survey)?;
        self.check_watches(survey)
    }

    fn check_membership(&self, view: &View) -> Checked {
        let i = view.member;
        let is_reliable = !self.is_forked() && self.shared.lock().ledger.doubts[i] != Doubt::Everything;
        let Some(list) = view.list.as_ref().filter(|_| is_reliable && view.write.is_ok()) else {
            return Ok(());
        };
        // A replacement needs the other members, and a free place for a learner.
        let can_finish = self.select(Machine::is_up) == self.members() && !self.plan.uses_upstream();
        for machine in &self.machines {
            let (listed, asked) = (machine.role_in(list), machine.role);
            if listed != asked && !(may_rejoin(machine) && listed != Role::Voter && !can_finish) {
                let name = &machine.name;
                return Check::Membership
                    .fail(format!("m{i} lists {name} as {listed:?}, but the operator made it {asked:?}"));
            }
        }
        Ok(())
    }

    fn check_divergence(&self, survey: &Survey, view: &View) -> Checked {
        let i = view.member;
        let Ok(data) = &view.data else { return Ok(()) };
        // A member can only compare itself with those whose raft log it follows, as their last write shows.
        let last_write = |kvs: &[api::mvccpb::KeyValue]| kvs.last().map(|kv| kv.value.clone());
        for other in survey.views.iter().filter(|other| other.write.is_ok() && self.machines[i].is_up()) {
            let mut group = survey.agreeing_with(other);
            group.retain(|member| self.machines[*member].is_up());
            let is_connected =
                other.data.as_ref().is_ok_and(|other| last_write(&other.kvs) == last_write(&data.kvs));
            // Copies of one damaged database are no reason for the correct member to stop.
            let is_right = view.is_correct && !self.is_forked();
            // One witness is not enough, even if it is the only voter.
            if is_connected && self.is_quorum(&group) && group.len() > 1 && !group.contains(&i) && !is_right {
                return Check::Divergence
                    .fail(format!("m{i} keeps serving data that differs from that of {group:?}"));
            }
        }
        Ok(())
    }

    fn check_probes(&self, view: &View) -> Checked {
        let (i, machine) = (view.member, &self.machines[view.member]);
        if machine.role != Role::Voter || machine.outages.contains(&Outage::MismatchedKey) {
            return Ok(());
        }
        let is_hung = machine.volume.hung_for().is_some();
        let is_out = is_hung || (view.data.is_err() && !self.serves(i));
        let is_well = self.works(view) && machine.is_sound() && !self.is_forked();
        let error = view.data.as_ref().err().and_then(|status| ErrorCode::of_message(status.message()));
        let is_rejoining = may_rejoin(machine) && error == Some(ErrorCode::NotSupportedForLearner);
        // As in upstream etcd, a working learner fails only /readyz.
        for (path, must_fail) in [("/readyz", is_out), ("/health", is_out && (is_hung || !is_rejoining))] {
            if must_fail && self.probe(i, path) {
                let why = if is_hung { "its disk hangs" } else { "it serves no reads" };
                return Check::Probes.fail(format!("m{i} passes {path}, although {why}"));
            }
            if is_well && !self.probe(i, path) {
                return Check::Probes.fail(format!("m{i} fails {path}, although it serves reads and writes"));
            }
        }
        if view.data.is_ok() && !self.probe(i, "/livez") {
            return Check::Probes.fail(format!("m{i} fails /livez, although it serves reads"));
        }
        Ok(())
    }

    /// No step raises an alarm, so none may outlive its cause.
    fn check_alarms(&self, survey: &Survey) -> Checked {
        let is_alarmed = |view: &View| {
            view.write.as_ref().is_err_and(|error| error.message() == ErrorCode::NoSpace.message())
        };
        if survey.views.iter().any(is_alarmed)
            && self.has_sound_quorum()
            && self.runs_only_current_release()
            && self.select(|machine| machine.process.is_running()) == self.select(Machine::is_sound)
        {
            return Check::Alarm.fail("every running member has disk space, but NOSPACE rejects writes");
        }
        let is_repaired = |view: &View| view.is_correct && self.machines[view.member].is_up();
        let is_cause_gone =
            survey.views.iter().all(is_repaired) && !self.is_forked() && !self.plan.uses_upstream();
        match &survey.views[0].write {
            Err(error) if is_cause_gone && !survey.accepts_writes() => Check::Alarm
                .fail(format!("every member serves correct data, but writes fail: {}", error.message())),
            _ => Ok(()),
        }
    }
}
