//! `setup change-address`: moves the member to another address, and changes the extra addresses of its certificate.
//!
//! Invariants:
//! 1. Nothing is changed while a check fails, and the member keeps its ID and its data.
//! 2. The member list is updated first if the cluster has quorum, and otherwise once the member runs again.
//! 3. The advertised peer URL is the last setting to change, so an interrupted command can be repeated.

use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use cli::check::Check;
use doctor::Departure;

use crate::authority::Authority;
use crate::checks::Checks;
use crate::cluster::{self, Cluster, Dialer, Member};
use crate::extra_addresses::{is_certified, require_certified};
use crate::files::shown;
use crate::host::{MEMBER_ENV, State};
use crate::install::{await_voter, check_ports, check_unused, listen_address};
use crate::membership::{Membership, PAUSE, serving_id};
use crate::renew::{Renewal, reconcile};
use crate::{
    Address, Error, Execution, Host, Identity, Result, callback, join, now, progress, service, settings,
};

/// What to change.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct AddressChange {
    /// Where clients and members are to connect.
    pub address: Option<Address>,
    /// The local address to listen on, if that is not the advertised one.
    pub listen: Option<IpAddr>,
    /// Extra addresses to add to the certificate.
    pub added: Vec<Address>,
    /// Extra addresses to remove from it.
    pub removed: Vec<Address>,
}

/// Applies the change, or completes an earlier attempt. Returns what to do next.
pub async fn change_address(host: &Host, change: &AddressChange, execution: Execution) -> Result<String> {
    let (lock, old) = host.open()?;
    let new = plan(&old, change)?;
    let authority = authority(host, &old, &new)?;
    // Peers reject the installed certificate once the host connects from another address.
    let probes = authority.as_ref().map(|ca| ca.issue_for_probes(&new.holder())).transpose()?;
    let dialer = probes.map_or(Ok(Dialer::of(host)), |it| Dialer::in_memory(&it.trust, &it.member))?;
    let needs_restart = new.identity != old.identity || new.listen != old.listen;
    let checks = Checks::default();
    let listed = if needs_restart { check_move(host, &dialer, &old, &new, &checks).await? } else { None };
    if execution.is_dry_run {
        return Ok(checks.dry_run());
    }
    checks.report();
    if let Some((membership, id)) = &listed {
        update_peer_url(membership, *id, &old.identity, &new.identity).await?;
    }
    if needs_restart && new.has_service {
        service::stop()?;
    }
    host.save(&new)?;
    host.write_settings(&new)?;
    rewrite_settings(host, &old, &new)?;
    if let Some(authority) = &authority {
        let keeps_all = old.addresses().iter().all(|it| new.addresses().contains(it));
        let is_stale = !keeps_all || change.removed.iter().any(|it| is_certified(host, it));
        reconcile(host, &new, authority, if is_stale { Renewal::Always } else { Renewal::WhenDue }, now())?;
    }
    // The service renews its certificates before it starts.
    drop(lock);
    let next = if needs_restart || change.address.is_some() {
        resume(host, &new, listed.is_some(), execution.timeout).await?
    } else {
        "No restart is needed. For a name that all members share, repeat this command on every host.".into()
    };
    let kept: Vec<String> =
        change.removed.iter().filter(|it| is_certified(host, it)).map(Address::to_string).collect();
    if !kept.is_empty() {
        progress(&format!(
            "The certificate stays valid for {} until you renew it with the CA key.",
            kept.join(", ")
        ));
    }
    let addresses: Vec<String> = new.addresses().iter().map(Address::to_string).collect();
    Ok(format!("The addresses of member {} are {}.\n{next}\n", new.identity.name, addresses.join(", ")))
}

