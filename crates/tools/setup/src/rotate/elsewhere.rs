//! Detects a rotation on other hosts. A member that is rotating presents a cross-signed certificate.

use futures_util::future::join_all;
use pki::inspect::Details;

use crate::authority::{is_generated, pem_block};
use crate::cluster::{Cluster, Dialer, Member};
use crate::host::{State, TRUST};
use crate::{Error, Host, Result, files, progress};

/// A member that trusts two CAs.
pub(super) struct Rotating {
    pub(super) name: String,
    pub(super) new_ca: String,
    pub(super) old_ca: String,
}

/// The responding members that are in a rotation.
pub(super) async fn rotating(dialer: &Dialer, cluster: &Cluster) -> Vec<Rotating> {
    let inspect = async |member: &Member| {
        let chain = dialer.chain(member.peer_urls.first()?).await?;
        let cross_signed = Details::all(pem_block(chain.get(1)?).as_bytes()).ok()?.pop()?;
        Some(Rotating {
            name: member.name.clone(),
            new_ca: cross_signed.name().to_owned(),
            old_ca: cross_signed.issuer(),
        })
    };
    join_all(cluster.members.iter().map(inspect)).await.into_iter().flatten().collect()
}

/// The name of a member that is rotating to a CA which `trust`, a PEM text, lacks.
pub(crate) async fn ahead_of(dialer: &Dialer, cluster: &Cluster, trust: &str) -> Option<String> {
    let trusted = Details::all(trust.as_bytes()).unwrap_or_default();
    let is_ahead =
        |it: &Rotating| is_generated(&it.new_ca) && trusted.iter().all(|ca| ca.name() != it.new_ca);
    rotating(dialer, cluster).await.into_iter().find(is_ahead).map(|it| it.name)
}

/// Fails if a member is in a rotation that this host has neither applied nor finished.
pub(crate) async fn check_applied(host: &Host, state: &State) -> Result<()> {
    let (dialer, trust) = (Dialer::of(host), files::read(&host.path(TRUST))?);
    let cluster = dialer.cluster(state).await.unwrap_or_else(|_| state.cluster.clone());
    ahead_of(&dialer, &cluster, &trust).await.map_or(Ok(()), |name| Err(Error::NotApplied { name }))
}

/// Tells a new host that its invitation is from before a rotation. It may join, because `finish` waits for it.
pub(crate) async fn warn_if_behind(dialer: &Dialer, cluster: &Cluster, trust: &str) {
    if let Some(name) = ahead_of(dialer, cluster, trust).await {
        progress(&format!(
            "Warning: member {name} is in a CA rotation, and the invitation has only the old CA. After joining, run \
             etcdctl certs rotate-ca apply here."
        ));
    }
}

/// Whether this host or a responding member is in a rotation.
pub(crate) async fn is_open(host: &Host, cluster: &Cluster) -> Result<bool> {
    Ok(super::is_in_progress(host)? || !rotating(&Dialer::of(host), cluster).await.is_empty())
}
