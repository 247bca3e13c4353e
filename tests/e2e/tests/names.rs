//! Host names: how they are resolved, peers during a DNS outage, and unusual TLS server names.

use std::net::Ipv4Addr;
use std::path::Path;

use harness::{
    Authority, CLIENT, Cluster, LOOPBACK, Manner, Member, Names, Options, Owner, PATIENCE, Process, Record,
    free_port, lone_member, ours, run, run_with_input, with_names,
};

const READY: &str = "ready to serve client requests";
const SERVER_FAILURE: Manner = Manner::Code(2);
const HOSTS: [&str; 2] = ["m0.x.test", "m1.x.test"];

/// Starts two members whose peer URLs have host names.
fn start_named(names: &Names, dir: &Path, scheme: &str, flags: &[&str]) -> Cluster {
    names.know(&HOSTS.map(Record::host));
    let mut cluster = Cluster::place(&[&ours(), &ours()], dir, flags);
    let listen = [0, 1].map(|i| cluster.member(i).peer_url().replace("http", scheme));
    let urls = [0, 1].map(|i| listen[i].replace("127.0.0.1", HOSTS[i]));
    for i in [0, 1] {
        let mut flags = cluster.flags(i);
        flags.extend([
            format!("--listen-peer-urls={}", listen[i]),
            format!("--initial-advertise-peer-urls={}", urls[i]),
            format!("--initial-cluster=m0={},m1={}", urls[0], urls[1]),
        ]);
        cluster.member_mut(i).set_flags(flags);
    }
    cluster.launch();
    cluster
}

fn await_log(cluster: &Cluster, i: usize, parts: &[&str]) {
    cluster.until(&format!("a log message with {parts:?}"), |cluster| {
        cluster.member(i).log().lines().any(|line| parts.iter().all(|part| line.contains(part)))
    });
}

#[test]
fn a_name_works_if_either_resolver_finds_a_reachable_address() {
    with_names(|names| {
        let dir = tempfile::tempdir().unwrap();
        let member = Member::start(&ours(), &dir.path().join("data"), Options::default());
        let put = |host: &str, environment: &str| {
            let endpoint = format!("--endpoints={}", member.endpoint().replace("127.0.0.1", host));
            let etcdctl = ours().etcdctl.display().to_string();
            run(Path::new("env"), &[environment, &etcdctl, &endpoint, "--dial-timeout=30s", "put", "k", "v"])
                .ok();
        };
        let unreachable = Record::Address("both".into(), Ipv4Addr::new(127, 0, 0, 9));
        names.know(&[Record::host("short.x.test"), Record::host("both.x.test"), unreachable]);
        // Only libc reads this variable.
        put("short", "LOCALDOMAIN=x.test");
        put("both", "LOCALDOMAIN=x.test");
        // Only Go's resolver finds these.
        names.know_hosts("127.0.0.9 twice\n127.0.0.1 twice a.test b.test.\n");
        names.use_sources("files [NOTFOUND=return] dns");
        for host in ["twice", "a.test.", "b.test", "short.x.test"] {
            put(host, "RESOLV_MULTI=off");
        }
    });
}

/// Both ends need DNS for a new connection: one to dial, and the other to compare the address with the certificate.
#[test]
fn peers_reconnect_and_forward_renewals_while_dns_is_failing() {
    for outage in [SERVER_FAILURE, Manner::Silence] {
        let ran = with_names(move |names| {
            let dir = tempfile::tempdir().unwrap();
            let ca = Authority::new(dir.path(), "ca");
            let files = ca.sign("peer", Owner { hosts: &HOSTS, ..LOOPBACK });
            let tls = [
                "--peer-cert-file",
                &files.cert,
                "--peer-key-file",
                &files.key,
                "--peer-trusted-ca-file",
                &ca.cert(),
            ];
            let cluster = start_named(names, dir.path(), "https", &tls);
            let granted = cluster.retry(&["lease", "grant", "600"]);
            let lease = granted.split(' ').nth(1).unwrap();
            (0..2).for_each(|i| await_log(&cluster, i, &["established TCP streaming", "stream-reader-type"]));
            names.behave(outage);
            let follower = 1 - cluster.leader();
            await_log(&cluster, follower, &["dialing its last known addresses", "lookup m"]);
            // No event shows that the idle connections from before the outage have expired.
            std::thread::sleep(std::time::Duration::from_secs(5));
            cluster.until("the lease is renewed through both members", |cluster| {
                (0..2).all(|i| cluster.ctl_on(i, &["lease", "keep-alive", "--once", lease]).code == 0)
            });
            assert!((0..2).all(|i| !cluster.member(i).log().contains("does not match any of DNSNames")));
        });
        if ran.is_none() {
            return;
        }
    }
}

#[test]
fn a_rolling_restart_keeps_quorum_while_dns_is_failing() {
    with_names(|names| {
        let dir = tempfile::tempdir().unwrap();
        let mut cluster = start_named(names, dir.path(), "http", &[]);
        names.behave(SERVER_FAILURE);
        for i in [0, 1] {
            cluster.member_mut(i).kill();
            cluster.member_mut(i).start_again();
            cluster.until("both members accept writes", |cluster| {
                (0..2).all(|i| cluster.ctl_on(i, &["put", "k", "v"]).code == 0)
            });
        }
    });
}

