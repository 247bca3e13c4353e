//! A cluster that is set up as in production: with TLS and authentication.

use std::time::{Duration, Instant};

use api::etcdserverpb as pb;
use client::{Client, Config, Context, Credentials, Error, Rpc, TlsSettings};
use harness::{Authority, Binaries, Cluster, LOOPBACK, Options, PATIENCE, ours};

/// A cluster with TLS on all ports and authentication enabled, and the root user's connection to each member.
pub struct SecuredCluster {
    clients: Vec<Client>,
    runtime: tokio::runtime::Runtime,
    /// The processes. Its methods that send requests use neither TLS nor a user, so they do not work.
    pub cluster: Cluster,
    flags: Vec<Vec<String>>,
    config: Config,
    _scratch: tempfile::TempDir,
}

fn https(text: &str) -> String {
    text.replace("http://", "https://")
}

fn tls_flags(cluster: &Cluster, i: usize, authority: &Authority) -> Vec<String> {
    let (member, files) = (cluster.member(i), authority.sign(&format!("m{i}"), LOOPBACK));
    let mut flags = cluster.flags(i);
    for flag in ["listen-client-urls", "advertise-client-urls"] {
        flags.push(format!("--{flag}={}", member.client_url()));
    }
    for flag in ["listen-peer-urls", "initial-advertise-peer-urls"] {
        flags.push(format!("--{flag}={}", member.peer_url()));
    }
    for side in ["", "peer-"] {
        flags
            .extend([format!("--{side}cert-file={}", files.cert), format!("--{side}key-file={}", files.key)]);
    }
    flags.extend([format!("--peer-trusted-ca-file={}", authority.cert()), "--peer-client-cert-auth".into()]);
    flags.iter().map(|flag| https(flag)).collect()
}

/// Waits until a condition holds.
///
/// Panics after [`PATIENCE`], with `what` in the message.
pub fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !holds() {
        assert!(Instant::now() < deadline, "not within {PATIENCE:?}: {what}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

impl SecuredCluster {
    /// Starts a new cluster of these releases, and enables authentication.
    pub fn start(releases: &[&Binaries], flags: &[&str]) -> SecuredCluster {
        let scratch = tempfile::tempdir().expect("scratch is writable");
        let authority = Authority::new(scratch.path(), "ca");
        let cluster = Cluster::place(releases, scratch.path(), &[&["--bcrypt-cost=4"], flags].concat());
        let flags = (0..cluster.len()).map(|i| tls_flags(&cluster, i, &authority)).collect();
        let tls = Some(TlsSettings { ca: Some(authority.cert().into()), ..TlsSettings::default() });
        let config = Config { tls, ..Config::default() };
        let mut this = SecuredCluster {
            clients: Vec::new(),
            runtime: crate::rpc::runtime(),
            cluster,
            flags,
            config,
            _scratch: scratch,
        };
        this.restart(releases, &[]);
        let (name, password) = ("root".to_owned(), "secret".to_owned());
        this.ok(
            0,
            pb::AuthUserAddRequest { name: name.clone(), password: password.clone(), ..Default::default() },
        );
        this.ok(0, pb::AuthUserGrantRoleRequest { user: name.clone(), role: name.clone() });
        this.ok(0, pb::AuthEnableRequest {});
        this.config.credentials = Some(Credentials::Password { name, password });
        this.connect();
        this
    }

    /// Stops all members and starts these releases in their place. Only Mainstay's get the additional flags.
    pub fn restart(&mut self, releases: &[&Binaries], additional: &[&str]) {
        for i in 0..releases.len() {
            if self.cluster.member(i).is_running() {
                self.cluster.member_mut(i).kill();
            }
        }
        for (i, binaries) in releases.iter().enumerate() {
            let mut flags = self.flags[i].clone();
            if binaries.etcd == ours().etcd {
                flags.extend(additional.iter().map(ToString::to_string));
            }
            self.cluster.member_mut(i).swap(binaries, Options { flags, ..Options::default() });
            self.cluster.member_mut(i).launch();
        }
        self.connect();
    }

    /// Waits until every member serves requests through the raft log.
    fn connect(&mut self) {
        self.clients.clear();
        for i in 0..self.cluster.len() {
            until("the member serves", || {
                let Ok(client) = self.runtime.block_on(Client::connect(self.config_for(&[i]))) else {
                    return false;
                };
                let listed =
                    client.call(pb::AlarmRequest::default(), Context::timeout(Duration::from_secs(2)));
                let serves = self.runtime.block_on(listed).is_ok();
                self.clients.extend(serves.then_some(client));
                serves
            });
        }
    }

    /// Sends a request to one member as the root user.
    ///
    /// # Errors
    /// The error of the request.
    pub fn call<R: Rpc>(&self, i: usize, request: R) -> Result<R::Response, Error> {
        self.runtime.block_on(self.clients[i].call(request, Context::timeout(PATIENCE)))
    }

    /// Like [`SecuredCluster::call`], but panics if the request fails.
    pub fn ok<R: Rpc>(&self, i: usize, request: R) -> R::Response {
        self.call(i, request).expect("the request succeeds")
    }

    /// The settings with which the root user connects to these members.
    pub fn config_for(&self, members: &[usize]) -> Config {
        let endpoints = members.iter().map(|i| https(&self.cluster.member(*i).client_url())).collect();
        Config { endpoints, ..self.config.clone() }
    }
}
