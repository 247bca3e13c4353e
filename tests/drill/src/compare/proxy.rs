//! The `grpc-proxy` of one side. It runs beside the clients, so their link lies between it and the members.

use std::fs::File;
use std::process::Command;

use harness::{Killed, Room};

use crate::runner::Subject;
use crate::verdict::{Check, Checked};
use crate::world::World;

pub(super) const ADDRESS: &str = "127.0.0.1:23790";

pub(super) struct Proxy {
    process: Killed,
    subject: Subject,
}

impl Proxy {
    pub(super) fn start(world: &World<'_>, room: Option<&Room>) -> Checked<Proxy> {
        let urls: Vec<String> = world.members().into_iter().map(|i| world.machines[i].client_url()).collect();
        let mut command = Command::new(world.job.releases.binaries(world.newest_release()).etcd);
        command.args(["grpc-proxy", "start", "--listen-addr", ADDRESS, "--endpoints", &urls.join(",")]);
        if let Some(pki) = &world.pki {
            for (flag, file) in [("--cacert", "trusted.pem"), ("--cert", "app.pem"), ("--key", "app.key")] {
                command.arg(flag).arg(pki.dir.join(file));
            }
        }
        room.inspect(|room| room.run_in(&mut command));
        let log = File::create("proxy.log")?;
        let process = Killed(command.stdout(log.try_clone()?).stderr(log).spawn()?);
        Ok(Proxy { process, subject: world.job.subject })
    }

    /// No step stops the proxy. Without upstream's, there would be nothing to compare with.
    pub(super) fn check_running(&mut self) -> Checked {
        let Some(status) = self.process.0.try_wait()? else { return Ok(()) };
        let check = if self.subject == Subject::Mainstay { Check::Crash } else { Check::Setup };
        check.fail(format!("grpc-proxy has ended with {status}; see proxy.log"))
    }
}
