//! A cluster as companies run it: configuration files with capitalized keys, certificates with an
//! intermediate authority, host names that have a dead IPv6 address beside the live one. Its members change
//! from Go's to ours and back on these files, under load.

use std::net::{Ipv6Addr, SocketAddr};
use std::path::Path;
use std::time::{Duration, Instant};

use api::etcdserverpb as pb;
use client::{Client, Config, Context, TlsSettings};
use e2e::steady::{Writers, missing};
use harness::{
    Authority, Binaries, CLIENT, Deaf, Files, Output, Owner, Process, free_port, go_release, ours, run,
    with_names,
};

const READY: &str = "ready to serve client requests";
const LIMIT: Duration = Duration::from_secs(60);
const MEMBERS: usize = 3;

/// A member's place: what stays when its program changes.
struct Place {
    host: String,
    client: u16,
    config: String,
    /// Nobody answers on the other address of the host.
    _deaf: [Deaf; 2],
}

struct Company<'a> {
    dir: &'a Path,
    places: Vec<Place>,
    root: String,
    /// A certificate for clients.
    own: Files,
    members: Vec<Option<Process>>,
    starts: usize,
}

impl<'a> Company<'a> {
    fn found(dir: &'a Path) -> Company<'a> {
        let root = Authority::new(dir, "corp-root");
        let issuing = root.intermediate("corp-policy").intermediate("corp-issuing");
        let hosts: Vec<String> = (0..MEMBERS).map(|i| format!("etcd{i}.corp.test")).collect();
        let ports: Vec<(u16, u16)> = (0..MEMBERS).map(|_| (free_port(), free_port())).collect();
        let founders: Vec<String> = hosts
            .iter()
            .zip(&ports)
            .enumerate()
            .map(|(i, (host, (_, peer)))| format!("Node{i}=https://{host}:{peer}"))
            .collect();
        let place = |(i, (host, (client, peer))): (usize, (&String, &(u16, u16)))| {
            let owner = Owner {
                name: host,
                hosts: &[host],
                server: true,
                client: true,
                expired: false,
                serial: 0x3001 + i as u64,
            };
            let files = [format!("server{i}"), format!("peer{i}")].map(|name| issuing.sign(&name, owner));
            let config = dir.join(format!("etcd{i}.yaml"));
            let text = config_file(dir, i, host, (*client, *peer), &founders.join(","), &files, &root.cert());
            std::fs::write(&config, text).expect("scratch is writable");
            let deaf = [*client, *peer].map(|port| Deaf::at(SocketAddr::from((Ipv6Addr::LOCALHOST, port))));
            Place { host: host.clone(), client: *client, config: config.display().to_string(), _deaf: deaf }
        };
        let places = hosts.iter().zip(&ports).enumerate().map(place).collect();
        let own = issuing.sign("operator", CLIENT);
        Company {
            dir,
            places,
            root: root.cert(),
            own,
            members: (0..MEMBERS).map(|_| None).collect(),
            starts: 0,
        }
    }

    fn start(&mut self, i: usize, binaries: &Binaries) {
        self.starts += 1;
        let log = self.dir.join(format!("{}-{i}-{}.log", self.starts, binaries.label));
        let config = format!("--config-file={}", self.places[i].config);
        self.members[i] = Some(Process::start(&binaries.etcd, &[config], &log));
    }

    fn ready(&mut self, i: usize) {
        self.members[i].as_mut().expect("it was started").wait_for(READY, LIMIT);
    }

    fn endpoint(&self, i: usize) -> String {
        format!("https://{}:{}", self.places[i].host, self.places[i].client)
    }

    fn config(&self) -> Config {
        let [ca, cert, key] = [&self.root, &self.own.cert, &self.own.key].map(|path| Some(path.into()));
        let tls = Some(TlsSettings { ca, cert, key, ..TlsSettings::default() });
        Config { endpoints: (0..MEMBERS).map(|i| self.endpoint(i)).collect(), tls, ..Config::default() }
    }

    fn ctl(&self, binaries: &Binaries, i: usize, has_certificate: bool, words: &[&str]) -> Output {
        let mut all = vec![format!("--endpoints={}", self.endpoint(i)), format!("--cacert={}", self.root)];
        if has_certificate {
            all.extend([format!("--cert={}", self.own.cert), format!("--key={}", self.own.key)]);
        } else {
            all.push("--command-timeout=1s".into());
        }
        let words: Vec<&str> = all.iter().map(String::as_str).chain(words.iter().copied()).collect();
        run(&binaries.etcdctl, &words)
    }
}

/// A file whose keys are capitalized like headings. Every setting in it must take effect.
fn config_file(
    dir: &Path,
    i: usize,
    host: &str,
    (client, peer): (u16, u16),
    founders: &str,
    [server, own]: &[Files; 2],
    root: &str,
) -> String {
    let data = dir.join(format!("data{i}"));
    let wal = dir.join(format!("wal{i}"));
    format!(
        "# etcd of the platform team
Name: 'Node{i}'
Data-Dir: {data}
WAL-Dir: {wal}
Snapshot-Count: 500
Heartbeat-Interval: 100
Election-Timeout: 1000
Quota-Backend-Bytes: 4294967296
Listen-Peer-URLs: https://127.0.0.1:{peer}
Listen-Client-URLs: https://127.0.0.1:{client}
Initial-Advertise-Peer-URLs: https://{host}:{peer}
Advertise-Client-URLs: https://{host}:{client}
Initial-Cluster: '{founders}'
Initial-Cluster-Token: 'Platform'
Initial-Cluster-State: 'new'
Strict-Reconfig-Check: true
Auto-Compaction-Mode: periodic
Auto-Compaction-Retention: \"1h\"
Client-Transport-Security:
  Cert-File: {}
  Key-File: {}
  Client-Cert-Auth: true
  Trusted-CA-File: {root}
Peer-Transport-Security:
  Cert-File: {}
  Key-File: {}
  Client-Cert-Auth: true
  Trusted-CA-File: {root}
Log-Level: info
Log-Outputs: [stderr]
",
        server.cert,
        server.key,
        own.cert,
        own.key,
        data = data.display(),
        wal = wal.display(),
    )
}

/// Checks that a member answers both kinds of `etcdctl`, and refuses clients without a certificate.
fn is_served(company: &Company<'_>, go: &Binaries, ours: &Binaries, i: usize) {
    for tool in [go, ours] {
        let status = company.ctl(tool, i, true, &["endpoint", "status"]).ok();
        assert!(status.starts_with(&company.endpoint(i)), "{}: {status}", tool.label);
    }
    let (member, began) = (company.members[i].as_ref().expect("it was started"), Instant::now());
    loop {
        let refused = company.ctl(go, i, false, &["get", "a"]);
        assert_ne!(refused.code, 0, "member {i} lets people in without a certificate: {refused:?}");
        // Where a slow machine makes the client give up first, the member has nothing to refuse.
        if member.log().contains("tls: client didn't provide a certificate") {
            break;
        }
        assert!(began.elapsed() < LIMIT, "member {i} does not say whom it refuses:\n{}", member.log());
    }
    assert!(company.dir.join(format!("wal{i}")).is_dir(), "the log has no place of its own");
}

fn changes_sides(go: &Binaries, ours: &Binaries) {
    let scratch = tempfile::tempdir().expect("scratch is writable");
    let mut company = Company::found(scratch.path());
    (0..MEMBERS).for_each(|i| company.start(i, go));
    (0..MEMBERS).for_each(|i| company.ready(i));
    (0..MEMBERS).for_each(|i| is_served(&company, go, ours, i));
    let writers = Writers::start(&company.config(), "/load/", 4);
    writers.go_on();
    for binaries in [ours, go] {
        for i in 0..MEMBERS {
            // Some members are stopped in order, others are killed.
            let signal = if i == 1 { libc::SIGKILL } else { libc::SIGTERM };
            company.members[i].take().expect("it runs").end(signal);
            writers.go_on();
            let began = Instant::now();
            company.start(i, binaries);
            company.ready(i);
            println!("member {i} is {} after {:?}", binaries.label, began.elapsed());
            is_served(&company, go, ours, i);
            writers.go_on();
        }
    }
    let (acknowledged, failures) = writers.end();
    println!("{} writes acknowledged, others failed: {failures:?}", acknowledged.len());
    assert!(acknowledged.len() > 200, "hardly any load");
    e2e::rpc::runtime().block_on(async {
        let client = Client::connect(company.config()).await.expect("the settings make sense");
        let mut hashes = Vec::new();
        for i in 0..MEMBERS {
            let member = client.only(&company.endpoint(i)).expect("the settings make sense");
            let lost = missing(&member, "/load/", &acknowledged).await.expect("members can be read");
            assert!(lost.is_empty(), "member {i} has lost {lost:?}");
            let hash = member
                .call(pb::HashKvRequest::default(), Context::timeout(LIMIT))
                .await
                .expect("it has a hash");
            hashes.push((hash.hash, hash.hash_revision));
        }
        assert!(hashes.iter().all(|hash| *hash == hashes[0]), "members differ: {hashes:?}");
    });
}

#[test]
fn members_change_from_go_to_ours_and_back_on_a_companys_files() {
    let Some(go) = go_release("3.7") else { return };
    with_names(move |names| {
        let lines = (0..MEMBERS).map(|i| format!("::1 etcd{i}.corp.test\n127.0.0.1 etcd{i}.corp.test\n"));
        names.know_hosts(&lines.collect::<String>());
        changes_sides(&go, &ours());
    });
}
