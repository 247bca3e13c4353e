//! Ends a drill as an operator would: executes the advice of `etcdctl doctor` until the cluster is healthy.

use std::collections::BTreeMap;
use std::time::Instant;

use super::doctor::{Finding, Instruction, Launch, Remedy, Severity};
use super::offline::Rebuild;
use crate::machine::{Machine, Release, Role};
use crate::plan::{Action, Step};
use crate::verdict::{Check, Checked};
use crate::world::{MAY_HAPPEN, MUST_HAPPEN, World};

const REMEDIES_MAX: usize = 12;
const KEEP_ONE_SERVER: &str = "Of the servers at";

impl Finding {
    fn needs_action(&self) -> bool {
        self.severity == Severity::Error || (self.severity == Severity::Warning && self.kind == "learner")
    }
}

impl Remedy {
    fn is_executable(&self) -> bool {
        self.steps.iter().any(|step| match step {
            Instruction::Manual { text } => text.starts_with(KEEP_ONE_SERVER),
            _ => true,
        })
    }
}

/// How many remedies were tried for each kind of finding and member.
#[derive(Default)]
struct Attempts(BTreeMap<(String, String), usize>);

impl Attempts {
    /// The first remedy that has not been tried yet.
    fn next<'a>(&mut self, errors: &'a [Finding]) -> Option<&'a Remedy> {
        if self.0.values().sum::<usize>() >= REMEDIES_MAX {
            return None;
        }
        errors.iter().find_map(|finding| {
            let tried = self.0.entry((finding.kind.clone(), finding.member.key().to_owned())).or_default();
            let remedy = finding.remedies.iter().filter(|remedy| remedy.is_executable()).nth(*tried)?;
            *tried += 1;
            Some(remedy)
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
            if let Some(remedy) = attempts.next(&errors) {
                if let Some(rebuild) = self.apply(remedy)? {
                    if must_keep_data {
                        return Check::Advice.fail("the advice leaves an intact quorum stopped");
                    }
                    return self.rebuild(&rebuild);
                }
                last_action = Instant::now();
            } else if !has_quorum {
                return self.recover_from_quorum_loss();
            } else if last_action.elapsed() > MUST_HAPPEN {
                let left = errors
                    .first()
                    .map(|error| format!("[{}] {} {}", error.kind, error.member.name, error.what));
                let left = left.unwrap_or_else(|| "no error".to_owned());
                return Check::Advice.fail(format!("the cluster stays unhealthy, and doctor reports {left}"));
            } else {
                self.pass(last_action.elapsed() / 3)?;
            }
        }
    }

    /// Returns how to create a new cluster if that is the only advice left.
    fn apply(&mut self, remedy: &Remedy) -> Checked<Option<Rebuild>> {
        let mut corrupt = BTreeMap::new();
        for instruction in &remedy.steps {
            self.trace(&format!("{instruction:?}"));
            match instruction {
                Instruction::Run { command } if command.starts_with("etcdutl check") => {
                    corrupt.extend(self.check_files(command)?);
                }
                Instruction::Run { command } if self.run_advised(command)?.is_none() => break,
                Instruction::Run { .. } => {}
                Instruction::Stop(member) => self.stop(self.machine_named(member.key())?)?,
                Instruction::Start(Launch { member, text, flags })
                | Instruction::Restart(Launch { member, text, flags }) => {
                    let i = self.machine_named(member.key())?;
                    if text.contains("if its files are intact") && corrupt.contains_key(&i) {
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
                    let flags = flags.iter().map(|flag| flag.replace(&member.name, &name));
                    self.machines[i].cluster_flags.extend(flags);
                    self.start_all(&[i])?;
                }
                Instruction::Manual { text } if text.starts_with("Follow the advice of etcdutl check") => {
                    if let Some(rebuild) = self.follow_check_advice(&corrupt)? {
                        return Ok(Some(rebuild));
                    }
                }
                Instruction::Manual { text } if text.starts_with(KEEP_ONE_SERVER) => {
                    self.discard_copies(text)?;
                }
                Instruction::Manual { text } => {
                    if let Some((label, _)) = text.split_once(", move the data directory aside") {
                        // The last word is the name, or the address that follows an ambiguous name.
                        let key = label.rsplit(' ').next().unwrap_or(label).trim_end_matches(')');
                        self.wipe(self.machine_named(key)?)?;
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
        Ok(None)
    }

    /// Keeps one of the servers whose client URLs are in `text`, preferably the original.
    fn discard_copies(&mut self, text: &str) -> Checked {
        let mut servers = self.select(|machine| text.contains(&machine.client_url()));
        if servers.len() < 2 {
            return Check::Advice.fail(format!("doctor takes one server for several: {text}"));
        }
        servers.sort_by_key(|i| self.machines[*i].clone_of);
        servers[1..].iter().try_for_each(|i| self.wipe(*i))
    }

    fn machine_named(&self, name: &str) -> Checked<usize> {
        let found = self.select(|machine| {
            [machine.name.clone(), machine.client_url(), machine.peer_url()].iter().any(|own| own == name)
                // Without a member list, `doctor` knows only the id.
                || machine.log().contains(&format!(r#""local-member-id":"{name}""#))
        });
        found
            .first()
            .copied()
            .map_or_else(|| Check::Advice.fail(format!("doctor names an unknown member: {name}")), Ok)
    }

    /// Returns the output if the command has succeeded.
    pub(super) fn run_advised(&mut self, command: &str) -> Checked<Option<String>> {
        if command.contains("--new-cluster") || command.contains("snapshot restore") {
            self.fork("doctor advises a new cluster");
        }
        let mut stdout = None;
        self.wait(3 * MAY_HAPPEN, |world| {
            let output = world.shell(Release::Current, command)?;
            stdout = (output.code == 0).then_some(output.stdout);
            Ok(stdout.is_some() || !command.contains("etcdctl"))
        })?;
        Ok(stdout)
    }
}
