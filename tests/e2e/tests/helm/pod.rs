//! Runs a pod template as the kubelet would: its command, environment, user, mounts and probes.

use std::fs::{File, Permissions};
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use harness::{Killed, Output, PATIENCE, Room, ours};
use serde_json::Value;

use super::{items, text};

const CONTAINER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/helm/container.sh");
/// The image's `PATH`.
const PATH: &str = "/usr/local/bin:/usr/bin:/bin";

/// Replaces `$(NAME)` with a variable, and `$$` with `$`.
pub(super) fn expand(argument: &str, variables: &[(String, String)]) -> String {
    let substitute = |part: &str| {
        let mut part = part.to_owned();
        for (name, value) in variables {
            part = part.replace(&format!("$({name})"), value);
        }
        part
    };
    argument.split("$$").map(substitute).collect::<Vec<String>>().join("$")
}

fn number(value: &Value) -> u32 {
    value.as_u64().and_then(|number| u32::try_from(number).ok()).expect("it is a number")
}

pub(super) struct Pod {
    pub(super) name: String,
    pub(super) template: Value,
    pub(super) room: Room,
    /// Has the directories `claims`, `secrets`, `dns`, `logs` and `rootfs`.
    pub(super) storage: PathBuf,
}

impl Pod {
    fn container(&self) -> &Value {
        &self.template["spec"]["containers"][0]
    }

    pub(super) fn start(&self) -> Killed {
        let container = self.container();
        let variables = self.environment();
        let words = items(&container["command"]).iter().chain(items(&container["args"]));
        let words: Vec<String> = words.map(|word| expand(text(word), &variables)).collect();
        let log = File::options().create(true).append(true).open(self.log_file());
        let log = log.expect("scratch is writable");
        let mut command = self.command();
        command.args(words).stdin(Stdio::null());
        command.stdout(log.try_clone().expect("a file handle can be shared")).stderr(log);
        Killed(command.spawn().expect("the container starts"))
    }

    /// As `kubectl exec`.
    pub(super) fn exec(&self, words: &[&str]) -> Output {
        let output = harness::output(self.command().args(words), PATIENCE);
        Output {
            code: output.status.code().unwrap_or(-1),
            stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }

    fn log_file(&self) -> PathBuf {
        self.storage.join("logs").join(&self.name)
    }

    /// The end of the log, for the message of a failed test.
    pub(super) fn log(&self) -> String {
        let log = std::fs::read_to_string(self.log_file()).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        format!("--- {}\n{}\n", self.name, lines[lines.len().saturating_sub(25)..].join("\n"))
    }

    /// The HTTP status of a probe such as `readinessProbe`, or `None` without a response.
    pub(super) fn probe(&self, kind: &str) -> Option<u16> {
        let probe = &self.container()[kind];
        let timeout = Duration::from_secs(u64::from(number(&probe["timeoutSeconds"])));
        self.get(text(&probe["httpGet"]["port"]), text(&probe["httpGet"]["path"]), timeout)
    }

    /// The HTTP status of a path on a named port, or `None` without a response.
    pub(super) fn get(&self, port: &str, path: &str, timeout: Duration) -> Option<u16> {
        let declared = items(&self.container()["ports"]).iter().find(|declared| declared["name"] == port);
        let port = number(&declared.expect("the port is declared")["containerPort"]);
        let address = format!("{}:{port}", self.room.address());
        let mut stream = TcpStream::connect(address.as_str()).ok()?;
        stream.set_read_timeout(Some(timeout)).expect("a timeout can be set");
        let request = format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).ok()?;
        let mut status = String::new();
        BufReader::new(stream).read_line(&mut status).ok()?;
        status.split(' ').nth(1)?.parse().ok()
    }

    fn environment(&self) -> Vec<(String, String)> {
        let mut variables: Vec<(String, String)> = Vec::new();
        for variable in items(&self.container()["env"]) {
            let value = if variable["valueFrom"]["fieldRef"]["fieldPath"] == "metadata.name" {
                self.name.clone()
            } else {
                expand(text(&variable["value"]), &variables)
            };
            variables.push((text(&variable["name"]).to_owned(), value));
        }
        variables
    }

    /// Enters the container. The caller adds the command line.
    fn command(&self) -> Command {
        let security = &self.template["spec"]["securityContext"];
        let group = number(&security["fsGroup"]);
        let mode = |read_only: &Value| if read_only.as_bool() == Some(true) { "ro" } else { "rw" };
        let etcd = ours().etcd;
        let mut command = Command::new("unshare");
        command.env_clear().env("PATH", PATH).envs(self.environment());
        command.args(["--mount", "sh", CONTAINER]).arg(self.storage.join("rootfs"));
        command.arg(etcd.parent().expect("a binary has a directory")).arg(self.storage.join("dns"));
        command.arg(format!("{}:{}", number(&security["runAsUser"]), number(&security["runAsGroup"])));
        command.arg(group.to_string());
        command.arg(mode(&self.container()["securityContext"]["readOnlyRootFilesystem"]));
        for mount in items(&self.container()["volumeMounts"]) {
            command.arg(self.volume(text(&mount["name"]), group));
            command.args([text(&mount["mountPath"]), mode(&mount["readOnly"])]);
        }
        command.arg("--");
        self.room.run_in(&mut command);
        command
    }

    /// The directory of a volume. It belongs to root and to the pod's `fsGroup`.
    fn volume(&self, name: &str, group: u32) -> PathBuf {
        let share = |path: &Path, mode: u32| {
            chown(path, None, Some(group)).expect("root can change the group");
            std::fs::set_permissions(path, Permissions::from_mode(mode)).expect("scratch is writable");
        };
        let volumes = items(&self.template["spec"]["volumes"]);
        let volume = volumes.iter().find(|volume| volume["name"] == name).cloned().unwrap_or_default();
        if let Some(secret) = volume["secret"]["secretName"].as_str() {
            let directory = self.storage.join("secrets").join(secret);
            share(&directory, 0o755);
            for file in std::fs::read_dir(&directory).expect("the Secret exists") {
                share(&file.expect("it is readable").path(), number(&volume["secret"]["defaultMode"]));
            }
            return directory;
        }
        // A claim of a StatefulSet is named after the volume and the pod.
        let own = format!("{name}-{}", self.name);
        let claim = volume["persistentVolumeClaim"]["claimName"].as_str().unwrap_or(own.as_str());
        let directory = self.storage.join("claims").join(claim);
        // As on a new ext4 volume.
        std::fs::create_dir_all(directory.join("lost+found")).expect("scratch is writable");
        share(&directory, 0o2775);
        directory
    }
}
