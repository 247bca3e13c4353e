//! Checks that a peer's address matches its certificate: addresses are compared, and host names are looked up
//! in both directions, as in etcd.
//! All connections of a peer share the lookup under way. While DNS is failing, the last result for the same address and
//! names applies.

use std::net::{IpAddr, SocketAddr};

use client::lookup::Lookups;
use client::srv::{self, LookupError, Resolver};
use pki::leaf::Leaf;
use tokio::time::{Instant, timeout};

use crate::last_known::{LOOKUP_WAIT, LastKnown};

/// Whether an address has one of the names in a certificate, or why that is not known.
type Found = Result<bool, LookupError>;
/// An address, and the names in its certificate.
type Asked = (IpAddr, Vec<String>);

/// The lookups under way.
static LOOKUPS: Lookups<Asked, Found> = Lookups::none();
/// The addresses that matched their names when DNS last responded.
static MATCHED: LastKnown<Asked, ()> = LastKnown::new();

/// Checks the certificate of a peer at `remote`; the error is etcd's text. A certificate without names
/// passes.
pub(crate) async fn check(leaf: &Leaf, remote: IpAddr) -> Result<(), String> {
    if !leaf.addresses.is_empty() {
        match leaf.check_host(&remote.to_string()) {
            Ok(()) => return Ok(()),
            Err(error) if leaf.dns_names.is_empty() => return Err(error),
            Err(_) => {}
        }
    }
    if leaf.dns_names.is_empty() {
        return Ok(());
    }
    let why = match look_up((remote, leaf.dns_names.clone()), ask_system).await {
        Ok(true) => return Ok(()),
        Ok(false) => String::new(),
        Err(error) => format!(" ({error})"),
    };
    let names: Vec<String> = leaf.dns_names.iter().map(|name| format!("{name:?}")).collect();
    Err(format!("tls: \"{remote}\" does not match any of DNSNames [{}]{why}", names.join(" ")))
}

fn ask_system((remote, names): &Asked) -> Found {
    is_host_of(*remote, srv::names_of(*remote), names)
}

async fn look_up(asked: Asked, ask: impl FnOnce(&Asked) -> Found + Send + 'static) -> Found {
    // The lookup records its own result, because it may finish after every caller has stopped waiting.
    let lookup = LOOKUPS.find(asked.clone(), |asked| {
        let found = ask(asked);
        match found {
            Ok(true) => MATCHED.insert(asked.clone(), (), Instant::now()),
            Ok(false) | Err(LookupError::NotFound(_)) => MATCHED.remove(asked),
            Err(LookupError::Failed(_)) => {}
        }
        found
    });
    if MATCHED.get(&asked, Instant::now()).is_none() {
        return lookup.await.unwrap_or(Ok(false));
    }
    match timeout(LOOKUP_WAIT, lookup).await {
        Ok(Some(Err(LookupError::Failed(_)))) | Err(_) => Ok(true),
        Ok(found) => found.unwrap_or(Ok(false)),
    }
}

