//! A cluster, and an operator who follows the steps that `doctor` prints.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use api::etcdserverpb as pb;
use e2e::rpc::{Link, runtime};
use harness::{Binaries, Fabric, Member, Options, Output, PATIENCE, ours};
use serde_json::Value;

use super::report::{Finding, Report, list, text};
use super::tally;

pub(crate) const PASSWORD: &str = "s3cret-of-root";
/// The longest wait for something that the members do by themselves.
const LIMIT: Duration = Duration::from_secs(60);

pub(crate) struct Fixture {
    pub(crate) members: Vec<Member>,
    /// The flags of each member; later ones override earlier ones.
    flags: Vec<Vec<String>>,
    /// The shell words before `doctor`, as the operator types them.
    pub(crate) etcdctl: String,
    /// Flags with which the test itself reaches the members.
    pub(crate) access: String,
    /// Variables that are exported in the operator's shell.
    pub(crate) environment: Vec<(&'static str, String)>,
    acknowledged: BTreeMap<String, String>,
    scratch: tempfile::TempDir,
}

/// Polls until there is a result. The error of the last attempt explains a timeout.
pub(crate) fn eventually<T>(mut attempt: impl FnMut() -> Result<T, String>) -> T {
    let start = Instant::now();
    loop {
        match attempt() {
            Ok(result) => return result,
            Err(why) => assert!(start.elapsed() < LIMIT, "not within {LIMIT:?}: {why}"),
        }
        std::thread::sleep(Duration::from_millis(300));
    }
}

impl Fixture {
    pub(crate) fn start(size: usize, flags: &[&str]) -> Fixture {
        Fixture::place(&ours(), size, None).launch_all(flags)
    }

    /// Members `m0`, `m1`, ... that are not started yet. `doctor` is given only the first one.
    pub(crate) fn place(binaries: &Binaries, size: usize, fabric: Option<&Fabric>) -> Fixture {
        let scratch = tempfile::tempdir().expect("scratch is writable");
        let place = |i: usize| {
            // Printed commands must quote this.
            let dir = scratch.path().join(format!("m{i}'s data"));
            match fabric {
                Some(fabric) => Member::place_in(fabric.room(i), binaries, &dir, Options::default()),
                None => Member::place(binaries, &dir, Options::default()),
            }
        };
        let members: Vec<Member> = (0..size).map(place).collect();
        let peers: Vec<String> = (0..size).map(|i| format!("m{i}={}", members[i].peer_url())).collect();
        let flags = |i| vec![format!("--name=m{i}"), format!("--initial-cluster={}", peers.join(","))];
        Fixture {
            flags: (0..size).map(flags).collect(),
            etcdctl: format!("etcdctl --endpoints={}", members[0].endpoint()),
            members,
            access: String::new(),
            environment: Vec::new(),
            acknowledged: BTreeMap::new(),
            scratch,
        }
    }

    pub(crate) fn launch_all(mut self, flags: &[&str]) -> Fixture {
        (0..self.members.len()).for_each(|i| self.launch(i, flags));
        (0..self.members.len()).for_each(|i| self.wait_until_serving(i));
        self.write(0, 3);
        self
    }

    pub(crate) fn scratch(&self) -> &Path {
        self.scratch.path()
    }

    /// Makes `doctor` use these members as its endpoints.
    pub(crate) fn use_endpoints(&mut self, members: &[usize], flags: &str) {
        let endpoints: Vec<String> = members.iter().map(|i| self.members[*i].endpoint()).collect();
        self.etcdctl = format!("etcdctl --endpoints={} {flags}", endpoints.join(","));
    }

    pub(crate) fn add_flags(&mut self, i: usize, flags: &[impl AsRef<str>]) {
        self.flags[i].extend(flags.iter().map(|flag| flag.as_ref().to_owned()));
    }

    pub(crate) fn launch(&mut self, i: usize, flags: &[impl AsRef<str>]) {
        self.add_flags(i, flags);
        self.members[i].set_flags(self.flags[i].clone());
        self.members[i].launch();
    }

    pub(crate) fn wait_until_serving(&self, i: usize) {
        eventually(|| {
            let status = self.shell(&self.command_on(i, "endpoint status"));
            let is_serving = status.code == 0 && !status.stdout.contains("no leader");
            is_serving
                .then_some(())
                .ok_or_else(|| format!("m{i} serves: {status:?}\n{}", self.members[i].log()))
        });
    }

    pub(crate) fn restart(&mut self, i: usize, flags: &[impl AsRef<str>]) {
        if self.members[i].is_running() {
            self.members[i].stop();
        }
        self.launch(i, flags);
        self.wait_until_serving(i);
    }

    /// Adds a member to the cluster without starting it. Returns its index.
    pub(crate) fn announce(&mut self, flags: &str) -> usize {
        let i = self.members.len();
        let member = Member::place(&ours(), &self.scratch().join(format!("m{i}")), Options::default());
        self.ctl(0, &format!("member add m{i} --peer-urls={} {flags}", member.peer_url()));
        self.members.push(member);
        self.flags.push(vec![format!("--name=m{i}")]);
        i
    }

