//! Ends a drill as an operator would: executes the advice of `etcdctl doctor` until the cluster is healthy.

use std::collections::BTreeMap;
use std::time::Instant;

use super::doctor::{Finding, Instruction, Launch, Remedy, Severity};
use crate::ledger::Doubt;
use crate::machine::{Harm, Machine, Release, Role};
use crate::plan::{Action, MACHINES, Step};
use crate::verdict::{Check, Checked};
use crate::world::{MAY_HAPPEN, MUST_HAPPEN, World};

const REMEDIES_MAX: usize = 12;

impl Finding {
    fn needs_action(&self) -> bool {
        self.severity == Severity::Error || (self.severity == Severity::Warning && self.kind == "learner")
    }

    /// The peer URL of its member if several members have that name, and otherwise the name.
    fn subject(&self) -> &str {
        let identity = self.details.iter().find_map(|detail| detail.split_once("This one has the peer URL "));
        identity.and_then(|(_, rest)| rest.split(' ').next()).unwrap_or(&self.member)
    }

    /// The member that one of its instructions means by a name.
    fn resolve<'a>(&'a self, name: &'a str) -> &'a str {
        if name == self.member { self.subject() } else { name }
    }
}

impl Remedy {
    fn is_executable(&self) -> bool {
        self.steps.iter().any(|step| !matches!(step, Instruction::Manual { .. }))
    }
}

/// How many remedies were tried for each kind of finding and member.
#[derive(Default)]
struct Attempts(BTreeMap<(String, String), usize>);

impl Attempts {
    /// The first remedy that has not been tried yet.
    fn next<'a>(&mut self, errors: &'a [Finding]) -> Option<(&'a Finding, &'a Remedy)> {
        if self.0.values().sum::<usize>() >= REMEDIES_MAX {
            return None;
        }
        errors.iter().find_map(|finding| {
            let tried = self.0.entry((finding.kind.clone(), finding.subject().to_owned())).or_default();
            let remedy = finding.remedies.iter().filter(|remedy| remedy.is_executable()).nth(*tried)?;
            *tried += 1;
            Some((finding, remedy))
        })
    }
}

