//! Requests to members. The member list comes from the peer port, where learners and members without quorum serve it too.

use std::fs::File;
use std::io::Write;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use api::etcdserverpb as pb;
use cli::check::Check;
use client::http::{Route, send_via};
use client::probe::{Failure, probe};
use client::{Endpoint, TlsSettings};
use futures_util::future::join_all;
use http_body_util::Full;
use hyper::body::Bytes;
use hyper::{Method, Request, Response};
use pki::verify::{Allowed, ClientVerifier, ServerVerifier, Trust};
use rustix::fs::{MemfdFlags, memfd_create};
use rustls::pki_types::CertificateDer;
use rustls::sign::SingleCertAndKey;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::Instant;
use tokio_rustls::TlsAcceptor;

use crate::files::failed;
use crate::host::{MEMBER_PEM, ROOT_PEM, State, TRUST};
use crate::{Error, Host, Result, now_millis};

const TIMEOUT: Duration = Duration::from_secs(4);
/// A member first makes a linearizable read, and then connects to the sender.
const JOIN_TIMEOUT: Duration = Duration::from_secs(20);
const SKEW_MAX_MILLIS: i64 = 5000;

/// An entry of `/members`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Member {
    pub(crate) id: u64,
    pub(crate) name: String,
    #[serde(rename = "peerURLs")]
    pub(crate) peer_urls: Vec<String>,
    #[serde(rename = "clientURLs")]
    pub(crate) client_urls: Vec<String>,
    #[serde(rename = "isLearner")]
    pub(crate) is_learner: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Cluster {
    pub(crate) id: u64,
    pub(crate) members: Vec<Member>,
}

impl Cluster {
    pub(crate) fn voters(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| !member.is_learner)
    }

    pub(crate) fn member_at(&self, peer_url: &str) -> Option<&Member> {
        self.members.iter().find(|member| member.peer_urls.iter().any(|url| url == peer_url))
    }

    pub(crate) fn peer_urls(&self) -> Vec<String> {
        self.members.iter().flat_map(|member| member.peer_urls.clone()).collect()
    }

    pub(crate) fn endpoints(&self) -> Vec<String> {
        self.voters().flat_map(|member| member.client_urls.clone()).collect()
    }
}

/// Connects with a member's certificate.
pub(crate) struct Dialer {
    tls: TlsSettings,
    /// The files in memory that `tls` names.
    _files: Vec<File>,
}

impl Dialer {
    fn new(ca: PathBuf, pair: PathBuf, files: Vec<File>) -> Dialer {
        let tls =
            TlsSettings { ca: Some(ca), cert: Some(pair.clone()), key: Some(pair), ..Default::default() };
        Dialer { tls, _files: files }
    }

    pub(crate) fn of(host: &Host) -> Dialer {
        Dialer::new(host.path(TRUST), host.path(MEMBER_PEM), Vec::new())
    }

    /// Connects to client ports as the user root.
    pub(crate) fn as_root(host: &Host) -> Dialer {
        Dialer::new(host.path(TRUST), host.path(ROOT_PEM), Vec::new())
    }

    /// Uses certificates that are not installed. Even a killed process leaves no key behind.
    pub(crate) fn in_memory(trust: &str, member: &str) -> Result<Dialer> {
        let descriptors = Path::new("/proc/self/fd");
        let hold = |text: &str| {
            let mut file = File::from(memfd_create("certificate", MemfdFlags::CLOEXEC)?);
            file.write_all(text.as_bytes()).map(|()| file)
        };
        let ca = hold(trust).map_err(failed("create a file in", descriptors))?;
        let pair = hold(member).map_err(failed("create a file in", descriptors))?;
        let path = |file: &File| descriptors.join(file.as_raw_fd().to_string());
        Ok(Dialer::new(path(&ca), path(&pair), vec![ca, pair]))
    }

    pub(crate) async fn get(&self, url: &str, path: &str) -> Result<Response<String>> {
        send(&self.tls, url, path, None).await
    }

    pub(crate) async fn cluster_at(&self, url: &str) -> Result<Cluster> {
        let response = send(&self.tls, url, "/members", None).await?;
        let id = response.headers().get("x-etcd-cluster-id").and_then(|id| id.to_str().ok());
        match (id.and_then(|id| u64::from_str_radix(id, 16).ok()), serde_json::from_str(response.body())) {
            (Some(id), Ok(members)) => Ok(Cluster { id, members }),
            _ => Err(Error::Unreachable {
                url: url.into(),
                reason: "it does not serve a member list yet".into(),
            }),
        }
    }

    /// The cluster according to this host's member, or else to another one.
    pub(crate) async fn cluster(&self, state: &State) -> Result<Cluster> {
        let own = self.cluster_at(&state.identity.peer_url()).await;
        if own.is_ok() { own } else { self.cluster_of_others(state).await.map_or(own, Ok) }
    }

