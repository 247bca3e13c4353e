//! Runs `etcdctl` and `etcdutl` from a shell, as an operator does, and issues certificates.

use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use client::TlsSettings;
use harness::{Authority, CLIENT, Killed, LOOPBACK, Output, Owner, PATIENCE};
use tonic::transport::{Certificate, ClientTlsConfig, Identity};

use crate::machine::{Machine, Release, host_name};
use crate::plan::Setting;
use crate::verdict::{Check, Checked};
use crate::world::World;

pub(crate) const ROOT_PASSWORD: &str = "drill";

/// Two CAs that everybody trusts, as in the middle of a CA rotation, and the clients' certificates.
pub(crate) struct Pki {
    pub(crate) dir: PathBuf,
    authorities: [Authority; 2],
    issued: usize,
}

impl Pki {
    pub(crate) fn new(dir: &Path) -> io::Result<Pki> {
        let authorities = ["old-ca", "new-ca"].map(|name| Authority::new(dir, name));
        let trusted = [std::fs::read(authorities[0].cert())?, std::fs::read(authorities[1].cert())?];
        std::fs::write(dir.join("trusted.pem"), trusted.concat())?;
        authorities[0].sign("root", CLIENT);
        // Without a common name, only a password identifies the user. `grpc-proxy` and the JSON gateway require that.
        authorities[0].sign("app", Owner { name: "", ..CLIENT });
        Ok(Pki { dir: dir.to_owned(), authorities, issued: 0 })
    }

    /// Replaces a member's certificate and key.
    pub(crate) fn issue(&mut self, name: &str, address: &str) {
        self.issued += 1;
        let hosts = &[address, "127.0.0.1", &host_name(name)];
        let owner = Owner { name, hosts, serial: self.issued as u64, ..LOOPBACK };
        self.authorities[self.issued % 2].sign(name, owner);
    }

    fn client_files(&self) -> [PathBuf; 3] {
        ["trusted.pem", "root.pem", "root.key"].map(|name| self.dir.join(name))
    }

    pub(crate) fn for_http(&self) -> TlsSettings {
        let [ca, cert, key] = self.client_files().map(Some);
        TlsSettings { ca, cert, key, ..TlsSettings::default() }
    }

    pub(crate) fn for_grpc(&self) -> io::Result<ClientTlsConfig> {
        let [ca, cert, key] = self.client_files().map(std::fs::read);
        Ok(ClientTlsConfig::new()
            .ca_certificate(Certificate::from_pem(ca?))
            .identity(Identity::from_pem(cert?, key?)))
    }
}

pub(crate) fn decode(output: &std::process::Output) -> Output {
    let [stdout, stderr] =
        [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text).into_owned());
    Output { code: output.status.code().unwrap_or(-1), stdout, stderr }
}

pub(crate) fn unless_crashed(line: &str, output: Output) -> Checked<Output> {
    // The shell reports a signal as a code above 128.
    if !(0..=128).contains(&output.code) || output.stderr.contains("panicked at") {
        return Check::Crash.fail(format!(
            "`{line}` crashed with code {}: {}",
            output.code,
            output.stderr.trim()
        ));
    }
    Ok(output)
}

impl World<'_> {
    fn command(&self, release: Release, line: &str) -> Command {
        self.machines.iter().for_each(Machine::refresh_files);
        let mut command = Command::new("sh");
        let path = format!("{}:/usr/bin:/bin", self.job.releases.dir(release).display());
        command.args(["-c", line]).env("PATH", path);
        if let Some(pki) = &self.pki {
            command
                .envs(["ETCDCTL_CACERT", "ETCDCTL_CERT", "ETCDCTL_KEY"].into_iter().zip(pki.client_files()));
        }
        if self.plan.has(Setting::Auth) {
            command.env("ETCDCTL_USER", format!("root:{ROOT_PASSWORD}"));
        }
        command
    }

    /// Runs a command line with the tools of a release, and confirms its prompt. It may fail, but not crash.
    pub(crate) fn shell(&self, release: Release, line: &str) -> Checked<Output> {
        let output = decode(&harness::output_with_input(&mut self.command(release, line), "yes\n", PATIENCE));
        let error = output.stderr.lines().last().filter(|_| output.code != 0).unwrap_or_default();
        self.trace(&format!("$ {line} -> {} {error}", output.code));
        if release == Release::Current { unless_crashed(line, output) } else { Ok(output) }
    }

    /// Kills a tool after a number of milliseconds.
    pub(crate) fn interrupt(&self, release: Release, line: &str, millis: u64) -> Checked {
        self.trace(&format!("$ {line} -> killed after {millis} ms"));
        let mut command = self.command(release, &format!("exec {line}"));
        let _tool = Killed(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?);
        std::thread::sleep(Duration::from_millis(millis));
        Ok(())
    }
}
