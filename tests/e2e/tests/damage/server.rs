//! Starts a real server on a directory and reads everything that a client can see.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::{Duration, Instant};

use api::etcdserverpb as pb;
use client::Rpc;
use e2e::rpc::{Link, runtime};
use harness::{Binaries, Member, Options, PATIENCE};
use tonic::Status;

pub(crate) const PASSWORD: &str = "secret";

/// The current version of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Version {
    pub(crate) value: String,
    pub(crate) lease: i64,
    pub(crate) mod_revision: i64,
}

pub(crate) type Keys = BTreeMap<String, Version>;

/// A blocking client.
pub(crate) struct Session {
    runtime: tokio::runtime::Runtime,
    link: Link,
}

impl Session {
    pub(crate) fn new(member: &Member) -> Session {
        let runtime = runtime();
        let link = runtime.block_on(async { Link::new(&member.client_url()) });
        Session { runtime, link }
    }

    pub(crate) fn login(&mut self, user: &str) {
        self.link = self.runtime.block_on(self.link.as_user(user, PASSWORD));
    }

    pub(crate) fn call<R: Rpc>(&self, request: R) -> Result<R::Response, Status> {
        self.runtime.block_on(self.link.call(request))
    }

    /// All keys at a revision, or at the current one for 0.
    pub(crate) fn keys(&self, revision: i64) -> Result<Keys, Status> {
        let all = pb::RangeRequest { key: "\0".into(), range_end: "\0".into(), revision, ..<_>::default() };
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let pairs = self.call(all)?.kvs.into_iter().map(|kv| {
            (
                text(&kv.key),
                Version { value: text(&kv.value), lease: kv.lease, mod_revision: kv.mod_revision },
            )
        });
        Ok(pairs.collect())
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Identity {
    pub(crate) cluster_id: u64,
    pub(crate) member_id: u64,
}

/// What a member serves.
pub(crate) struct Served {
    pub(crate) identity: Identity,
    pub(crate) revision: i64,
    pub(crate) keys: Keys,
    pub(crate) leases: BTreeSet<i64>,
    pub(crate) requires_login: bool,
    /// Whether the revision before the current one has been compacted.
    pub(crate) is_compacted: bool,
    pub(crate) peer_urls: Vec<String>,
}

impl Served {
    pub(crate) fn read(member: &Member) -> Result<Served, Status> {
        let mut session = Session::new(member);
        let requires_login = session.keys(0).is_err();
        if requires_login {
            session.login("root");
        }
        let header = session.call(pb::StatusRequest {})?.header.unwrap();
        let members = session.call(pb::MemberListRequest::default())?.members;
        let served = Served {
            identity: Identity { cluster_id: header.cluster_id, member_id: header.member_id },
            revision: header.revision,
            keys: session.keys(0)?,
            leases: session.call(pb::LeaseLeasesRequest {})?.leases.iter().map(|lease| lease.id).collect(),
            requires_login,
            is_compacted: session
                .keys(header.revision - 1)
                .is_err_and(|why| why.message().contains("compacted")),
            peer_urls: members.into_iter().flat_map(|member| member.peer_ur_ls).collect(),
        };
        session.call(pb::PutRequest { key: "writable".into(), ..<_>::default() })?;
        Ok(served)
    }
}

/// The result of starting a server.
pub(crate) enum Start {
    Serves(Box<Served>),
    Exits { code: Option<i32>, last_line: String },
}

/// Options that keep a short-lived server cheap. `check` describes the files as they are, so automatic repair is off, by a
/// variable because upstream etcd would reject the flag.
pub(crate) fn options(more: &[&str]) -> Options {
    let flags = ["--unsafe-no-fsync", "--bcrypt-cost=4"].iter().chain(more);
    let environment = vec![("ETCD_AUTO_REPAIR".to_owned(), "false".to_owned())];
    Options { flags: flags.map(ToString::to_string).collect(), environment }
}

/// Starts a server, reads what it serves, and kills it.
pub(crate) fn start(binaries: &Binaries, data_dir: &Path) -> Start {
    observe(Member::place(binaries, data_dir, options(&[])))
}

/// The same with automatic repair, which is the default.
pub(crate) fn start_with_repair(data_dir: &Path) -> Start {
    observe(Member::place(&harness::ours(), data_dir, Options { environment: Vec::new(), ..options(&[]) }))
}

fn observe(mut member: Member) -> Start {
    // Earlier starts on this directory wrote to the same log.
    let earlier = if member.has_log() { member.log().len() } else { 0 };
    member.launch();
    let deadline = Instant::now() + PATIENCE;
    while !member.has_exited() {
        if member.log()[earlier..].contains("ready to serve client requests") {
            let served = Served::read(&member);
            return Start::Serves(Box::new(served.unwrap_or_else(|why| panic!("{why}\n{}", member.log()))));
        }
        assert!(Instant::now() < deadline, "the member neither serves nor exits:\n{}", member.log());
        std::thread::sleep(Duration::from_millis(5));
    }
    let last_line = member.log().lines().last().unwrap_or_default().to_owned();
    Start::Exits { code: member.wait(PATIENCE), last_line }
}
