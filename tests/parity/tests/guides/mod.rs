//! etcd's guides, word for word, on Go's server and on ours, in the clear and through TLS: what is printed is the same.
//!
//! Reading order: this file (the servers), `users.rs` (the guide to users and roles, with either `etcdctl`), `curl.rs` (the
//! guide to the JSON gateway).

mod curl;
mod users;

use std::path::Path;
use std::time::Duration;

use harness::{Authority, Binaries, CLIENT, Files, LOOPBACK, Owner, Process, free_port, lone_member};

const START_LIMIT: Duration = Duration::from_secs(60);

/// A lone member of either release.
struct Server {
    _process: Process,
    url: String,
}

/// What a client needs for a server that asks for certificates.
struct Trust {
    ca: Authority,
    /// A certificate without a common name, which belongs to no user.
    nameless: Files,
}

impl Trust {
    fn new(dir: &Path) -> Trust {
        let ca = Authority::new(dir, "ca");
        let nameless = ca.sign("nameless", Owner { name: "", ..CLIENT });
        Trust { ca, nameless }
    }
}

impl Server {
    /// Starts a member in `dir`, whose ids are the same wherever it listens. With `trust` it serves through TLS, and only
    /// those who show a certificate.
    fn start(binaries: &Binaries, dir: &Path, trust: Option<&Trust>) -> Server {
        let scheme = if trust.is_some() { "https" } else { "http" };
        let url = format!("{scheme}://127.0.0.1:{}", free_port());
        let mut arguments =
            lone_member(&dir.join("data"), &url, &format!("http://127.0.0.1:{}", free_port()));
        arguments.extend(
            [
                "--initial-advertise-peer-urls=http://127.0.0.1:9",
                "--initial-cluster=m0=http://127.0.0.1:9",
                "--bcrypt-cost=4",
            ]
            .map(ToString::to_string),
        );
        if let Some(trust) = trust {
            let own = trust.ca.sign("server", LOOPBACK);
            arguments.extend([
                "--client-cert-auth".into(),
                format!("--trusted-ca-file={}", trust.ca.cert()),
                format!("--cert-file={}", own.cert),
                format!("--key-file={}", own.key),
            ]);
        }
        let mut process = Process::start(&binaries.etcd, &arguments, &dir.join("log"));
        process.wait_for("ready to serve client requests", START_LIMIT);
        Server { _process: process, url }
    }
}