impl World<'_> {
    pub(crate) fn follow_advice(&mut self) -> Checked {
        self.trace("ADVICE");
        // No learner returns a hash to clients, so `doctor` depends on the learner's own comparison.
        for i in self.select(|machine| machine.role == Role::Learner && machine.release != Release::Current) {
            self.perform(&Step::new(Action::ToCurrent, vec![i]))?;
        }
        self.shared.lock().is_paused = true;
        let must_keep_data = self.has_sound_quorum();
        let (mut attempts, mut last_action) = (Attempts::default(), Instant::now());
        loop {
            let survey = self.survey()?;
            let mut errors = self.doctor()?;
            errors.retain(Finding::needs_action);
            if errors.is_empty() && self.is_healthy(&survey) {
                if must_keep_data && (self.is_forked() || !survey.views.iter().all(|view| view.is_correct)) {
                    return Check::Advice.fail("doctor's advice has discarded the data of an intact quorum");
                }
                return self.check_watches(&survey);
            }
            let has_quorum = must_keep_data
                || survey
                    .views
                    .iter()
                    .any(|view| view.write.is_ok() && self.is_quorum(&survey.agreeing_with(view)));
            if let Some((finding, remedy)) = attempts.next(&errors) {
                let corrupt = self.apply(finding, remedy)?;
                let others: Vec<usize> = (0..MACHINES).filter(|i| !corrupt.contains(i)).collect();
                if !must_keep_data && !corrupt.is_empty() && !self.is_quorum(&others) {
                    return self.recover_from_quorum_loss();
                }
                last_action = Instant::now();
            } else if !has_quorum {
                return self.recover_from_quorum_loss();
            } else if last_action.elapsed() > MUST_HAPPEN {
                let left =
                    errors.first().map(|error| format!("[{}] {} {}", error.kind, error.member, error.what));
                let left = left.unwrap_or_else(|| "no error".to_owned());
                return Check::Advice.fail(format!("the cluster stays unhealthy, and doctor reports {left}"));
            } else {
                self.pass(last_action.elapsed() / 3)?;
            }
        }
    }

    /// Returns the members that stay stopped because `etcdutl check` has found them corrupt.
    fn apply(&mut self, finding: &Finding, remedy: &Remedy) -> Checked<Vec<usize>> {
        let (mut corrupt, mut left_stopped) = (Vec::new(), Vec::new());
        for instruction in &remedy.steps {
            self.trace(&format!("{instruction:?}"));
            match instruction {
                // Its exit code is a result, which the next instructions use.
                Instruction::Run { command } if command.starts_with("etcdutl check") => {
                    if !self.run_advised(command)? {
                        corrupt.extend(self.select(|machine| command.contains(&machine.data_dir())));
                    }
                }
                Instruction::Run { command } if !self.run_advised(command)? => break,
                Instruction::Run { .. } => {}
                Instruction::Stop { member } => {
                    self.stop(self.machine_named(finding.resolve(member), &[])?)?;
                }
                Instruction::Start(Launch { member, text, flags })
                | Instruction::Restart(Launch { member, text, flags }) => {
                    let i = self.machine_named(finding.resolve(member), flags)?;
                    if text.contains("if its files are intact") && corrupt.contains(&i) {
                        left_stopped.push(i);
                        continue;
                    }
                    if text.contains("on its existing data") && !self.machines[i].wal().exists() {
                        continue;
                    }
                    if matches!(instruction, Instruction::Restart(_)) || !flags.is_empty() {
                        self.stop(i)?;
                    }
                    // For a member that has never started, the operator chooses the name.
                    let name = format!("m{i}");
                    let flags = flags.iter().map(|flag| flag.replace(member, &name));
                    self.machines[i].cluster_flags.extend(flags);
                    self.start_all(&[i])?;
                }
                Instruction::Manual { text } => {
                    if let Some((member, _)) = text.split_once(", move the data directory aside") {
                        let member = finding.resolve(member.trim_start_matches("On "));
                        self.wipe(self.machine_named(member, &[])?)?;
                    }
                }
            }
        }
        // Advice can remove members for good. The operator then stops them.
        let running = self.select(Machine::can_respond).into_iter();
        let list =
            running.filter(|_| self.is_forked()).filter_map(|i| self.member_list(i)).max_by_key(Vec::len);
        for i in list
            .iter()
            .flat_map(|list| self.select(|one| one.role_in(list) == Role::Absent))
            .collect::<Vec<_>>()
        {
            if !self.machines[i].can_respond() || self.member_list(i).is_none() {
                self.kill(i)?;
                self.machines[i].role = Role::Absent;
            }
        }
        Ok(left_stopped)
    }

    fn machine_named(&self, name: &str, flags: &[String]) -> Checked<usize> {
        let found = self.select(|machine| {
            [machine.name.clone(), machine.client_url(), machine.peer_url()].iter().any(|own| own == name)
                // Without a member list, `doctor` knows only the id.
|| machine.log().contains(&format!(r#""local-member-id":"{name}""#))
|| flags.contains(&format!("--initial-advertise-peer-urls={}", machine.peer_url()))
        });
        found
            .first()
            .copied()
            .map_or_else(|| Check::Advice.fail(format!("doctor names an unknown member: {name}")), Ok)
    }

    /// Returns whether the command has succeeded.
    fn run_advised(&mut self, command: &str) -> Checked<bool> {
        if command.contains("--new-cluster") || command.contains("snapshot restore") {
            self.fork("doctor advises a new cluster");
        }
        let mut has_succeeded = false;
        self.wait(3 * MAY_HAPPEN, |world| {
            let output = world.shell(Release::Current, command)?;
            has_succeeded = output.code == 0;
            Ok(has_succeeded || !command.contains("etcdctl"))
        })?;
        Ok(has_succeeded)
    }

    /// Without a quorum, the remaining advice needs a person's judgement. This follows `docs/recovery.md` instead: if
    /// `etcdutl repair` accepts a member's files, the result must work.
    fn recover_from_quorum_loss(&mut self) -> Checked {
        let mut members = self.members();
        members.sort_by_key(|i| self.machines[*i].harm);
        (0..MACHINES).try_for_each(|i| self.kill(i))?;
        let is_reliable = !self.is_forked() && self.circulating != Doubt::Everything;
        self.fork("quorum is lost for good");
        for i in members {
            let machine = &self.machines[i];
            let line = format!(
                "etcdutl repair {} {} --new-cluster --in-place",
                machine.data_dir(),
                machine.wal_flag()
            );
            if self.shell(Release::Current, &line)?.code != 0 {
                if is_reliable
                    && machine.harm == Harm::Intact
                    && machine.log().contains("published local member")
                    && machine.wal().exists()
                {
                    return Check::Tool.fail(format!("`{line}` fails on intact files"));
                }
                continue;
            }
            self.machines[i].release = Release::Current;
            self.start(i);
            if self.wait(MUST_HAPPEN, |world| {
                Ok(world.runtime.block_on(world.machines[i].client.write()).is_ok())
            })? {
                return Ok(());
            }
            return Check::Advice.fail(format!("m{i} accepts no writes after `{line}`"));
        }
        self.trace("no member can be repaired, so only the backup is left");
        Ok(())
    }
}
