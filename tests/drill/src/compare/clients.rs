//! Builds and controls the Go program in `tests/clients/go/drill`, which runs all clients of one side.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;

use harness::{Killed, Room};

use super::generate::has_proxy;
use super::proxy;
use crate::plan::Setting;
use crate::tools::ROOT_PASSWORD;
use crate::verdict::{Check, Checked};
use crate::volume::run;
use crate::world::{SCRATCH, World};

pub(super) fn build() -> Checked<PathBuf> {
    let program = std::env::current_exe()?.with_file_name("drill-clients");
    let mut go = Command::new("go");
    go.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../clients/go/drill")).env("CGO_ENABLED", "0");
    // The flags with which upstream etcd is built, so that its compiled packages are reused.
    match run(go.args(["build", "-trimpath", "-buildvcs=false", "-o"]).arg(&program)) {
        Ok(()) => Ok(program),
        Err(error) => Check::Setup.fail(format!("cannot build the clients, which need Go: {error}")),
    }
}

/// Starts the clients, at the bridge unless they have a room.
pub(super) fn start(program: &Path, world: &World<'_>, room: Option<&Room>) -> io::Result<Program> {
    let (mut command, plan) = (Command::new(program), world.plan);
    command.arg("-etcdctl").arg(world.job.releases.binaries(world.newest_release()).etcdctl);
    command.args(["-scratch", SCRATCH]);
    if let Some(pki) = &world.pki {
        command.arg("-pki").arg(&pki.dir);
    }
    command.args(plan.has(Setting::Auth).then(|| format!("-password={ROOT_PASSWORD}")));
    command.args(plan.has(Setting::Gzip).then_some("-gzip"));
    command.args(has_proxy(plan).then(|| format!("-proxy={}", proxy::ADDRESS)));
    command.args(world.members().into_iter().map(|i| world.machines[i].process.endpoint()));
    room.inspect(|room| room.run_in(&mut command));
    Program::start(command, "clients.log")
}

/// A process of the Go program. It prints a line when it has started, and one for each line of its input.
pub(super) struct Program {
    process: Killed,
    lines: Receiver<io::Result<String>>,
    log: &'static str,
}

impl Program {
    pub(super) fn start(mut command: Command, log: &'static str) -> io::Result<Program> {
        // Both variables save CPU time.
        command.envs([("GOMAXPROCS", "1"), ("GOGC", "400")]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(File::create(log)?);
        let mut process = Killed(command.spawn()?);
        let output = BufReader::new(process.0.stdout.take().expect("the output is a pipe"));
        let (sender, lines) = mpsc::sync_channel(1);
        std::thread::spawn(move || output.lines().try_for_each(|line| sender.send(line)));
        Ok(Program { process, lines, log })
    }

    pub(super) fn send(&mut self, line: &str) -> io::Result<()> {
        writeln!(self.process.0.stdin.as_mut().expect("no step follows the report"), "{line}")
    }

    pub(super) fn request_report(&mut self) {
        self.process.0.stdin = None;
    }

    pub(super) fn response(&self, limit: Duration) -> Checked<Option<String>> {
        match self.lines.recv_timeout(limit) {
            Ok(line) => Ok(Some(line?)),
            Err(RecvTimeoutError::Timeout) => Ok(None),
            Err(RecvTimeoutError::Disconnected) => {
                Check::Setup.fail(format!("the clients have exited; see {}", self.log))
            }
        }
    }
}
