//! Runs `etcdctl doctor`, and compares its findings with what clients experience.

use serde::Deserialize;

use super::survey::Survey;
use crate::machine::{Machine, Release};
use crate::plan::Setting;
use crate::verdict::{Check, Checked};
use crate::world::World;

/// Warnings that restarts, past faults, mixed releases or a busy machine cause in any drill. They explain no outage.
const INCIDENTAL: [&str; 7] =
    ["data-replaced", "elections", "slow", "slow-disk", "versions", "settings", "watcher-lag"];

#[derive(Deserialize)]
struct Report {
    findings: Vec<Finding>,
}

#[derive(Deserialize)]
pub(super) struct Finding {
    pub(super) severity: Severity,
    pub(super) kind: String,
    #[serde(flatten)]
    pub(super) member: Member,
    pub(super) what: String,
    pub(super) remedies: Vec<Remedy>,
}

#[derive(Debug, Deserialize)]
pub(super) struct Member {
    #[serde(rename = "member")]
    pub(super) name: String,
    #[serde(default)]
    peer_urls: Vec<String>,
}

impl Member {
    /// Its peer URL if that is known, because names need not be unique.
    pub(super) fn key(&self) -> &str {
        self.peer_urls.first().unwrap_or(&self.name)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Severity {
    Note,
    Warning,
    Error,
}

#[derive(Deserialize)]
pub(super) struct Remedy {
    pub(super) steps: Vec<Instruction>,
}

#[derive(Debug, Deserialize)]
#[serde(tag = "action", rename_all = "lowercase")]
pub(super) enum Instruction {
    Run { command: String },
    Stop(Member),
    Start(Launch),
    Restart(Launch),
    Manual { text: String },
}

#[derive(Debug, Deserialize)]
pub(super) struct Launch {
    #[serde(flatten)]
    pub(super) member: Member,
    pub(super) text: String,
    #[serde(default)]
    pub(super) flags: Vec<String>,
}

impl World<'_> {
    pub(super) fn doctor(&self) -> Checked<Vec<Finding>> {
        let urls: Vec<String> = self.members().into_iter().map(|i| self.machines[i].client_url()).collect();
        let line = format!("etcdctl --endpoints={} --command-timeout=3s doctor -w json", urls.join(","));
        let output = self.shell(Release::Current, &line)?;
        let Report { findings } = serde_json::from_str(&output.stdout).or_else(|error| {
            Check::Doctor.fail(format!("doctor prints no report ({error}): {}", output.stderr))
        })?;
        for Finding { severity, kind, member, what, .. } in &findings {
            self.trace(&format!("  {severity:?} [{kind}] {}: {what}", member.name));
        }
        Ok(findings)
    }

    fn problem(&self, survey: &Survey) -> Option<String> {
        if let Some(view) = survey.views.iter().find(|view| !self.works(view)) {
            return Some(format!("requests to m{} fail", view.member));
        }
        let is_hung =
            |machine: &Machine| machine.release == Release::Current && machine.volume.hung_for().is_some();
        if let Some(i) = self.members().into_iter().find(|i| is_hung(&self.machines[*i])) {
            return Some(format!("the disk of m{i} hangs"));
        }
        self.voters_differ(survey).then(|| "the members return different data".to_owned())
    }

    pub(super) fn check_doctor(&self, survey: &Survey) -> Checked {
        let findings = self.doctor()?;
        let has = |kind: &str| findings.iter().any(|finding| finding.kind == kind);
        if let Some(problem) = self.problem(survey) {
            let is_alarming =
                |one: &Finding| one.severity != Severity::Note && !INCIDENTAL.contains(&&*one.kind);
            if findings.iter().any(is_alarming) {
                return Ok(());
            }
            return Check::Doctor.fail(format!("doctor reports no problem, although {problem}"));
        }
        if self.is_forked() || self.select(Machine::is_sound) != self.members() {
            return Ok(());
        }
        if let Some(error) = findings.iter().find(|finding| finding.severity == Severity::Error) {
            return Check::Doctor
                .fail(format!("doctor reports an error in a healthy cluster: {}", error.what));
        }
        let mut voters = self.voters();
        voters.retain(|i| self.machines[*i].release == Release::Current);
        // With these, members accept different requests.
        for flag in [Setting::Quota, Setting::MaxTxnOps, Setting::LimitsFile] {
            let differs = voters
                .windows(2)
                .any(|two| self.machines[two[0]].has(flag) != self.machines[two[1]].has(flag));
            if differs && !["settings", "limit", "unchecked"].into_iter().any(has) {
                let flag = crate::plan::name(&flag);
                return Check::Doctor
                    .fail(format!("doctor does not report that only some members have +{flag}"));
            }
        }
        Ok(())
    }
}