/// The state after the change.
fn plan(old: &State, change: &AddressChange) -> Result<State> {
    let mut new = old.clone();
    let Identity { address, name, peer_port, .. } = &old.identity;
    let target = change.address.as_ref().unwrap_or(address);
    if target != address || change.listen.is_some() {
        let listen = listen_address(target, change.listen)?;
        let keeps_all = change.listen.is_none()
            && old.listen.is_unspecified()
            && old.listen.is_ipv4() == listen.is_ipv4();
        new.listen = if keeps_all { old.listen } else { listen };
        new.identity.address = target.clone();
        // A repeated join derives the same name, and a new host at the old address can have the old one.
        if *name == Identity::default_name(address, *peer_port) {
            new.identity.name = Identity::default_name(target, *peer_port);
        }
    }
    new.extra_addresses.retain(|it| it != target && !change.removed.contains(it));
    new.add_extra_addresses(&change.added);
    if let Some(address) = change.removed.iter().find(|it| new.addresses().contains(it)) {
        let reason = if address == target {
            "it is the member's main address. Change that with --address"
        } else {
            "--add-extra-address names it too"
        };
        return Err(Error::AddressInUse { address: address.to_string(), reason });
    }
    for address in change.removed.iter().filter(|it| !old.addresses().contains(it)) {
        progress(&format!("{address} was not an extra address of this member."));
    }
    for url in old.cluster.peer_urls().iter().filter(|url| **url != old.identity.peer_url()) {
        let Some(source) = join::unlisted_source(&new, url) else { continue };
        if new.addresses().iter().any(|it| it.leads_to(source)) {
            continue;
        }
        if let Some(address) = change.removed.iter().find(|it| it.leads_to(source)) {
            let reason =
                "this host connects to other members from it, and they compare it with the certificate";
            return Err(Error::AddressInUse { address: address.to_string(), reason });
        }
        if target != address {
            progress(&format!(
                "This host connects to other members from {source}, so that is an extra address."
            ));
            new.add_extra_addresses(&[source.to_string().parse()?]);
        }
    }
    Ok(new)
}

/// `None` on a host without the CA key, whose certificate must already have the addresses.
fn authority(host: &Host, old: &State, new: &State) -> Result<Option<Authority>> {
    match host.authority() {
        Err(Error::NoCaKey { .. }) if !host.has_external_key() => {
            require_certified(host, old, new, &new.addresses()).map(|()| None)
        }
        result => result.map(Some),
    }
}

/// The error for a new peer URL that belongs to a member for which `is_own` is false.
fn taken(cluster: &Cluster, new: &State, is_own: impl Fn(&Member) -> bool) -> Option<Error> {
    let url = new.identity.peer_url();
    let name = cluster.member_at(&url).filter(|member| !is_own(member))?.name.clone();
    Some(Error::AddressTaken { url, name })
}

/// Checks that the member can be restarted at its new address. Returns the cluster and the member's ID, unless the
/// member is not serving and the others have no quorum.
async fn check_move(
    host: &Host,
    dialer: &Dialer,
    old: &State,
    new: &State,
    checks: &Checks,
) -> Result<Option<(Membership, u64)>> {
    let in_use = check_unused(&old.identity.data_dir);
    let is_running = in_use.is_err();
    if !old.has_service {
        in_use?;
    }
    if !is_running || old.listen != new.listen && !old.listen.is_unspecified() && !new.listen.is_unspecified()
    {
        // This command has no flags for ports.
        check_ports(new, &[]).map_err(|error| match error {
            Error::Listen { socket, error, .. } => {
                taken(&old.cluster, new, |it| it.peer_urls.contains(&old.identity.peer_url()))
                    .unwrap_or(Error::CannotMove { socket, error })
            }
            error => error,
        })?;
    } else if old.listen != new.listen {
        checks
            .add(Check::not_checked(format!("the ports on {}", new.listen), "the running member holds them"));
    }
    let serving = serving_id(host, &old.identity).await;
    let membership = match Membership::read(host, dialer, old).await {
        Ok(membership) => membership,
        Err(cause) if serving.is_some() => return Err(Error::NoMemberList { cause: cause.into() }),
        Err(cause) => {
            checks.add(Check::not_checked(
                "the member list and the connections from other members",
                cause.to_string(),
            ));
            return Ok(None);
        }
    };
    let own = match membership.own(dialer, &old.identity, serving).await {
        None => membership.own(dialer, &new.identity, serving).await,
        own => own,
    };
    let id = own.ok_or(Error::Removed)?.id;
    taken(&membership.cluster, new, |it| it.id == id).map_or(Ok(()), Err)?;
    // A smaller cluster cannot keep its quorum through any restart.
    if is_running && membership.cluster.voters().count() > 2 {
        membership.check(id, Departure::Stop, checks).await?;
    }
    // Voters connect back only to a member whose name is free.
    let mut probe = State { cluster: membership.cluster.clone(), ..new.clone() };
    probe.identity.name = format!("moving-{id:x}");
    for url in
        membership.cluster.voters().filter(|voter| voter.id != id).filter_map(|voter| voter.peer_urls.first())
    {
        checks.add(match callback::check_admission(dialer, &probe, url).await {
            Ok(check) => check,
            Err(error @ (Error::NoCallback { .. } | Error::VoterSource { .. })) => return Err(error),
            // A refusal concerns a new member, and a voter that is down has been judged above.
            Err(Error::Rejected { .. }) => Check::not_checked(
                callback::subject(new, url),
                "that member does not connect on request at present",
            ),
            Err(error) => Check::not_checked(callback::subject(new, url), error.to_string()),
        });
    }
    Ok(Some((membership, id)))
}

