//! `certs rotate-ca`: replaces the CA in three steps.
//!
//! Between `apply` and `finish`, a host trusts both CAs and presents a chain that leads to either. Hosts and clients
//! can therefore move in any order.

use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::authority::{Authority, is_generated, pem};
use crate::cluster::{self, Dialer};
use crate::envelope::{self, Contents};
use crate::files::{self, PUBLIC, shown};
use crate::host::{MEMBER_PEM, ROOT_PEM, TRUST};
use crate::renew::{Renewal, reconcile};
use crate::{Destination, Error, Host, Key, Result, Sealed, now};

#[derive(Serialize, Deserialize)]
struct NewAuthority {
    authority: String,
}

impl Contents for NewAuthority {
    const COMMAND: &str = "certs rotate-ca start";
}

/// Creates the new CA, writes it to an encrypted file, and applies it here. During a rotation, it writes the same CA again.
pub async fn start(host: &Host, destination: &Destination) -> Result<Sealed> {
    let (_lock, mut state) = host.open()?;
    let mut authority = host.authority()?;
    if authority.rotation.is_none() {
        authority = authority.successor(now())?;
    }
    let key = destination.seal(&NewAuthority { authority: authority.to_pem() })?;
    host.save_authority(&authority)?;
    reconcile(host, &state, &authority, Renewal::WhenDue, now())?;
    let message = format!(
        "This host now uses {:?}, and still trusts the old CA.\n{}\nNext, copy {} to every other member's host, and run there:\n  {}\n",
        authority.name(),
        cluster::refresh(host, &mut state).await?,
        destination.names(),
        host.remote_command(&format!("certs rotate-ca apply {}", destination.arguments())),
    );
    Ok(Sealed { key, message })
}

/// Moves this host to the new CA. A host that did not have the old key does not store the new one.
pub async fn apply(host: &Host, file: &Path, key: &Key) -> Result<String> {
    let mut authority = Authority::parse(&envelope::open::<NewAuthority>(file, key)?.authority, file)?;
    let (_lock, mut state) = host.open()?;
    let trusted = host.certificates(TRUST)?;
    let previous = authority.rotation.as_ref().map(|it| it.previous.name());
    if !trusted.iter().any(|it| Some(it.name()) == previous) {
        return match trusted.first() {
            Some(current) if current.name() == authority.name() => {
                Ok("This host has already finished this rotation. Nothing was changed.\n".into())
            }
            _ => Err(Error::UnrelatedCa { path: shown(file) }),
        };
    }
    authority.extend(now())?;
    if files::exists(&host.ca_key)? {
        // Only this cluster's key may be replaced.
        host.authority()?;
        host.save_authority(&authority)?;
    }
    reconcile(host, &state, &authority, Renewal::WhenDue, now())?;
    Ok(format!(
        "This host now uses {:?}, and still trusts the old CA.\n{}\nNext, apply the file on the remaining hosts, and give every \
         client new files from etcdctl certs issue.\nThen run on each host:\n  {}\n",
        authority.name(),
        cluster::refresh(host, &mut state).await?,
        host.command("certs rotate-ca finish"),
    ))
}

/// Checks that every member works with the new CA alone.
pub async fn check_members(host: &Host) -> Result<()> {
    let (_lock, state) = host.open()?;
    let dialer = new_only(host)?;
    let cluster = Dialer::of(host).cluster(&state).await.unwrap_or(state.cluster);
    for member in cluster.members {
        let Some(url) = member.peer_urls.first() else { continue };
        dialer.cluster_at(url).await.map_err(|error| match error {
            Error::Unreachable { reason, .. } => Error::NotRotated { name: member.name, reason },
            _ => error,
        })?;
    }
    Ok(())
}

/// Trusts only the new CA, and presents this member's certificate without the cross-signed one.
fn new_only(host: &Host) -> Result<Dialer> {
    let (current, member) = without_old_ca(host, MEMBER_PEM)?;
    let trust = pem(host.certificates(TRUST)?.iter().filter(|it| it.name() == current));
    Dialer::in_memory(&trust, &member)
}

/// The issuer of one of the host's certificates, and its file without the rest of the chain.
fn without_old_ca(host: &Host, name: &str) -> Result<(String, String)> {
    let (path, chain) = (host.path(name), host.certificates(name)?);
    let (leaf, rest) =
        chain.split_first().ok_or_else(|| files::malformed(&path, "run etcdctl certs renew first"))?;
    Ok((leaf.issuer(), files::read(&path)?.replace(&pem(rest), "")))
}

/// Whether this host trusts an old CA beside the new one.
pub fn is_in_progress(host: &Host) -> Result<bool> {
    Ok(host.certificates(TRUST)?.iter().filter(|it| is_generated(it.name())).count() > 1)
}

/// Stops trusting the old CA. This needs no CA key. `ca.crt` changes last, so an interrupted run is still in progress.
pub async fn finish(host: &Host) -> Result<String> {
    let (_lock, mut state) = host.open()?;
    if !is_in_progress(host)? {
        return Ok("This host trusts only one CA, so nothing was changed. If it has missed a rotation, run etcdctl certs \
                   rotate-ca apply first.\n".into());
    }
    if host.has_external_key() || files::exists(&host.ca_key)? {
        let mut authority = host.authority()?;
        if host.certificates(TRUST)?.first().is_some_and(|newest| newest.name() != authority.name()) {
            return Err(Error::UnrelatedCa { path: shown(&host.ca_key) });
        }
        authority.rotation = None;
        host.save_authority(&authority)?;
        reconcile(host, &state, &authority, Renewal::WhenDue, now())?;
    }
    let mut trusted = host.certificates(TRUST)?;
    // `reconcile` keeps the newest CA first.
    let newest = trusted.first().map(|it| it.name().to_owned()).unwrap_or_default();
    for name in [MEMBER_PEM, ROOT_PEM] {
        let (path, (issuer, text)) = (host.path(name), without_old_ca(host, name)?);
        if issuer != newest {
            return Err(files::malformed(
                &path,
                "it is from the old CA. Run etcdctl certs rotate-ca apply first",
            ));
        }
        files::write(&path, &text, files::SECRET, files::Owner::of(&path).ok())?;
    }
    trusted.retain(|it| it.name() == newest || !is_generated(it.name()));
    files::write(&host.path(TRUST), &pem(&trusted), PUBLIC, None)?;
    Ok(format!(
        "This host now rejects the certificates and invitations of the old CA. Open connections are not affected.\n{}\n\
         Next, finish on the remaining hosts, and restart the members one at a time to close those connections.\n\
         Then copy {} to the clients, so that they stop trusting the old CA too.\n",
        cluster::refresh(host, &mut state).await?,
        shown(&host.path(TRUST)),
    ))
}