    /// The cluster according to any other member that this host has known.
    pub(crate) async fn cluster_of_others(&self, state: &State) -> Option<Cluster> {
        let (own, urls) = (state.identity.peer_url(), state.cluster.peer_urls());
        let others = urls.iter().filter(|url| **url != own).map(|url| self.cluster_at(url));
        join_all(others).await.into_iter().flatten().next()
    }

    /// Why the member at a client URL is not healthy, if it is not.
    pub(crate) async fn health_problem(&self, url: &str) -> Option<String> {
        match send(&self.tls, url, "/health", None).await {
            Ok(response) if response.status().is_success() => None,
            Ok(response) => Some(field(&response, "reason").unwrap_or_else(|| response.status().to_string())),
            Err(Error::Unreachable { reason, .. }) => Some(reason),
            Err(error) => Some(error.to_string()),
        }
    }

    /// Compares the clocks. The server is not verified, because a wrong clock makes its certificate look invalid.
    pub(crate) async fn check_clock(&self, url: &str) -> Result<Check> {
        let (subject, before) = (format!("the clock of {url}"), now_millis());
        let unverified = TlsSettings { skip_verify: true, ..self.tls.clone() };
        let response = send(&unverified, url, "/raft/probing", None).await?;
        let time = field(&response, "Now").and_then(|time| cli::text::rfc3339_millis(&time));
        match time.map(|time| (before - time).max(time - now_millis())) {
            Some(skew) if skew > SKEW_MAX_MILLIS => {
                Err(Error::ClockSkew { url: url.into(), seconds: skew / 1000 })
            }
            Some(_) => Ok(Check::passed(subject)),
            None => Ok(Check::not_checked(subject, "the member does not report its time")),
        }
    }

    fn client_config(&self, endpoints: Vec<String>) -> client::Config {
        client::Config { endpoints, tls: Some(self.tls.clone()), log: None, ..Default::default() }
    }

    /// The status of the member at a client URL, if it responds.
    pub(crate) async fn status(&self, url: &str) -> Option<pb::StatusResponse> {
        let request = async {
            let client = client::Client::connect(self.client_config(vec![url.to_owned()])).await.ok()?;
            client.call(pb::StatusRequest {}, client::Context::timeout(TIMEOUT)).await.ok()
        };
        tokio::time::timeout(TIMEOUT, request).await.ok()?
    }

    fn trust(&self) -> Option<Trust> {
        Some(Trust::new(&pki::files::bundle(self.tls.ca.as_ref()?.to_str()?).ok()?))
    }

    /// Accepts connections as the member would.
    pub(crate) fn acceptor(&self) -> Option<TlsAcceptor> {
        let config = rustls::ServerConfig::builder_with_provider(pki::provider())
            .with_safe_default_protocol_versions()
            .ok()?
            .with_client_cert_verifier(Arc::new(ClientVerifier::new(
                self.trust()?,
                Allowed::default(),
                false,
            )))
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(self.tls.pair().ok()??)));
        Some(Arc::new(config).into())
    }

    /// Why a handshake fails. One that succeeds on a peer port yields [`Failure::NotGrpc`].
    pub(crate) async fn diagnose(&self, url: &str) -> Option<Failure> {
        probe(&Endpoint::parse(url), Some(&self.tls), Instant::now() + TIMEOUT).await.err()
    }

    /// The certificates that a member presents, if it is reachable and trusted.
    pub(crate) async fn chain(&self, url: &str) -> Option<Vec<CertificateDer<'static>>> {
        let trust = self.trust()?;
        let config = rustls::ClientConfig::builder_with_provider(pki::provider())
            .with_safe_default_protocol_versions()
            .ok()?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(ServerVerifier::new(trust, Allowed::default())))
            .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(self.tls.pair().ok()??)));
        let name = pki::verify::server_name(&crate::check::hosts(url).pop()?.to_string()).ok()?;
        let handshake = async {
            let socket = tokio::net::TcpStream::connect(url.strip_prefix("https://")?).await.ok()?;
            tokio_rustls::TlsConnector::from(Arc::new(config)).connect(name, socket).await.ok()
        };
        let stream = tokio::time::timeout(TIMEOUT, handshake).await.ok()??;
        Some(stream.get_ref().1.peer_certificates()?.to_vec())
    }

    /// Whether the server at `url` presents this dialer's own certificate.
    pub(crate) async fn is_own(&self, url: &str) -> bool {
        let own = self.tls.pair().ok().flatten();
        self.chain(url).await.zip(own).is_some_and(|(chain, own)| chain.first() == own.cert.first())
    }

    /// Why a member rejects a request to join. Upstream members have no opinion.
    pub(crate) async fn refusal(
        &self,
        url: &str,
        request: &autopilot::Request,
    ) -> Result<Option<autopilot::Refusal>> {
        let body = serde_json::to_vec(request).expect("a request has only numbers and strings");
        let response = send(&self.tls, url, "/mainstay/autopilot/join", Some(body)).await?;
        Ok(serde_json::from_str(response.body()).ok())
    }

    /// A sentence on how many failures the cluster tolerates, counting only the voters that respond.
    pub(crate) async fn tolerance(&self, cluster: &Cluster) -> String {
        let urls = cluster.voters().filter_map(|voter| voter.peer_urls.first());
        let responses = join_all(urls.map(|url| self.cluster_at(url))).await;
        let status = tolerance(cluster.voters().count(), responses.iter().flatten().count());
        match responses.into_iter().find_map(Result::err) {
            Some(Error::Unreachable { url, reason }) => format!(
                "Seen from this host, the cluster has {status}.\nThe request to {url} failed: {reason}. \
                 Run etcdctl doctor before you continue."
            ),
            _ => format!("The cluster has {status}."),
        }
    }
}

