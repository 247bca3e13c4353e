//! `--compare`: runs a sequence on Mainstay and on upstream etcd at the same time, and compares what clients experience.
//!
//! Reading order: `generate.rs`, `measures.rs`, and for the process of one side `side.rs`, `clients.rs`, `link.rs`,
//! `proxy.rs`, `faults.rs` and `excuses.rs`.

mod clients;
mod excuses;
mod faults;
pub(crate) mod generate;
mod link;
mod measures;
mod proxy;
pub(crate) mod side;

use std::path::{Path, PathBuf};

use self::measures::{Experience, Finding};
use crate::plan::Plan;
use crate::runner::{Job, Runner, Subject};
use crate::verdict::{Check, Checked};

/// How often Mainstay must be worse in the same measure. A wrong answer needs no confirmation.
const RUNS: usize = 3;
/// The directories of the two sides of a run.
const SIDES: [&str; 2] = ["mainstay", "upstream"];

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Run each sequence on Mainstay and on upstream etcd, and compare what clients experience
    #[arg(long = "compare")]
    pub(crate) is_enabled: bool,
    /// Compare upstream etcd with itself, to check the tolerances
    #[arg(long, requires = "is_enabled")]
    calibrate: bool,
    /// Compare only rejected calls, wrong answers and missed events
    #[arg(long, requires = "is_enabled")]
    untimed: bool,
}

pub(crate) struct Comparer {
    options: Options,
    clients: PathBuf,
}

impl Comparer {
    pub(crate) fn new(options: Options) -> Checked<Comparer> {
        Ok(Comparer { options, clients: clients::build()? })
    }

    /// If the sequence passes, returns what was exempt, and what was worse in some runs only.
    pub(crate) fn judge(&self, runner: &Runner, plan: &Plan, logs: &Path) -> Checked<String> {
        if let Some(word) = generate::unsupported(plan) {
            return Check::Setup
                .fail(format!("{word} cannot be used with --compare; see docs/internals/drills.md"));
        }
        let mut findings: Vec<Finding> = Vec::new();
        for run in 0..RUNS {
            let [ours, theirs] = self.run_both(runner, plan, &logs.join(format!("run-{run}")))?;
            ours.check_answers()?;
            let mut worse = ours.worse_than(&theirs);
            worse.retain(|finding| !self.options.untimed || !finding.measure.depends_on_timing());
            if run > 0 {
                worse = findings.iter().filter_map(|finding| finding.confirmed_by(&worse)).collect();
            }
            if worse.is_empty() {
                let mut notes = vec![format!("no worse in run {}", run + 1)];
                notes.extend(findings.first().map(|finding| format!("before: {finding}")));
                notes.extend(ours.exemptions().iter().map(|exemption| format!("partly exempt: {exemption}")));
                return Ok(notes.join("; "));
            }
            findings = worse;
        }
        let lines: Vec<String> = findings.iter().map(Finding::to_string).collect();
        Check::Clients.fail(format!("worse than upstream etcd in {RUNS} runs:\n    {}", lines.join("\n    ")))
    }

    fn run_both(&self, runner: &Runner, plan: &Plan, dir: &Path) -> Checked<[Experience; 2]> {
        let releases = runner.releases.for_plan(plan)?;
        let run = |subject, name: &str| {
            let clients = Some(self.clients.clone());
            Job { plan: plan.to_string(), releases: releases.clone(), subject, dir: dir.join(name), clients }
                .spawn()
        };
        let subject = if self.options.calibrate { Subject::Upstream } else { Subject::Mainstay };
        std::thread::scope(|scope| {
            let theirs = scope.spawn(|| run(Subject::Upstream, SIDES[1]));
            Ok([run(subject, SIDES[0])?, theirs.join().expect("a job reports its failures")?])
        })
    }
}
