//! Before a restore, finds the servers that still or again run at the addresses of the backup's members.
//!
//! Upstream's procedure restores on every host. Here each restore creates a cluster of its own, and with a saved CA the
//! same clients would use all of them.

use futures_util::future::join_all;

use crate::authority::{Authority, validity};
use crate::cluster::{Dialer, responds};
use crate::host::State;
use crate::{Error, Result, now, progress};

/// What runs at a peer URL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Found {
    Nothing,
    /// A server with a certificate of the new cluster's CA.
    SameCa,
    OtherServer,
}

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Proceed,
    Warn(Vec<String>),
    Reject(Vec<String>),
}

/// A host that has the address of a member receives its clients. At another address, the restore may be a rehearsal.
fn judge(own_url: &str, peers: &[(String, Found)]) -> Verdict {
    let others = |is_wanted: fn(Found) -> bool| -> Vec<String> {
        let found = peers.iter().filter(|(url, found)| url != own_url && is_wanted(*found));
        found.map(|(url, _)| url.clone()).collect()
    };
    let (trusted, running) = (others(|it| it == Found::SameCa), others(|it| it != Found::Nothing));
    if !trusted.is_empty() && peers.iter().any(|(url, _)| url == own_url) {
        Verdict::Reject(trusted)
    } else if running.is_empty() {
        Verdict::Proceed
    } else {
        Verdict::Warn(running)
    }
}

/// Fails if the new member would share clients with another cluster. `urls` are the peer URLs in the backup.
pub(crate) async fn check(authority: &Authority, state: &State, mut urls: Vec<String>) -> Result<()> {
    let certificates = authority.issue_for_host(&state.holder(), &validity(now(), state.policy.lifetime))?;
    let (dialer, own) =
        (Dialer::in_memory(&certificates.trust, &certificates.member)?, state.identity.peer_url());
    urls.sort();
    urls.dedup();
    let probe = async |url: String| {
        let found = if url == own || !responds(&url).await {
            Found::Nothing
        } else if dialer.chain(&url).await.is_some() {
            Found::SameCa
        } else {
            Found::OtherServer
        };
        (url, found)
    };
    match judge(&own, &join_all(urls.into_iter().map(probe)).await) {
        Verdict::Proceed => {}
        Verdict::Warn(urls) => progress(&format!(
            "Warning: a server is running at {}, where the backup's cluster had a member. This restore creates a \
             separate cluster. Unless this is a rehearsal, stop that server, or join it with etcdctl setup join.",
            urls.join(", ")
        )),
        Verdict::Reject(urls) => return Err(Error::SecondCluster { urls: urls.join(", ") }),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_members_address_beside_a_server_with_the_same_ca_is_rejected() {
        let judged = |own, found| judge(own, &[("a".into(), found), ("b".into(), Found::Nothing)]);
        assert_eq!(judged("b", Found::SameCa), Verdict::Reject(vec!["a".into()]));
        assert_eq!(judged("b", Found::OtherServer), Verdict::Warn(vec!["a".into()]));
        assert_eq!(judged("rehearsal", Found::SameCa), Verdict::Warn(vec!["a".into()]));
        assert_eq!(
            [judged("b", Found::Nothing), judged("a", Found::SameCa)],
            [Verdict::Proceed, Verdict::Proceed]
        );
    }
}
