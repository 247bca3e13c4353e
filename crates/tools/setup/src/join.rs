//! `setup invite` and `setup join`.
//!
//! Neither changes the membership. The new member does that through autopilot: it becomes a learner, which does not
//! count for quorum, and a voter only after it has kept up with the leader.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, ToSocketAddrs, UdpSocket};
use std::path::Path;

use autopilot::Refusal;
use client::probe::Failure;
use futures_util::future::join_all;
use pki::inspect::Details;
use serde::{Deserialize, Serialize};
use tokio::net::TcpListener;

use crate::authority::{Authority, HostCertificates, validity};
use crate::cluster::{Cluster, Dialer};
use crate::envelope::{self, Contents};
use crate::host::State;
use crate::install::{DRY_RUN, Existing, Installer};
use crate::rotate::missed;
use crate::{Address, Destination, Error, Holder, Host, Key, Options, Policy, Result, Sealed, files, now};

#[derive(Serialize, Deserialize)]
struct Invitation {
    cluster: Cluster,
    policy: Policy,
    secret: Secret,
    /// The addresses that all members have, such as a load balancer's.
    #[serde(default)]
    shared_addresses: Vec<Address>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Secret {
    /// The CA's file, for any number of hosts.
    Authority(String),
    /// The certificates of one host, which does not get the CA key.
    Certificates(HostCertificates),
}

/// What a [`Secret`] gives one host.
struct Credentials {
    authority: Option<Authority>,
    /// For the checks before anything is written.
    probes: HostCertificates,
    certificates: HostCertificates,
}

impl Secret {
    /// A PEM text that has the CA's certificate.
    fn ca(&self) -> &str {
        let (Secret::Authority(pem) | Secret::Certificates(HostCertificates { trust: pem, .. })) = self;
        pem
    }