/// Updates the recorded members if this host's member responds, and describes the cluster. It does not wait for other
/// hosts otherwise, because it also runs before each start.
pub(crate) async fn refresh(host: &Host, state: &mut State) -> Result<String> {
    let dialer = Dialer::of(host);
    let Ok(cluster) = dialer.cluster_at(&state.identity.peer_url()).await else {
        return Ok(
            "This host's member is not responding, so the cluster's fault tolerance was not checked.".into()
        );
    };
    host.remember(state, cluster)?;
    Ok(dialer.tolerance(&state.cluster).await)
}

/// The settings of a client that connects as the user `root`.
pub(crate) fn root_config(host: &Host, endpoints: Vec<String>) -> client::Config {
    Dialer::as_root(host).client_config(endpoints)
}

/// Whether the running member has authentication enabled. `None` if it does not say.
pub(crate) async fn is_auth_enabled(host: &Host, state: &State) -> Option<bool> {
    let client = client::Client::connect(root_config(host, vec![state.identity.client_url()])).await.ok()?;
    let status = client.call(pb::AuthStatusRequest {}, client::Context::timeout(TIMEOUT)).await;
    status.ok().map(|status| status.enabled)
}

pub(crate) fn tolerance(voters: usize, responding: usize) -> String {
    let size = if voters == 1 { "1 voter".to_owned() } else { format!("{voters} voters") };
    let down = if responding < voters {
        format!(" ({} not responding)", voters - responding)
    } else {
        String::new()
    };
    let verdict = match responding.checked_sub(voters / 2 + 1) {
        None => "no quorum".to_owned(),
        Some(1) => "tolerates 1 failure".to_owned(),
        Some(spare) => format!("tolerates {spare} failures"),
    };
    format!("{size}{down} and {verdict}")
}

/// Whether a process serves this URL, whatever certificates it trusts. The kernel accepts connections for a frozen
/// process too, so this waits until the server rejects a request without TLS.
pub(crate) async fn responds(url: &str) -> bool {
    let attempt = async {
        let mut socket = tokio::net::TcpStream::connect(url.split_once("://")?.1).await.ok()?;
        let _reset_or_not = socket.write_all(b"GET /version HTTP/1.0\r\n\r\n").await;
        let _any_reaction = socket.read_u8().await;
        Some(())
    };
    matches!(tokio::time::timeout(TIMEOUT, attempt).await, Ok(Some(())))
}

fn field(response: &Response<String>, name: &str) -> Option<String> {
    Some(serde_json::from_str::<Value>(response.body()).ok()?.get(name)?.as_str()?.to_owned())
}

async fn send(tls: &TlsSettings, url: &str, path: &str, body: Option<Vec<u8>>) -> Result<Response<String>> {
    let unreachable = |reason| Error::Unreachable { url: url.to_owned(), reason };
    let (method, timeout) =
        if body.is_some() { (Method::POST, JOIN_TIMEOUT) } else { (Method::GET, TIMEOUT) };
    let request = Request::builder().method(method).uri(format!("{url}{path}"));
    let request = request.body(Full::new(Bytes::from(body.unwrap_or_default())));
    let (request, until) =
        (request.map_err(|error| unreachable(error.to_string()))?, Instant::now() + timeout);
    // The service does not inherit the proxy settings of the operator's shell.
    let (head, body) =
        send_via(Route::Direct, tls, request, until).await.map_err(unreachable)?.response.into_parts();
    Ok(Response::from_parts(head, client::page::text(Response::new(body), until).await.map_err(unreachable)?))
}
