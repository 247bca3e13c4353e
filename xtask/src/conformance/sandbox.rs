//! Runs one test in namespaces of its own, because all tests use the same ports and some leave processes behind.

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};

use super::kubernetes;
use super::outcome::{self, Case};
use super::project::Project;
use super::suites::{EXPLORATORY, Suite, Suites, Test};
use crate::shell::{Cmd, Doing, Failure, Result, root};

/// The longest test takes about four minutes on an idle machine.
pub(super) const LIMIT_MINUTES: u32 = 20;

pub(super) const SCRIPT: &str = "tests/conformance/isolate.sh";
pub(super) const CONFIG: &str = "tests/conformance/config.yml";

/// The verb with which xtask calls itself inside the namespaces.
pub(crate) const WITHOUT_FAILPOINTS: &str = "conformance-without-failpoints";

/// Where the suite expects the failpoints of each member.
const FAILPOINT_PORTS: [u16; 5] = [12381, 22381, 32381, 42381, 52381];

pub(super) struct Sandbox {
    is_root: bool,
    xtask: PathBuf,
}

impl Sandbox {
    /// Fails if this machine cannot isolate a test.
    pub(super) fn new() -> Result<Sandbox> {
        let is_root = Cmd::new("id").args(["-u"]).output()?.trim() == "0";
        let sandbox = Sandbox { is_root, xtask: std::env::current_exe().doing("the path of xtask")? };
        let scratch = Scratch::new()?;
        let needs = "the tests need `unshare`, `mount` and `ip`, and either root or unprivileged user namespaces \
                     (on Ubuntu: sysctl kernel.apparmor_restrict_unprivileged_userns=0)";
        let probe = sandbox.command(&scratch.0).arg("true").output().doing(needs)?;
        if !probe.status.success() {
            return Err(Failure::new(format!(
                "{needs}: {}",
                String::from_utf8_lossy(&probe.stderr).trim_end()
            )));
        }
        Ok(sandbox)
    }

    /// The environment is empty, because the suites pass `ETCD_*` on, and other variables make them run fewer cases.
    fn command(&self, dir: &Path) -> Command {
        let mut command = Command::new("unshare");
        command.args((!self.is_root).then_some("--map-root-user"));
        command.args(["--net", "--pid", "--mount-proc", "--fork", "--kill-child"]).arg(root().join(SCRIPT));
        command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        command.current_dir(dir).stdin(Stdio::null());
        command
    }

    /// Puts the files that `suite` expects into `scratch`. The caller appends the program to the returned command.
    fn prepare(&self, suites: &Suites, suite: Suite, binaries: &Path, scratch: &Path) -> Result<Command> {
        let temp = scratch.join("t");
        std::fs::create_dir(&temp).doing(temp.display())?;
        let mut command;
        if let Suite::Kubernetes(package) = suite {
            command = self.command(&kubernetes::lay_out(package, &suites.fixtures(), scratch)?);
            kubernetes::set_environment(command.arg("--default-route"), binaries, scratch)?;
        } else {
            // The tests find their files relative to their directory in etcd's repository.
            let dir = scratch.join("tests").join(suite.name());
            std::fs::create_dir_all(&dir)
                .and_then(|()| symlink(suites.fixtures(), scratch.join("tests/fixtures")))
                .and_then(|()| symlink(root().join(CONFIG), scratch.join("etcd.conf.yml.sample")))
                .doing(scratch.display())?;
            command = self.command(&dir);
        }
        // Go's own timeout prints the stacks. This one is for a process that hangs outside a test.
        command.args(["timeout", "--foreground", "--signal=KILL", &format!("{}m", LIMIT_MINUTES + 1)]);
        command.env("TMPDIR", &temp);
        Ok(command)
    }

    /// Even to list their tests, Kubernetes' integration suites connect to port 2379, or else start an `etcd`.
    pub(super) fn list(&self, suites: &Suites, suite: Suite, binaries: &Path) -> Result<Vec<Test>> {
        let scratch = Scratch::new()?;
        let mut command = self.prepare(suites, suite, binaries, &scratch.0)?;
        let output = command.arg(suites.binary(suite)).arg("-test.list=.").output().doing("unshare")?;
        if !output.status.success() {
            let error = String::from_utf8_lossy(&output.stderr);
            return Err(Failure::new(format!(
                "cannot list the suite {}: {}",
                suite.name(),
                error.trim_end()
            )));
        }
        suite.tests(&String::from_utf8_lossy(&output.stdout))
    }

    /// Leaves the log, and the reports of a robustness test, in `evidence`.
    pub(super) fn run(
        &self,
        suites: &Suites,
        test: &Test,
        binaries: &Path,
        evidence: &Path,
    ) -> Result<Vec<Case>> {
        let scratch = Scratch::new()?;
        let mut command = self.prepare(suites, test.suite, binaries, &scratch.0)?;
        if test.name.starts_with(EXPLORATORY) {
            command.arg(&self.xtask).arg(WITHOUT_FAILPOINTS);
        }
        command.arg(suites.binary(test.suite));
        if test.suite.project() == Project::Etcd {
            command.arg("-bin-dir").arg(binaries).env("RESULTS_DIR", evidence);
        }
        command.arg(format!("-test.run=^{}$", test.name.replace('/', "$/^")));
        command.args(["-test.v=test2json", &format!("-test.timeout={LIMIT_MINUTES}m")]);

        let path = evidence.join("log");
        let log = File::create(&path).doing(path.display())?;
        command.stdout(log.try_clone().doing(path.display())?).stderr(log);
        let status = command.status().doing("unshare")?;
        let log = std::fs::read(&path).doing(path.display())?;
        Ok(outcome::parse(&test.name, &String::from_utf8_lossy(&log), status.success()))
    }
}

/// A temporary directory. Its name is short, because the path of a Unix socket has at most 107 bytes.
struct Scratch(PathBuf);

impl Scratch {
    fn new() -> Result<Scratch> {
        static NEXT: AtomicUsize = AtomicUsize::new(0);
        let name = format!("xc{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        let dir = std::env::temp_dir().join(name);
        std::fs::create_dir(&dir).doing(dir.display())?;
        Ok(Scratch(dir))
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        if let Err(error) = std::fs::remove_dir_all(&self.0) {
            eprintln!("cannot remove {}: {error}", self.0.display());
        }
    }
}

/// Runs a command while the members' failpoint ports return an empty list.
///
/// An exploratory scenario is skipped if it cannot get that list, and neither server's binaries have failpoints.
/// With an empty list, it chooses among the faults that need none.
pub(crate) fn without_failpoints(program: &str, arguments: &[String]) -> Result<()> {
    for port in FAILPOINT_PORTS {
        let listener = TcpListener::bind(("127.0.0.1", port)).doing(format!("port {port}"))?;
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                if let Err(error) = stream.and_then(|stream| list_no_failpoints(&stream)) {
                    eprintln!("failpoint port {port}: {error}");
                }
            }
        });
    }
    Cmd::new(program).args(arguments).dir(Path::new(".")).run()
}

/// A request that sets a failpoint fails, so that no test believes that it has injected a fault.
fn list_no_failpoints(mut stream: &TcpStream) -> std::io::Result<()> {
    let lines = BufReader::new(stream).lines();
    let head = lines.take_while(|line| !line.as_ref().is_ok_and(String::is_empty));
    let head = head.collect::<std::io::Result<Vec<_>>>()?;
    let is_list = head.first().is_some_and(|line| line.starts_with("GET / "));
    let status = if is_list { "200 OK" } else { "404 Not Found" };
    write!(stream, "HTTP/1.1 {status}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")
}