    /// Runs a line in the operator's shell. The operator confirms a repair, and otherwise types the password.
    pub(crate) fn shell(&self, line: &str) -> Output {
        let programs: PathBuf = ours().etcdctl.parent().expect("a binary has a directory").into();
        let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap_or_default());
        let mut command = Command::new("sh");
        command
            .args(["-c", line])
            .current_dir(self.scratch())
            .env("PATH", path)
            .envs(self.environment.clone());
        let input = if line.starts_with("etcdutl") { "yes" } else { PASSWORD };
        let output = harness::output_with_input(&mut command, &format!("{input}\n"), PATIENCE);
        Output {
            code: output.status.code().unwrap_or(-1),
            stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }

    fn command_on(&self, i: usize, arguments: &str) -> String {
        let endpoint = self.members[i].endpoint();
        format!("env -u ETCDCTL_USER ETCDCTL_ENDPOINTS={endpoint} etcdctl {} {arguments}", self.access)
    }

    /// Runs `etcdctl` against one member until it succeeds.
    pub(crate) fn ctl(&self, i: usize, arguments: &str) -> String {
        eventually(|| match self.shell(&self.command_on(i, arguments)) {
            Output { code: 0, stdout, .. } => Ok(stdout),
            failed => Err(format!("{arguments}: {failed:?}")),
        })
    }

    pub(crate) fn status(&self, i: usize) -> Value {
        let json: Value = serde_json::from_str(&self.ctl(i, "endpoint status -w json")).expect("JSON");
        json[0]["Status"].clone()
    }

    /// Makes a member the leader.
    pub(crate) fn move_leader(&self, i: usize) {
        let id = self.status(i)["header"]["member_id"].as_u64().expect("an ID");
        let endpoints: Vec<String> = self.members.iter().map(Member::endpoint).collect();
        let command =
            format!("etcdctl --endpoints={} {} move-leader {id:x}", endpoints.join(","), self.access);
        eventually(|| {
            let moved = self.shell(&command);
            (self.status(i)["leader"] == id).then_some(()).ok_or_else(|| format!("{moved:?}"))
        });
    }

    pub(crate) fn enable_authentication(&mut self) {
        self.ctl(0, &format!("user add root:{PASSWORD}"));
        self.access = format!("--user=root:{PASSWORD}");
        self.ctl(0, "auth enable");
    }

    /// Makes writes that must survive every remedy.
    pub(crate) fn write(&mut self, i: usize, count: usize) {
        for _ in 0..count {
            let number = self.acknowledged.len();
            let (key, value) = (format!("ack/{number:04}"), format!("acknowledged-value-{number:04}"));
            self.ctl(i, &format!("put {key} {value}"));
            self.acknowledged.insert(key, value);
        }
    }

    /// Writes values of `size` bytes under the given keys. Returns false at the first write that fails.
    pub(crate) fn fill(&self, i: usize, keys: impl IntoIterator<Item = usize>, size: usize) -> bool {
        runtime().block_on(async {
            let link = Link::new(&self.members[i].client_url());
            for key in keys {
                let (key, value) = (format!("bulk/{key}").into(), vec![b'x'; size].into());
                if link.call(pb::PutRequest { key, value, ..pb::PutRequest::default() }).await.is_err() {
                    return false;
                }
            }
            true
        })
    }

    /// Asserts that the cluster accepts writes, and that every running member has all acknowledged ones.
    pub(crate) fn check_writes(&mut self) {
        let running: Vec<usize> = (0..self.members.len()).filter(|i| self.members[*i].is_running()).collect();
        self.write(running[0], 1);
        let expected: String =
            self.acknowledged.iter().map(|(key, value)| format!("{key}\n{value}\n")).collect();
        for i in &running {
            eventually(|| {
                // Learners serve only serializable reads, which may lag.
                let stored = self.ctl(*i, "get --prefix ack/ --consistency=s");
                (stored == expected)
                    .then_some(())
                    .ok_or_else(|| format!("m{i} has {stored}instead of {expected}"))
            });
        }
        tally(|tally| tally.writes_checked += running.len() * self.acknowledged.len());
    }

    pub(crate) fn doctor(&self) -> Report {
        Report::parse(&self.shell(&format!("{} doctor -w json", self.etcdctl)))
    }

    pub(crate) fn report_where(&self, what: &str, holds: impl Fn(&Report) -> bool) -> Report {
        eventually(|| match self.doctor() {
            report if holds(&report) => Ok(report),
            report => Err(format!("{what}: {}", report.json)),
        })
    }

    /// Waits until `doctor` reports this kind of finding.
    pub(crate) fn finding(&self, kind: &str) -> Finding {
        self.report_where(kind, |report| report.find(kind).is_some())
            .find(kind)
            .expect("it was found")
            .clone()
    }

