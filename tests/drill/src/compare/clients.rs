//! Builds and controls the Go program in `tests/clients/go/drill`, which runs all clients of one side.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;

use harness::Killed;

use crate::plan::{Step, name};
use crate::verdict::{Check, Checked};
use crate::volume::run;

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

pub(super) struct Clients {
    process: Killed,
    lines: Receiver<io::Result<String>>,
}

impl Clients {
    pub(super) fn start(program: &Path, endpoints: impl Iterator<Item = String>) -> io::Result<Clients> {
        let mut command = Command::new(program);
        // Both variables save CPU time.
        command.args(endpoints).envs([("GOMAXPROCS", "1"), ("GOGC", "400")]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(File::create("clients.log")?);
        let mut process = Killed(command.spawn()?);
        let output = BufReader::new(process.0.stdout.take().expect("the output is a pipe"));
        let (sender, lines) = mpsc::sync_channel(1);
        std::thread::spawn(move || output.lines().try_for_each(|line| sender.send(line)));
        Ok(Clients { process, lines })
    }

    pub(super) fn start_workload(&mut self, step: &Step) -> io::Result<()> {
        let input = self.process.0.stdin.as_mut().expect("no step follows the report");
        writeln!(input, "{} {}", name(&step.action), step.seed)
    }

    pub(super) fn request_report(&mut self) {
        self.process.0.stdin = None;
    }

    pub(super) fn response(&self, limit: Duration) -> Checked<Option<String>> {
        match self.lines.recv_timeout(limit) {
            Ok(line) => Ok(Some(line?)),
            Err(RecvTimeoutError::Timeout) => Ok(None),
            Err(RecvTimeoutError::Disconnected) => {
                Check::Setup.fail("the clients have exited; see clients.log")
            }
        }
    }
}
