//! A cluster, and consoles that are connected to it.

use std::path::Path;

use api::etcdserverpb::PutRequest;
use client::{Client, Config, Context, Credentials};
use harness::{Binaries, Cluster, PATIENCE, Process, free_port, ours};
use tempfile::TempDir;
use tokio::runtime::Runtime;

pub(super) const ROOT: &str = "--user=root:pw";

pub(super) struct Fixture {
    pub(super) cluster: Cluster,
    runtime: Runtime,
    /// Also those of members that have been killed.
    endpoints: String,
    dir: TempDir,
}

pub(super) struct Console {
    pub(super) url: String,
    pub(super) process: Process,
}

impl Console {
    /// Its log goes into `dir`.
    pub(super) fn start(dir: &Path, flags: &[&str]) -> Console {
        let arguments: Vec<String> = ["console"].iter().chain(flags).map(|word| (*word).to_owned()).collect();
        let log = dir.join(format!("console-{}.log", free_port()));
        let mut process = Process::start(&ours().etcdctl, &arguments, &log);
        process.wait_for("?token=", PATIENCE);
        let url = process.log().lines().find(|line| line.contains("?token=")).unwrap().to_owned();
        Console { url, process }
    }
}

impl Fixture {
    pub(super) fn start(releases: &[&Binaries]) -> Fixture {
        Fixture::with_flags(releases, &["--bcrypt-cost=4"])
    }

    pub(super) fn with_flags(releases: &[&Binaries], flags: &[&str]) -> Fixture {
        let dir = tempfile::tempdir().unwrap();
        let cluster = Cluster::start(releases, dir.path(), flags);
        Fixture { endpoints: cluster.endpoints(), cluster, runtime: Fixture::runtime(), dir }
    }

    pub(super) fn runtime() -> Runtime {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap()
    }

    pub(super) fn console(&self, flags: &[&str]) -> Console {
        let endpoints = format!("--endpoints={}", self.endpoints);
        Console::start(self.dir.path(), &[&[endpoints.as_str()], flags].concat())
    }

    /// Runs etcdctl with arguments that contain no spaces.
    pub(super) fn ctl(&self, line: &str) -> String {
        self.cluster.ctl(&line.split(' ').collect::<Vec<_>>()).ok()
    }

    /// Creates root, and users who may read and write one prefix each.
    pub(super) fn enable_authentication(&self, users: &[(&str, &str)]) {
        for (name, prefix) in users {
            self.ctl(&format!("user add {name}:pw"));
            self.ctl(&format!("role add {name}"));
            self.ctl(&format!("role grant-permission --prefix {name} readwrite {prefix}"));
            self.ctl(&format!("user grant-role {name} {name}"));
        }
        self.ctl("user add root:pw");
        self.ctl("auth enable");
    }

    /// The user is ignored while authentication is disabled.
    pub(super) fn config(&self, user: &str) -> Config {
        Config {
            endpoints: self.endpoints.split(',').map(str::to_owned).collect(),
            credentials: Some(Credentials::Password { name: user.to_owned(), password: "pw".to_owned() }),
            dial_timeout: PATIENCE,
            ..Config::default()
        }
    }

    pub(super) fn client(&self, user: &str) -> Client {
        self.runtime.block_on(Client::connect(self.config(user))).unwrap()
    }

    pub(super) fn call(&self, request: impl client::Rpc) {
        let client = self.client("root");
        self.runtime.block_on(async { client.call(request, Context::timeout(PATIENCE)).await }).unwrap();
    }

    pub(super) fn put(&self, client: &Client, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
        let (key, value) = (key.as_ref().to_vec().into(), value.as_ref().to_vec().into());
        let request = PutRequest { key, value, ..PutRequest::default() };
        self.runtime.block_on(async { client.call(request, Context::timeout(PATIENCE)).await }).unwrap();
    }
}

/// An object as the Kubernetes API server stores it, such as `apps.v1.Deployment`.
pub(super) fn kubernetes_object(name: &str) -> Vec<u8> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../crates/tools/kubernetes/testdata");
    std::fs::read(directory.join(format!("{name}.pb"))).unwrap()
}