    fn credentials(&self, state: &State, file: &Path) -> Result<Credentials> {
        Ok(match self {
            Secret::Authority(text) => {
                let (authority, member) = (Authority::parse(text, file)?, state.holder());
                Credentials {
                    certificates: authority
                        .issue_for_host(&member, &validity(now(), state.policy.lifetime))?,
                    probes: authority.issue_for_probes(&member)?,
                    authority: Some(authority),
                }
            }
            Secret::Certificates(certificates) => {
                check_invitee(certificates, state, file)?;
                Credentials {
                    authority: None,
                    probes: certificates.clone(),
                    certificates: certificates.clone(),
                }
            }
        })
    }
}

impl Contents for Invitation {
    const COMMAND: &str = "setup invite";
}

/// Writes an invitation. With the addresses of an `invitee`, it holds that host's certificates instead of the CA key.
pub async fn invite(host: &Host, destination: &Destination, invitee: &[Address]) -> Result<Sealed> {
    let (_lock, mut state) = host.open()?;
    let authority = host.authority()?;
    if authority.rotation.is_some() {
        return Err(Error::Rotating);
    }
    crate::rotate::elsewhere::check_applied(host, &state).await?;
    let status = crate::cluster::refresh(host, &mut state).await?;
    let (local, shared_addresses): (Vec<_>, Vec<_>) =
        state.extra_addresses.iter().cloned().partition(Address::is_local_ip);
    let sharing = describe_sharing(&shared_addresses, &local);
    let (secret, holds, hosts) = if invitee.is_empty() {
        (
            Secret::Authority(authority.to_pem()),
            "the CA key, which will be on every host that joins",
            "each new host",
        )
    } else {
        let member = Holder::Member([invitee, &shared_addresses].concat(), state.policy.generation);
        let certificates = authority.issue_for_host(&member, &validity(now(), state.policy.lifetime))?;
        (Secret::Certificates(certificates), "one host's certificates, but not the CA key", "the new host")
    };
    let key = destination.seal(&Invitation {
        cluster: state.cluster,
        policy: state.policy,
        secret,
        shared_addresses,
    })?;
    let address = invitee.first().map_or("ADDRESS".to_owned(), Address::to_string);
    let no_start = if state.has_service { "" } else { " --no-start" };
    let message = format!(
        "The invitation holds {holds}.\nWith its key, it gives full access until the CA is rotated, so delete it after use.\n{sharing}\n\
         {status}\nNext, copy {} to {hosts}, and run there:\n  {}\n",
        destination.names(),
        host.remote_command(&format!("setup join {} --address {address}{no_start}", destination.arguments())),
    );
    Ok(Sealed { key, message })
}

fn describe_sharing(shared: &[Address], local: &[Address]) -> String {
    let shared =
        shared.iter().map(|it| format!("The certificates of new hosts will also be valid for {it}.\n"));
    let local = local.iter().map(|it| {
        format!("{it} is an address of this host, so new hosts do not get it. If it is a virtual IP address, add it there.\n")
    });
    shared.chain(local).collect()
}

/// Sets up a further member, or completes an earlier attempt. Returns what to do next.
pub async fn join(host: &Host, options: Options, file: &Path, key: &Key) -> Result<String> {
    let Invitation { cluster, policy, secret, shared_addresses } = envelope::open(file, key)?;
    let mut installer = Installer::new(host, options, Existing::Nothing)?;
    let Options { is_dry_run, may_move_data, .. } = *installer.options();
    let earlier = installer
        .resumable()
        .filter(|state| [state.cluster.id, state.first_cluster_id].contains(&cluster.id));
    // A member has no data until it is admitted.
    if let Some(mut state) = earlier
        && let has_data = state.identity.has_data()?
        && (has_data || Dialer::of(host).is_own(&state.identity.client_url()).await)
    {
        if missed::has_missed(host, secret.ca())? {
            let Credentials { authority, probes, certificates } = secret.credentials(&state, file)?;
            let dialer = Dialer::in_memory(&probes.trust, &probes.member)?;
            find_cluster(&dialer, &State { cluster: cluster.clone(), ..state.clone() }).await?;
            if is_dry_run {
                return Ok(DRY_RUN.into());
            }
            missed::catch_up(host, &certificates, authority.as_ref())?;
        }
        // The others may have no quorum until this member runs again, so silence alone is no obstacle.
        let current = Dialer::of(host).cluster(&State { cluster: cluster.clone(), ..state.clone() }).await;
        match current {
            Ok(current)
                if has_data
                    && current.member_at(&state.identity.peer_url()).is_none()
                    && is_stopped(&state) =>
            {
                if !may_move_data {
                    return Err(Error::Removed);
                }
            }
            _ => {
                if may_move_data || current.is_err() {
                    let known = State { cluster: current.unwrap_or(cluster), ..state.clone() };
                    check_not_replaced(host, &known, secret.credentials(&state, file).ok(), may_move_data)
                        .await?;
                }
                if is_dry_run {
                    return Ok(DRY_RUN.into());
                }
                // The flags replace only this host's own extra addresses.
                let kept = installer.previous.iter().flat_map(|it| &it.extra_addresses);
                state.add_extra_addresses(&Vec::from_iter(
                    kept.filter(|it| shared_addresses.contains(it)).cloned(),
                ));
                installer.resume(&mut state)?;
                return installer.start(state).await;
            }
        }
    }
    compare_generations(host, &mut installer, policy, &secret)?;
    let mut state = installer.plan(policy, cluster).await?;
    state.add_extra_addresses(&shared_addresses);
    let Credentials { authority, probes, certificates } = secret.credentials(&state, file)?;
    let dialer = Dialer::in_memory(&probes.trust, &probes.member)?;
    state.cluster = find_cluster(&dialer, &state).await?;
    check_voters(&dialer, &state).await?;
    crate::rotate::elsewhere::warn_if_behind(&dialer, &state.cluster, &probes.trust).await;
    if is_dry_run {
        return Ok(DRY_RUN.into());
    }
    installer.configure(&mut state, &certificates, authority.as_ref())?;
    installer.start(state).await
}

/// Keeps an old invitation from reviving the cluster that a restore has replaced. An operator who expects the data to be
/// moved does not mean to start the old member, so another member must then confirm the cluster.
async fn check_not_replaced(
    host: &Host,
    state: &State,
    invited: Option<Credentials>,
    may_move_data: bool,
) -> Result<()> {
    let (id, own, urls) = (state.cluster.id, state.identity.peer_url(), state.cluster.peer_urls());
    // Either the host's certificate or the invitation's may be outdated.
    let mut dialers = vec![Dialer::of(host)];
    dialers.extend(invited.map(|it| Dialer::in_memory(&it.probes.trust, &it.probes.member)).transpose()?);
    let urls: Vec<&String> = urls.iter().filter(|url| **url != own).collect();
    let attempts = urls.iter().map(|url| join_all(dialers.iter().map(|dialer| contact(dialer, state, url))));
    let mut is_confirmed = false;
    for (url, results) in urls.iter().zip(join_all(attempts).await) {
        if results.iter().any(Result::is_ok) {
            is_confirmed = true;
        } else if results
            .iter()
            .any(|it| matches!(it, Err(Error::OtherCa { .. } | Error::OtherCluster { .. })))
        {
            return Err(Error::Replaced { id, url: (*url).clone() });
        }
    }
    if may_move_data && !is_confirmed {
        return Err(Error::Unconfirmed { id });
    }
    if may_move_data {
        crate::progress(&format!(
            "This host already belongs to the invitation's cluster {id:x}, so --move-existing-data has no effect."
        ));
    }
    Ok(())
}

/// Lets a host leave the cluster that the invited one has replaced, and keeps it from going the other way.
fn compare_generations(
    host: &Host,
    installer: &mut Installer<'_>,
    invited: Policy,
    secret: &Secret,
) -> Result<()> {
    let Some(own) = installer.previous.as_ref().map(|state| state.policy.generation) else { return Ok(()) };
    let trusted = host.trusted_names()?;
    if !Details::all(secret.ca().as_bytes())
        .is_ok_and(|all| all.iter().any(|ca| trusted.iter().any(|it| it == ca.name())))
    {
        return Ok(());
    }
    if invited.generation < own {
        return Err(Error::SupersededInvitation { dir: files::shown(&host.dir) });
    }
    if invited.generation > own {
        installer.supersede();
        if let Secret::Authority(_) = secret {
            installer.keep_extra_addresses();
        }
    }
    Ok(())
}

/// A removed member exits. One that is running may only have a member list from before it was added.
fn is_stopped(state: &State) -> bool {
    crate::install::check_unused(&state.identity.data_dir).is_ok()
}

fn check_invitee(certificates: &HostCertificates, state: &State, file: &Path) -> Result<()> {
    let chain =
        Details::all(certificates.member.as_bytes()).map_err(|error| files::malformed(file, error))?;
    let leaf = chain.first().map(Details::leaf).unwrap_or_default();
    let missing = state.addresses().iter().map(Address::to_string).find(|it| leaf.check_host(it).is_err());
    missing.map_or(Ok(()), |address| Err(Error::OtherInvitee { address }))
}

/// The current members, according to any of those in the invitation.
async fn find_cluster(dialer: &Dialer, state: &State) -> Result<Cluster> {
    let (own, urls) = (state.identity.peer_url(), state.cluster.peer_urls());
    let results =
        join_all(urls.iter().filter(|url| **url != own).map(|url| contact(dialer, state, url))).await;
    let is_elsewhere = !state.identity.address.is_loopback()
        && crate::check::hosts(&urls.join(",")).iter().all(Address::is_loopback);
    // A member that responds explains more than one that is down.
    match results.into_iter().min_by_key(|it| (it.is_err(), matches!(it, Err(Error::Unreachable { .. })))) {
        Some(Err(_)) if is_elsewhere => Err(Error::LoopbackCluster),
        Some(Err(cause @ Error::Unreachable { .. })) => Err(Error::NoInviter { cause: cause.into() }),
        Some(result) => result,
        None => Err(Error::OwnInvitation { url: own }),
    }
}

async fn contact(dialer: &Dialer, state: &State, url: &str) -> Result<Cluster> {
    let result = async {
        dialer.check_clock(url).await?;
        dialer.cluster_at(url).await
    };
    let (result, url) = (result.await, url.to_owned());
    match result {
        Ok(cluster) if cluster.id != state.cluster.id => Err(Error::OtherCluster { url }),
        Err(error @ Error::Unreachable { .. }) => {
            Err(match (dialer.diagnose(&url).await, unlisted_source(state, &url)) {
                (Some(Failure::ServerCertificateUntrusted(_) | Failure::ClientCertificateRejected(_)), _) => {
                    Error::OtherCa { url }
                }
                (_, Some(source)) if state.identity.address.is_loopback() => Error::Loopback { source },
                (Some(Failure::NotGrpc), Some(source)) => Error::SourceAddress { url, source },
                _ => error,
            })
        }
        result => result,
    }
}

/// The address from which this host connects to `url`, if its certificate lacks it. Members reject such a peer.
pub(crate) fn unlisted_source(state: &State, url: &str) -> Option<IpAddr> {
    let target = url.strip_prefix("https://")?.to_socket_addrs().ok()?.next()?;
    let any: IpAddr =
        if target.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    // This selects a route, and sends nothing.
    let socket = UdpSocket::bind((any, 0)).ok()?;
    let source = socket.connect(target).and_then(|()| socket.local_addr()).ok()?.ip();
    (!source.is_loopback() && state.addresses().iter().all(|it| it.ip() != Some(source))).then_some(source)
}

/// Requires a connection to and from every other voter.
async fn check_voters(dialer: &Dialer, state: &State) -> Result<()> {
    let own = state.identity.peer_url();
    for voter in state.cluster.voters().filter(|voter| !voter.peer_urls.contains(&own)) {
        let Some(url) = voter.peer_urls.first() else { continue };
        contact(dialer, state, url).await.map_err(|error| match error {
            Error::Unreachable { .. } => Error::VoterDown { id: voter.id, cause: error.into() },
            _ => error,
        })?;
        check_admission(dialer, state, url).await?;
    }
    Ok(())
}

/// Sends a dry run of the member's request. As its last check, the voter connects to the new peer URL, and that
/// connection shows that the port is open.
pub(crate) async fn check_admission(dialer: &Dialer, state: &State, url: &str) -> Result<()> {
    let own = state.identity.peer_url();
    let request = autopilot::Request {
        cluster_id: state.cluster.id,
        name: state.identity.name.clone(),
        peer_urls: vec![own.clone()],
        token: 0,
        replaces: state.cluster.member_at(&own).map(|member| member.id),
        is_dry_run: true,
        stays_learner: false,
    };
    // The service that is about to be replaced may hold the port. The new member then reports a closed one.
    let listener = TcpListener::bind((state.listen, state.identity.peer_port)).await.ok();
    let callback =
        async { listener.as_ref()?.accept().await.ok().map(|(_, source)| source.ip().to_canonical()) };
    let mut response = std::pin::pin!(dialer.refusal(url, &request));
    let (refusal, is_closed) = tokio::select! {
        biased;
        Some(source) = callback => {
            let refusal = response.await?;
            check_source(dialer, url, source).await?;
            (refusal, false)
        }
        refusal = &mut response => (refusal?, listener.is_some()),
    };
    match refusal {
        Some(Refusal::Unreachable) if is_closed => Err(Error::NoCallback { from: url.to_owned(), to: own }),
        // Members that join at the same time wait for their turn.
        None | Some(Refusal::Unreachable | Refusal::Busy) => Ok(()),
        Some(refusal) => Err(Error::Rejected { refusal }),
    }
}

/// The new member will reject a voter that connects from an address which its certificate lacks. That happens where
/// IPv4 and IPv6 are mixed, and on hosts with several networks.
async fn check_source(dialer: &Dialer, url: &str, source: IpAddr) -> Result<()> {
    let Some(leaf) = dialer.chain(url).await.and_then(|chain| pki::leaf::Leaf::parse(chain.first()?)) else {
        return Ok(());
    };
    let mut names = leaf.dns_names.iter().filter_map(|name| name.parse::<Address>().ok());
    if leaf.check_host(&source.to_string()).is_ok() || names.any(|name| name.leads_to(source)) {
        return Ok(());
    }
    Err(Error::VoterSource { url: url.to_owned(), source })
}
