//! Which CAs the running members accept. A host's `ca.crt` does not show that, because upstream etcd reads it only once.

use std::time::Duration;

use cli::check::Check;
use client::probe::accepted_cas;
use client::{Endpoint, TlsSettings};
use futures_util::future::join_all;
use tokio::time::Instant;

use crate::Host;
use crate::authority::is_generated;
use crate::cluster::{Cluster, Member, root_config};

const TIMEOUT: Duration = Duration::from_secs(4);

/// The generated CAs that the server at a client URL accepts. It is not verified, because it may be from a rotation that
/// this host has missed. The result must therefore only be reported.
async fn at(host: &Host, url: &str) -> Option<Vec<String>> {
    let tls = TlsSettings { skip_verify: true, ..root_config(host, Vec::new()).tls? };
    let mut names = accepted_cas(&Endpoint::parse(url), Some(&tls), Instant::now() + TIMEOUT).await?.names;
    names.retain(|name| is_generated(name));
    Some(names)
}

/// The members' names, each with the CAs that it accepts if it responds.
pub(crate) struct Survey(Vec<(String, Option<Vec<String>>)>);

impl Survey {
    pub(crate) async fn of(host: &Host, cluster: &Cluster) -> Survey {
        let query = async |member: &Member| {
            let cas = async { at(host, member.client_urls.first()?).await }.await;
            (member.name.clone(), cas)
        };
        Survey(join_all(cluster.members.iter().filter(|it| !it.name.is_empty()).map(query)).await)
    }

    fn names(&self, is_listed: impl Fn(Option<&Vec<String>>) -> bool) -> Option<String> {
        let listed = self.0.iter().filter(|(_, cas)| is_listed(cas.as_ref()));
        Some(listed.map(|(name, _)| &name[..]).collect::<Vec<_>>().join(", ")).filter(|it| !it.is_empty())
    }

    /// The members that accept this CA and an older one.
    pub(super) fn unfinished(&self, ca: &str) -> Option<String> {
        self.names(|cas| cas.is_some_and(|cas| cas.len() > 1 && cas[0] == ca))
    }

    /// The members that do not accept this CA.
    pub(crate) fn rejecting(&self, ca: &str) -> Option<String> {
        self.names(|cas| cas.is_some_and(|cas| cas.iter().all(|it| it != ca)))
    }

    /// Names the members that did not respond.
    pub(crate) fn gap(&self) -> Option<Check> {
        let silent = self.names(|cas| cas.is_none())?;
        Some(Check::not_checked(format!("the CAs of {silent}"), "there is no response"))
    }
}

/// Whether the member at this client URL accepts no other CA than `ca`.
pub(super) async fn check_only(host: &Host, url: &str, ca: &str) -> Check {
    const SUBJECT: &str = "whether this host's member rejects the old CA";
    match at(host, url).await {
        None => Check::not_checked(SUBJECT, "it does not respond. It reads the new files when it starts"),
        Some(cas) if cas.iter().all(|it| it == ca) => Check::passed(SUBJECT),
        Some(_) => Check::failed(
            SUBJECT,
            "this host's member still accepts the old CA, including any key that has leaked. If its ETCD_TRUSTED_CA_FILE \
             is a bundle with a copy of ca.crt, recreate that file. If it runs upstream etcd, which reads the file only at \
             startup, restart the member, once etcdctl doctor --can-stop allows it",
        ),
    }
}
