//! The hosts, and the commands and processes that the operator runs on them.

use std::collections::BTreeSet;
use std::fs::File;
use std::process::{Command, Stdio};

use harness::{Killed, Output, PATIENCE};

use super::model::HistoryId;
use super::rotation::Trust;
use super::{Sites, remove};
use crate::machine::Release;
use crate::plan::{Setting, Step};
use crate::tools;
use crate::verdict::{Check, Checked};
use crate::world::SCRATCH;

/// What `timeout` returns after SIGKILL.
const KILLED: i32 = 137;
const TUNING: &str = "ETCD_AUTOPILOT_PROMOTE_AFTER=1s ETCD_BCRYPT_COST=4 ETCD_NETWORK_THREADS=1";
/// With `+quota`, this replaces the default of 2 GiB, which the database has outgrown.
pub(super) const SMALL_QUOTA: usize = 1 << 20;

pub(super) struct Host {
    pub(super) address: String,
    pub(super) process: Option<Killed>,
    /// The history whose data is on its disk.
    pub(super) history: Option<HistoryId>,
    pub(super) is_member: bool,
    /// The `setup` command that has made it a member.
    pub(super) command: String,
    /// Whether nothing has happened since that entitles `setup` to reject a repetition of that command.
    pub(super) is_repeatable: bool,
    /// The names that were added to its certificate.
    pub(super) names: BTreeSet<String>,
    pub(super) trust: Trust,
}

impl Host {
    pub(super) fn new(address: &str) -> Host {
        Host {
            address: address.to_owned(),
            process: None,
            history: None,
            is_member: false,
            command: String::new(),
            is_repeatable: true,
            names: BTreeSet::new(),
            trust: Trust::Old,
        }
    }

    pub(super) fn client_url(&self) -> String {
        format!("https://{}:2379", self.address)
    }

    pub(super) fn peer_url(&self) -> String {
        format!("https://{}:2380", self.address)
    }
}

/// All that a command has printed.
pub(super) fn said(output: &Output) -> String {
    format!("{}\n{}", output.stdout.trim(), output.stderr.trim()).trim().to_owned()
}

pub(super) fn json(output: &Output) -> Checked<serde_json::Value> {
    serde_json::from_str(&output.stdout).or_else(|_| Check::Tool.fail(format!("no JSON: {}", said(output))))
}

pub(super) fn succeeded(output: Output) -> Result<Output, String> {
    if output.code == 0 { Ok(output) } else { Err(format!("exit code {}: {}", output.code, said(&output))) }
}