/// Keeps any further peer URLs of the member.
async fn update_peer_url(membership: &Membership, id: u64, old: &Identity, new: &Identity) -> Result<()> {
    let listed =
        membership.cluster.members.iter().filter(|it| it.id == id).flat_map(|it| it.peer_urls.clone());
    let mut urls: Vec<String> = listed.collect();
    if urls.contains(&new.peer_url()) {
        return Ok(());
    }
    // The old URL is no longer known once the settings have changed.
    urls.retain(|url| old.address != new.address && *url != old.peer_url());
    urls.insert(0, new.peer_url());
    membership.set_peer_urls(id, urls).await
}

/// Replaces only the hosts of URLs, so that the operator's edits stay.
fn rewrite_settings(host: &Host, old: &State, new: &State) -> Result<()> {
    let authority = |url: String| url.trim_start_matches("https:").trim_end_matches('0').to_owned();
    let listen = [old, new].map(|it| authority(format!("//{}", SocketAddr::new(it.listen, 0))));
    let advertised = [old, new].map(|it| authority(it.identity.address.url(0)));
    let (path, current) = (host.path(MEMBER_ENV), host.member_variables()?);
    settings::update(&path, "ETCD_NAME", &new.identity.name)?;
    for (name, [from, to]) in [
        ("ETCD_LISTEN_METRICS_URLS", &listen),
        ("ETCD_LISTEN_CLIENT_HTTP_URLS", &listen),
        ("ETCD_LISTEN_CLIENT_URLS", &listen),
        ("ETCD_LISTEN_PEER_URLS", &listen),
        ("ETCD_ADVERTISE_CLIENT_URLS", &advertised),
        ("ETCD_INITIAL_ADVERTISE_PEER_URLS", &advertised),
    ] {
        if let Some(value) = current.get(name).filter(|_| from != to) {
            settings::update(&path, name, &value.replace(from, to))?;
        }
    }
    Ok(())
}

/// Starts the member unless the caller will, and completes the change in the cluster.
async fn resume(host: &Host, state: &State, is_listed: bool, timeout: Duration) -> Result<String> {
    let (dialer, start) = (Dialer::of(host), Instant::now());
    let next = format!(
        "Next, give clients, load balancers and monitoring the endpoint {}, and run on the other hosts:\n  {}",
        state.identity.client_url(),
        host.remote_command("certs renew"),
    );
    if state.has_service {
        service::start()?;
        progress("Waiting for etcd.service to become healthy...");
    } else if check_unused(&state.identity.data_dir).is_ok() {
        // An earlier run may have updated the list.
        let has_url = |it: Membership| it.cluster.member_at(&state.identity.peer_url()).is_some();
        let is_listed = is_listed || Membership::read(host, &dialer, state).await.is_ok_and(has_url);
        let pending = format!(
            "Then complete the change with:\n  {}\nWarning: the member list could not be updated, which needs a quorum. \
             Do not move or stop another host until you have completed the change.",
            repeat(host, state)
        );
        let (settings, then) = (shown(&host.path(MEMBER_ENV)), if is_listed { next } else { pending });
        return Ok(format!("Start the member with:\n  (set -a; . {settings}; exec etcd)\n{then}"));
    }
    while let Err(cause) = ensure_listed(host, &dialer, state).await {
        if start.elapsed() >= timeout {
            return Err(Error::MovePending { cause: cause.into(), command: repeat(host, state) });
        }
        tokio::time::sleep(PAUSE).await;
    }
    await_voter(&dialer, &state.identity, timeout).await?;
    let (_lock, mut state) = host.open()?;
    Ok(format!("The member is running. {}\n{next}", cluster::refresh(host, &mut state).await?))
}

fn repeat(host: &Host, state: &State) -> String {
    host.command(&format!("setup change-address --address {}", state.identity.address))
}

/// Makes the member list agree with the running member.
async fn ensure_listed(host: &Host, dialer: &Dialer, state: &State) -> Result<()> {
    let (url, reason) = (state.identity.client_url(), "it does not serve clients yet".to_owned());
    let id = serving_id(host, &state.identity).await.ok_or(Error::Unreachable { url, reason })?;
    let membership = Membership::read(host, dialer, state).await?;
    membership.own(dialer, &state.identity, Some(id)).await.ok_or(Error::Removed)?;
    update_peer_url(&membership, id, &state.identity, &state.identity).await
}