    /// Waits until `doctor` reports exactly these kinds, and returns the first finding.
    pub(crate) fn only(&self, kinds: &[&str]) -> Finding {
        let report = self.report_where(&kinds.join(", "), |report| report.kinds() == kinds);
        report.find(kinds[0]).expect("it was found").clone()
    }

    /// Waits until `doctor` reports nothing, apart from the note about a single member.
    pub(crate) fn assert_clean(&self) {
        self.report_where("no findings", |report| {
            let is_single = list(&report.json, "members").len() == 1;
            report.kinds() == if is_single { &["alone"][..] } else { &[] }
        });
        tally(|tally| tally.clean_reports += 1);
    }

    /// Waits until `doctor` and `top` both report this kind of finding, and this many available voters.
    pub(crate) fn assert_tools_agree(&self, kind: &str, available: usize) -> Finding {
        let tolerance = available.saturating_sub(self.members.len() / 2 + 1);
        let holds = |json: &Value| {
            list(json, "findings").iter().any(|finding| finding["kind"] == kind)
                && json["health"]["available_voters"] == available
                && json["health"]["failure_tolerance"] == tolerance
        };
        let report = self.report_where(kind, |report| holds(&report.json));
        eventually(|| {
            let top = self.shell(&format!("{} top -w json --command-timeout=2s", self.etcdctl));
            serde_json::from_str(&top.stdout).ok().filter(holds).ok_or_else(|| format!("{kind}: {top:?}"))
        });
        report.find(kind).expect("it was found").clone()
    }

    /// Follows a remedy that has no manual steps, and checks the result.
    pub(crate) fn resolve(&mut self, finding: &Finding, remedy: usize) {
        self.resolve_with(finding, remedy, |_| panic!("a step is manual: {finding:#?}"));
    }

    /// Follows a remedy, in which `manual` carries out each manual step, and checks the result.
    pub(crate) fn resolve_with(
        &mut self,
        finding: &Finding,
        remedy: usize,
        mut manual: impl FnMut(&mut Fixture),
    ) {
        for step in &finding.remedies[remedy] {
            match text(step, "action").as_str() {
                "manual" => manual(self),
                "run" => self.run(step),
                action => self.control(action, step),
            }
        }
        self.assert_resolved(finding);
        tally(|tally| tally.remedies += 1);
    }

    pub(crate) fn assert_resolved(&mut self, finding: &Finding) {
        self.report_where(&format!("{} is resolved", finding.kind), |report| {
            report.find(&finding.kind).is_none()
        });
        self.check_writes();
        tally(|tally| tally.resolved.extend([finding.kind.clone()]));
    }

    fn run(&mut self, step: &Value) {
        let command = text(step, "command");
        let may_retry = text(step, "text").contains("unhealthy cluster");
        let output = eventually(|| match self.shell(&command) {
            output if may_retry && output.stderr.contains("unhealthy cluster") => Err(format!("{output:?}")),
            output => Ok(output),
        });
        match command.strip_suffix(" doctor") {
            // The remedy is another way to run doctor, whose exit code depends on what else it finds.
            Some(etcdctl) => {
                assert!(output.stdout.contains(", leader: m"), "{command}: {output:?}");
                self.etcdctl = etcdctl.to_owned();
            }
            None => assert_eq!(output.code, 0, "{command}: {output:?}"),
        }
        tally(|tally| tally.commands += 1);
    }

    /// Stops, starts or restarts the member that a step names.
    fn control(&mut self, action: &str, step: &Value) {
        let flags: Vec<String> =
            list(step, "flags").iter().filter_map(Value::as_str).map(str::to_owned).collect();
        let urls = list(step, "peer_urls");
        let i = self.members.iter().position(|member| urls.contains(&member.peer_url().into()));
        let i = i.or_else(|| text(step, "member").strip_prefix('m')?.parse().ok());
        // A member whose name is not known goes by its ID. That is the first one that is not running.
        let i = i.or_else(|| self.members.iter().position(|member| !member.is_running())).expect("a member");
        match action {
            "stop" => drop(self.members[i].stop()),
            "restart" => self.restart(i, &flags),
            "start" => {
                self.launch(i, &flags);
                if text(step, "text").contains("wait until") {
                    self.wait_until_serving(i);
                }
            }
            other => panic!("unknown action {other}"),
        }
    }
}

/// Our binaries, with the server started through a command such as `faketime`.
pub(crate) fn wrapped(scratch: &Path, wrapper: &str) -> Binaries {
    let ours = ours();
    let path = scratch.join("wrapped-etcd");
    // Another process writes the script: a fork of this one could still hold it open for writing when it is executed.
    let script = format!("#!/bin/sh\nexec {wrapper} {} \"$@\"\n", ours.etcd.display());
    let arguments = ["-c", "cat > \"$0\" && chmod +x \"$0\"", path.to_str().expect("UTF-8")];
    harness::run_with_input(Path::new("sh"), &arguments, &script).ok();
    Binaries { etcd: path, ..ours }
}

pub(crate) const NO_FLAGS: &[&str] = &[];