impl Sites<'_> {
    /// The hosts that have an intact member of a history.
    pub(super) fn members(&self, id: HistoryId) -> Vec<usize> {
        (0..self.hosts.len())
            .filter(|i| self.hosts[*i].history == Some(id) && self.hosts[*i].is_member)
            .collect()
    }

    pub(super) fn endpoints(&self, id: HistoryId) -> String {
        self.members(id).iter().map(|i| self.hosts[*i].client_url()).collect::<Vec<_>>().join(",")
    }

    /// `etcdctl` as the user root, with the files of a host.
    pub(super) fn etcdctl(&self, id: HistoryId, i: usize) -> String {
        format!(
            "etcdctl --endpoints {} --cacert h{i}/ca.crt --cert h{i}/root.pem --key h{i}/root.pem",
            self.endpoints(id)
        )
    }

    pub(super) fn setup_flags(&self, i: usize) -> String {
        format!("--address {} --dir h{i} --no-start", self.hosts[i].address)
    }

    /// Without a host, the command runs on a machine that belongs to neither site.
    pub(super) fn command(&self, host: Option<usize>, line: &str) -> Command {
        let mut command = Command::new("sh");
        let path = std::env::var("PATH").unwrap_or_default();
        let binaries = self.job.releases.dir(Release::Current).display();
        command.args(["-c", line]).env("PATH", format!("{binaries}:{path}")).env("TMPDIR", SCRATCH);
        if let Some(i) = host {
            self.fabric.room(i).run_in(&mut command);
        }
        command
    }

    fn execute(&self, host: Option<usize>, line: &str) -> Output {
        let output = tools::decode(&harness::output(&mut self.command(host, line), PATIENCE));
        let place = host.map(|i| format!("h{i}")).unwrap_or_default();
        let text: String = said(&output).lines().map(|line| format!("\n         | {line}")).collect();
        self.trace(&format!("{place}$ {line} -> {}{text}", output.code));
        output
    }

    /// The command may fail, but not crash.
    pub(super) fn run(&self, host: Option<usize>, line: &str) -> Checked<Output> {
        tools::unless_crashed(line, self.execute(host, line))
    }

    pub(super) fn must(&self, host: Option<usize>, line: &str) -> Checked<Output> {
        succeeded(self.run(host, line)?).or_else(|why| Check::Tool.fail(format!("`{line}`: {why}")))
    }

    /// For a command that may have to wait for the cluster, such as for an election.
    pub(super) fn insist(&self, host: Option<usize>, line: &str) -> Checked<Output> {
        self.eventually(Check::Tool, || match self.run(host, line) {
            Ok(output) => succeeded(output).map(Ok).map_err(|why| format!("`{line}`: {why}")),
            crash => Ok(crash),
        })?
    }

    /// Kills the command after the step's number of milliseconds. Returns its output if it has ended before that.
    pub(super) fn interrupt(&self, host: Option<usize>, line: &str, step: &Step) -> Checked<Option<Output>> {
        let seconds = step.seed.max(1) as f64 / 1000.0;
        let output =
            self.execute(host, &format!("timeout --foreground --preserve-status -s KILL {seconds} {line}"));
        (output.code != KILLED).then(|| tools::unless_crashed(line, output)).transpose()
    }

    /// Runs the command of a step, and repeats it if the step has interrupted it.
    pub(super) fn run_step(&self, host: Option<usize>, line: &str, step: &Step) -> Checked<Output> {
        let first = if step.is_interrupted { self.interrupt(host, line, step)? } else { None };
        first.map_or_else(|| self.run(host, line), Ok)
    }

    pub(super) fn must_step(&self, host: Option<usize>, line: &str, step: &Step) -> Checked<Output> {
        let output = self.run_step(host, line, step)?;
        succeeded(output).or_else(|why| Check::Tool.fail(format!("`{line}`: {why}")))
    }

    pub(super) fn spawn(&self, host: Option<usize>, line: &str, log: &str) -> Checked<Killed> {
        self.trace(&format!("$ {line} > {log}.log &"));
        let log = File::options().create(true).append(true).open(self.job.dir.join(format!("{log}.log")))?;
        let mut command = self.command(host, line);
        Ok(Killed(command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn()?))
    }

    pub(super) fn start_member(&mut self, i: usize) -> Checked {
        let default = match self.plan.has(Setting::Quota) {
            true => format!("ETCD_QUOTA_BACKEND_BYTES={SMALL_QUOTA}; "),
            false => String::new(),
        };
        let line = format!("set -a; {default}. h{i}/etcd.env; {TUNING} exec etcd");
        self.hosts[i].process = Some(self.spawn(Some(i), &line, &format!("h{i}"))?);
        Ok(())
    }

    /// No backup contains the settings, so the operator adds them on the first host of every cluster.
    pub(super) fn raise_quota(&self, i: usize) -> Checked {
        if self.plan.has(Setting::Quota) {
            let quota = 64 * SMALL_QUOTA;
            self.must(Some(i), &format!("echo ETCD_QUOTA_BACKEND_BYTES={quota} >> h{i}/etcd.env"))?;
        }
        Ok(())
    }

    /// Records that `setup` has made a host a member.
    pub(super) fn enlist(&mut self, i: usize, id: HistoryId, command: &str) {
        let host = &mut self.hosts[i];
        *host = Host {
            process: host.process.take(),
            history: Some(id),
            is_member: true,
            command: command.to_owned(),
            ..Host::new(&host.address)
        };
    }

    /// Replaces a host by an empty one at the same address.
    pub(super) fn wipe(&mut self, i: usize) -> Checked {
        self.hosts[i] = Host::new(&self.hosts[i].address);
        remove(&format!("h{i}"))
    }

    pub(super) fn forbid_repetitions(&mut self) {
        self.hosts.iter_mut().for_each(|host| host.is_repeatable = false);
    }
}