/// Whether one of the names in a certificate is that of an address, which has the names `found`.
fn is_host_of(remote: IpAddr, found: Result<Vec<String>, LookupError>, names: &[String]) -> Found {
    let (wildcards, names): (Vec<&str>, Vec<&str>) =
        names.iter().map(String::as_str).partition(|name| name.starts_with("*."));
    let is_named = |found: &String| {
        names.contains(&found.as_str()) || wildcards.iter().any(|pattern| found.ends_with(&pattern[1..]))
    };
    let mut failed = match found {
        Ok(found) if found.iter().any(is_named) => return Ok(true),
        Ok(_) => None,
        Err(why) => Some(why),
    };
    // Many networks have no working reverse zone. That is an outage only for wildcards, which depend on it.
    if wildcards.is_empty() {
        failed = failed.map(|error| LookupError::NotFound(error.to_string()));
    }
    let has_remote = |addresses: Vec<SocketAddr>| addresses.iter().any(|address| address.ip() == remote);
    for name in &names {
        match Resolver::Builtin.addresses_of(name).map(has_remote) {
            Ok(true) => return Ok(true),
            Ok(false) => {}
            Err(error) => failed = Some(error.after(failed)),
        }
    }
    if names.iter().any(|name| Resolver::System.addresses_of(name).is_ok_and(has_remote)) {
        return Ok(true);
    }
    failed.map_or(Ok(false), Err)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Duration;

    use parking_lot::Mutex;

    use super::*;

    /// While a name server was silent, each connection of a peer took one of eight workers for seconds. With a few
    /// peers there were more connections than that. All of them ran into the time-out, and so did those that followed.
    #[tokio::test]
    async fn connections_of_a_peer_share_its_lookup() {
        let (end, silence) = std::sync::mpsc::channel::<()>();
        let (silence, begun) = (Arc::new(Mutex::new(silence)), Arc::new(AtomicUsize::new(0)));
        let ask = || {
            let (silence, begun) = (silence.clone(), begun.clone());
            move |_: &Asked| -> Found {
                begun.fetch_add(1, Ordering::SeqCst);
                let _over = silence.lock().recv();
                Ok(true)
            }
        };
        let asked: Asked = ("192.0.2.7".parse().unwrap(), vec!["silent.test".into()]);
        for _ in 0..20 {
            let attempt = tokio::time::timeout(Duration::from_millis(5), look_up(asked.clone(), ask()));
            assert!(attempt.await.is_err());
        }
        assert!(begun.load(Ordering::SeqCst) <= 1);
        drop(end);
        assert_eq!(look_up(asked, ask()).await, Ok(true));
    }

    #[tokio::test]
    async fn addresses_and_names_are_compared_as_in_etcd() {
        let local: IpAddr = "127.0.0.1".parse().unwrap();
        let leaf = |addresses: &[&str], names: &[&str]| Leaf {
            addresses: addresses.iter().map(|address| address.parse().unwrap()).collect(),
            dns_names: names.iter().map(ToString::to_string).collect(),
            ..Leaf::default()
        };
        assert_eq!(check(&leaf(&[], &[]), local).await, Ok(()));
        assert_eq!(check(&leaf(&["127.0.0.1"], &["no..where"]), local).await, Ok(()));
        assert_eq!(check(&leaf(&["10.9.8.7"], &["localhost"]), local).await, Ok(()));
        assert_eq!(
            check(&leaf(&["10.9.8.7"], &[]), local).await.unwrap_err(),
            "x509: certificate is valid for 10.9.8.7, not 127.0.0.1"
        );
        assert_eq!(
            check(&leaf(&[], &["no..where"]), local).await.unwrap_err(),
            "tls: \"127.0.0.1\" does not match any of DNSNames [\"no..where\"] (lookup no..where: no such host)"
        );
    }

    /// Only the first name of an address used to count, so that a member with several was refused.
    #[test]
    fn any_name_of_an_address_may_match() {
        let remote: IpAddr = "192.0.2.1".parse().unwrap();
        let names = |names: &[&str]| names.iter().map(ToString::to_string).collect::<Vec<_>>();
        let found = || Ok(names(&["node-7", "m1.etcd.test"]));
        assert_eq!(is_host_of(remote, found(), &names(&["*.etcd.test"])), Ok(true));
        assert_eq!(is_host_of(remote, found(), &names(&["*.x.test", "node-7"])), Ok(true));
        assert_eq!(is_host_of(remote, found(), &names(&["*.x.test"])), Ok(false));
        let why = LookupError::NotFound("lookup 192.0.2.1: no such host".into());
        assert_eq!(is_host_of(remote, Err(why.clone()), &names(&["*.x.test"])), Err(why));
    }

    #[tokio::test]
    async fn a_match_outlasts_a_dns_failure_but_not_a_mismatch() {
        let failure = || Err(LookupError::Failed("server misbehaving".into()));
        let check = async |address: &str, found: Found| {
            let asked = (address.parse().unwrap(), vec!["outage.test".to_owned()]);
            let result = look_up(asked.clone(), |_| found).await;
            // On a busy machine, the lookup may still be running.
            LOOKUPS.find(asked, |_| Ok(false)).await;
            result
        };
        assert_eq!(check("192.0.2.1", Ok(true)).await, Ok(true));
        assert_eq!(check("192.0.2.1", failure()).await, Ok(true));
        assert_eq!(check("192.0.2.2", failure()).await, failure());
        drop(check("192.0.2.1", Ok(false)).await);
        assert_eq!(check("192.0.2.1", failure()).await, failure());
    }
}