#[test]
fn a_last_known_address_in_another_cluster_gets_no_requests() {
    with_names(|names| {
        let dir = tempfile::tempdir().unwrap();
        let mut cluster = start_named(names, dir.path(), "http", &[]);
        names.behave(SERVER_FAILURE);
        await_log(&cluster, 0, &["dialing its last known addresses", "server misbehaving"]);
        cluster.member_mut(1).kill();
        let former = cluster.member(1);
        let flags = lone_member(&dir.path().join("other"), &former.client_url(), &former.peer_url());
        let other = Process::start(&ours().etcd, &flags, &dir.path().join("other.log"));
        await_log(&cluster, 0, &["last known address: cluster ID mismatch"]);
        assert!(!other.log().contains("cluster ID mismatch"));
    });
}

/// The probers kept their connections, so nothing was logged until a member restarted and could not reconnect.
#[test]
fn a_connected_peer_that_can_no_longer_be_dialed_is_logged() {
    with_names(|names| {
        let dir = tempfile::tempdir().unwrap();
        let cluster = start_named(names, dir.path(), "http", &[]);
        cluster.until("the probers have run", |cluster| {
            let (_, metrics) = cluster.member(0).http("/metrics").unwrap_or_default();
            let name = "etcd_network_peer_round_trip_time_seconds_sum";
            metrics.lines().any(|line| line.starts_with(name) && !line.ends_with(" 0"))
        });
        names.know(&[]);
        await_log(
            &cluster,
            0,
            &["prober detected unhealthy status", "lookup m1.x.test on 127.0.0.1:53: no such host"],
        );
    });
}

#[test]
fn server_names_that_are_not_dns_names_are_accepted() {
    with_names(|names| {
        if std::process::Command::new("openssl").arg("version").output().is_err() {
            return harness::skip("openssl is not installed");
        }
        let dir = tempfile::tempdir().unwrap();
        let ca = Authority::new(dir.path(), "ca");
        let server = ca.sign("server", Owner { hosts: &["etcd.1"], ..LOOPBACK });
        let client = ca.sign("client", CLIENT);
        let stranger = Authority::new(dir.path(), "other").sign("stranger", CLIENT);
        let (port, peer) = (free_port(), format!("http://127.0.0.1:{}", free_port()));
        let address = format!("127.0.0.1:{port}");
        let mut flags = lone_member(&dir.path().join("data"), &format!("https://{address}"), &peer);
        let tls = ["--cert-file", &server.cert, "--key-file", &server.key, "--trusted-ca-file", &ca.cert()];
        flags.extend(tls.map(str::to_owned));
        let mut member = Process::start(&ours().etcd, &flags, &dir.path().join("log"));
        member.wait_for(READY, PATIENCE);

        let is_served = |options: &[&str], identity: &[&str]| {
            let arguments = [&["s_client", "-quiet", "-connect", &address], options, identity].concat();
            let output = run_with_input(Path::new("openssl"), &arguments, "GET /version HTTP/1.0\r\n\r\n");
            output.stdout.contains("etcdserver")
        };
        for name in ["etcd.test:2379", "[fd00::1]", "*.etcd.test"] {
            // The server lacks X448, so it requests a second ClientHello.
            for mode in [&["-tls1_2"][..], &["-tls1_3"], &["-tls1_3", "-groups", "X448:P-256"]] {
                let options = [&["-servername", name], mode].concat();
                assert!(is_served(&options, &["-cert", &client.cert, "-key", &client.key]), "{options:?}");
                assert!(!is_served(&options, &["-cert", &stranger.cert, "-key", &stranger.key]));
                assert!(!is_served(&options, &[]));
            }
        }

        names.know_hosts("127.0.0.1 etcd.1 etcd.2\n");
        let get = |host: &str| {
            let endpoint = format!("--endpoints=https://{host}:{port}");
            let tls = ["--cacert", &ca.cert(), "--cert", &client.cert, "--key", &client.key];
            run(&ours().etcdctl, &[&tls[..], &[&endpoint, "get", "k"]].concat())
        };
        get("etcd.1").ok();
        let rejected = get("etcd.2").stderr;
        assert!(rejected.contains("certificate is valid for etcd.1, not etcd.2"), "{rejected}");
    });
}

/// A restore rejected a host name in `--initial-cluster` beside its own address.
#[test]
fn a_restore_resolves_a_name_that_differs_from_the_advertised_url() {
    with_names(|names| {
        let dir = tempfile::tempdir().unwrap();
        let snapshot = Cluster::start(&[&ours()], dir.path(), &[]).save(dir.path());
        names.know(&[Record::host(HOSTS[0])]);
        for (address, code) in [("127.0.0.2", 1), ("127.0.0.1", 0)] {
            let data_dir = format!("--data-dir={}", dir.path().join("restored").display());
            let cluster = format!("--initial-cluster=default=http://{}:2380", HOSTS[0]);
            let advertised = format!("--initial-advertise-peer-urls=http://{address}:2380");
            let output = run(
                &ours().etcdutl.unwrap(),
                &["snapshot", "restore", &snapshot, &data_dir, &cluster, &advertised],
            );
            assert_eq!(output.code, code, "{output:?}");
        }
    });
}
