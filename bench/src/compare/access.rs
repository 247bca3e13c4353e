//! How clients get at a server: over TLS with certificates, as users with a token, by JSON, through proxies.

use std::path::Path;
use std::time::Duration;

use harness::{Authority, Binaries, CLIENT, LOOPBACK, Process, free_port, run};

use super::rows::{ACCESS_ROWS, GATEWAY_ROWS, GRPC_PROXY_ROWS, JSON_ROWS};
use super::server::{Measured, Result, Server, Target, empty_directory, finish, measured};
use super::{Options, Pair, measure_rows};

/// What the clients of a server have to show.
pub(super) struct Access {
    pub(super) title: &'static str,
    tls: bool,
    users: bool,
}

const fn access(title: &'static str, tls: bool, users: bool) -> Access {
    Access { title, tls, users }
}

/// The plain one comes first, because the others are compared with it.
static KINDS: &[Access] = &[
    access("plaintext", false, false),
    access("TLS", true, false),
    access("authentication", false, true),
    access("TLS and authentication", true, true),
];

/// Everything that was measured about access.
pub(super) struct Measurements {
    pub(super) kinds: Vec<(&'static Access, Vec<Pair>)>,
    pub(super) json: Vec<Pair>,
    /// Gets alone and beside logins, one value per round: first Go, then ours.
    pub(super) logins: [Vec<[Measured; 2]>; 2],
    /// Behind `etcd grpc-proxy`, then behind `etcd gateway`; the CPU is the proxy's.
    pub(super) proxies: Vec<Pair>,
}

impl Measurements {
    pub(super) fn is_empty(&self) -> bool {
        self.kinds.iter().all(|(_, pairs)| pairs.is_empty())
            && self.json.is_empty()
            && self.logins.iter().all(Vec::is_empty)
            && self.proxies.is_empty()
    }
}

/// Longest wait for a proxy to listen.
const PROXY_LIMIT: Duration = Duration::from_secs(30);

pub(super) fn measure(options: &Options, binaries: &[Binaries]) -> Result<Measurements> {
    let mut kinds = Vec::new();
    for kind in KINDS {
        let pairs = measure_rows(options, binaries, ACCESS_ROWS, |binaries| {
            let (server, target) = guarded(binaries, &options.data, kind)?;
            Ok(move |load: &str| {
                // The server ends with this closure.
                let _server = &server;
                target.load(load, options.seconds)
            })
        })?;
        kinds.push((kind, pairs));
    }
    let json = measure_rows(options, binaries, JSON_ROWS, |binaries| {
        let server = Server::start(binaries, &options.data)?;
        Ok(move |load: &str| server.load(load, options.seconds))
    })?;
    let logins = beside_logins(options, binaries)?;
    let mut proxies = Vec::new();
    for (kind, rows) in [("grpc-proxy", GRPC_PROXY_ROWS), ("gateway", GATEWAY_ROWS)] {
        if !rows.iter().any(|row| options.wants(row.name)) {
            continue;
        }
        // One server stands behind both proxies.
        let server = Server::start(&binaries[1], &options.data)?;
        proxies.extend(measure_rows(options, binaries, rows, |binaries| {
            let (proxy, target) = in_front(binaries, kind, &server)?;
            Ok(move |load: &str| {
                let _proxy = &proxy;
                target.load(load, options.seconds)
            })
        })?);
    }
    Ok(Measurements { kinds, json, logins, proxies })
}

/// Gets at a rate that leaves the machine time for passwords.
const GETS: &str = "range --clients 16 --conns 4 --rate 2000 --prefix /kv/";
/// More than one server can take while it measures.
const LOGINS: &str = "login --clients 1000 --conns 8 --timeout 600 --warmup 0 --duration";

/// How long gets take while a thousand clients want to log in. The logins are stopped at the end.
fn beside_logins(options: &Options, binaries: &[Binaries]) -> Result<[Vec<[Measured; 2]>; 2]> {
    let mut sides = [Vec::new(), Vec::new()];
    if !options.wants("logins") {
        return Ok(sides);
    }
    let users = access("users", false, true);
    for round in 1..=options.rounds {
        for (side, binaries) in binaries.iter().enumerate().filter(|(side, _)| options.measures(*side)) {
            let (_server, target) = guarded(binaries, &options.data, &users)?;
            let alone = target.load(GETS, options.seconds)?;
            // Its own login is over before the others begin, and they wait in line before it measures.
            let gets = target.begin(&format!("{GETS} --duration {} --warmup 4", options.seconds))?;
            std::thread::sleep(Duration::from_secs(2));
            let mut logins = target.begin(&format!("{LOGINS} {}", options.seconds + 60.0))?;
            let beside = finish(gets);
            logins.kill().and_then(|()| logins.wait()).map_err(|e| e.to_string())?;
            let beside = measured(&beside?);
            eprintln!("round {round} {:>6} logins {alone}; beside them {beside}", binaries.label);
            sides[side].push([alone, beside]);
        }
    }
    Ok(sides)
}

/// A server that asks its clients for certificates, for tokens, or for both.
fn guarded(binaries: &Binaries, data: &Path, kind: &Access) -> Result<(Server, Target)> {
    let mut secure = None;
    let server = Server::start_with(binaries, data, |dir, plain| {
        if !kind.tls {
            return Vec::new();
        }
        let authority = Authority::new(dir, "ca");
        let own = authority.sign("server", LOOPBACK);
        let client = authority.sign("client", CLIENT);
        let url = format!("https://127.0.0.1:{}", free_port());
        let flags = vec![
            // The plain port stays: users are made through it, and it shows whether the server is ready.
            format!("--listen-client-urls={plain},{url}"),
            format!("--cert-file={}", own.cert),
            format!("--key-file={}", own.key),
            format!("--trusted-ca-file={}", authority.cert()),
            "--client-cert-auth".into(),
        ];
        let credentials = vec![
            format!("--cacert={}", authority.cert()),
            format!("--cert={}", client.cert),
            format!("--key={}", client.key),
        ];
        secure = Some((url, credentials));
        flags
    })?;
    let mut target = server.target();
    if kind.users {
        turn_users_on(binaries, &target.endpoints)?;
        target.credentials.push("--user=load:secret".into());
    }
    if let Some((url, credentials)) = secure {
        target.endpoints = url;
        target.credentials.extend(credentials);
    }
    Ok((server, target))
}

/// Turns auth on, with a user whose role covers all keys of the loads, as a service has it. Root would be no
/// measure, because its rights are not checked.
fn turn_users_on(binaries: &Binaries, endpoint: &str) -> Result<()> {
    let endpoint = format!("--endpoints={endpoint}");
    for command in [
        "user add root:secret",
        "user grant-role root root",
        "user add load:secret",
        "role add load",
        "role grant-permission --prefix=true load readwrite /",
        "user grant-role load load",
        "auth enable",
    ] {
        let arguments: Vec<&str> = std::iter::once(endpoint.as_str()).chain(command.split(' ')).collect();
        let output = run(&binaries.etcdctl, &arguments);
        if output.code != 0 {
            return Err(format!("etcdctl {command}: {}", output.stderr));
        }
    }
    Ok(())
}

/// A proxy of these binaries in front of a server. The load's CPU is the proxy's.
fn in_front(binaries: &Binaries, kind: &str, server: &Server) -> Result<(Process, Target)> {
    let dir = empty_directory(&server.directory().join("proxy"), binaries)?;
    let address = format!("127.0.0.1:{}", free_port());
    let mut arguments = vec![
        kind.to_string(),
        "start".into(),
        format!("--listen-addr={address}"),
        format!("--endpoints={}", server.target().endpoints),
    ];
    if kind == "grpc-proxy" {
        arguments.push(format!("--advertise-client-url={address}"));
    }
    let mut process = Process::start(&binaries.etcd, &arguments, &dir.join("log"));
    let listens = if kind == "gateway" { "ready to proxy" } else { "started gRPC proxy" };
    process.wait_for(listens, PROXY_LIMIT);
    let target = Target { endpoints: address, pids: vec![process.pid()], credentials: Vec::new() };
    Ok((process, target))
}
