//! Checks that a peer's address matches its certificate: addresses are compared, and host names are looked up
//! in both directions, as in etcd.
//! All connections of a peer share the lookup under way. An earlier match applies for as long as the lookup of the name
//! that matched is failing.

use std::net::{IpAddr, SocketAddr};
use std::pin::pin;

use client::lookup::Lookups;
use client::srv::{self, LookupError, Resolver};
use pki::leaf::Leaf;
use tokio::time::{Instant, timeout};

use crate::last_known::{LOOKUP_WAIT, LastKnown};

/// Whether an address has one of the names in a certificate, or why that is not known.
type Found = Result<bool, LookupError>;
/// An address, and the names in its certificate.
type Asked = (IpAddr, Vec<String>);

/// The name through which an address matched its certificate.
#[derive(Clone)]
struct Match {
    name: String,
    /// It came from a reverse lookup.
    is_reverse: bool,
}

/// The lookups under way.
static LOOKUPS: Lookups<Asked, Found> = Lookups::none();
/// The addresses that matched their names when DNS last responded.
static MATCHED: LastKnown<Asked, Match> = LastKnown::new();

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

fn ask_system(asked: &Asked) -> Found {
    is_host_of(asked, srv::names_of, Resolver::addresses_of)
}

async fn look_up(asked: Asked, ask: impl FnOnce(&Asked) -> Found + Send + 'static) -> Found {
    let is_matched = || MATCHED.get(&asked, Instant::now()).is_some();
    let mut lookup = pin!(LOOKUPS.find(asked.clone(), ask));
    let found = match timeout(LOOKUP_WAIT, &mut lookup).await {
        Ok(found) => found,
        Err(_) if is_matched() => return Ok(true),
        Err(_) => lookup.await,
    };
    match found {
        Some(Err(_)) if is_matched() => Ok(true),
        found => found.unwrap_or(Ok(false)),
    }
}

/// Whether one of the names in a certificate is that of an address. Updates [`MATCHED`] after each response, because
/// callers may not wait for the rest.
fn is_host_of(
    asked: &Asked,
    reverse: impl FnOnce(IpAddr) -> Result<Vec<String>, LookupError>,
    forward: impl Fn(Resolver, &str) -> Result<Vec<SocketAddr>, LookupError>,
) -> Found {
    let (remote, names) = asked;
    let has_remote = |resolver, name: &str| {
        forward(resolver, name).map(|found| found.iter().any(|address| address.ip() == *remote))
    };
    let accept = |name: &str, is_reverse| {
        MATCHED.insert(asked.clone(), Match { name: name.to_owned(), is_reverse }, Instant::now());
        Ok(true)
    };
    // The name that matched comes first, so that no unrelated failure can hide that it has moved.
    let earlier = MATCHED.get(asked, Instant::now());
    if let Some(Match { name, is_reverse }) = &earlier {
        let found = match has_remote(Resolver::Builtin, name) {
            Err(LookupError::Failed(_)) => has_remote(Resolver::System, name),
            found => found,
        };
        match found {
            Ok(true) if !is_reverse => return accept(name, false),
            // A search domain that always fails must not keep the address of a deleted name accepted.
            Ok(false) | Err(LookupError::NotFound(_) | LookupError::Ambiguous(_)) => MATCHED.remove(asked),
            Ok(true) | Err(LookupError::Failed(_)) => {}
        }
    }
    let (wildcards, names): (Vec<&str>, Vec<&str>) =
        names.iter().map(String::as_str).partition(|name| name.starts_with("*."));
    let is_named = |found: &String| {
        names.contains(&found.as_str()) || wildcards.iter().any(|pattern| found.ends_with(&pattern[1..]))
    };
    let found = reverse(*remote);
    if let Some(name) = found.iter().flatten().find(|name| is_named(name)) {
        return accept(name, true);
    }
    let mut failed = found.err();
    if earlier.is_some_and(|earlier| earlier.is_reverse)
        && !failed.as_ref().is_some_and(LookupError::is_failure)
    {
        MATCHED.remove(asked);
    }
    for name in &names {
        match has_remote(Resolver::Builtin, name) {
            Ok(true) => return accept(name, false),
            Ok(false) => {}
            Err(error) => failed = Some(error),
        }
    }
    if let Some(name) = names.iter().find(|name| has_remote(Resolver::System, name) == Ok(true)) {
        return accept(name, false);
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
        let why = LookupError::NotFound("lookup 192.0.2.1: no such host".into());
        let check =
            |found, given: &[&str]| is_host_of(&(remote, names(given)), |_| found, |_, _| Err(why.clone()));
        assert_eq!(check(found(), &["*.etcd.test"]), Ok(true));
        assert_eq!(check(found(), &["*.x.test", "node-7"]), Ok(true));
        assert_eq!(check(found(), &["*.x.test"]), Ok(false));
        assert_eq!(check(Err(why.clone()), &["*.x.test"]), Err(why.clone()));
    }

    #[tokio::test]
    async fn a_match_outlasts_only_a_failure_of_its_own_name() {
        let failure = || LookupError::Failed("server misbehaving".into());
        let at = |address: &str| Ok(vec![SocketAddr::new(address.parse().unwrap(), 0)]);
        let is_accepted = async |address: &str, own: Result<Vec<SocketAddr>, LookupError>| {
            let asked = (address.parse().unwrap(), vec!["own.test".into(), "node".into(), "*.test".into()]);
            let forward = |_, name: &str| if name == "own.test" { own.clone() } else { Err(failure()) };
            let found = is_host_of(&asked, |_| Err(failure()), forward);
            look_up(asked, |_| found).await == Ok(true)
        };
        for change in [at("192.0.2.9"), Err(LookupError::NotFound("no such host".into()))] {
            assert!(is_accepted("192.0.2.1", at("192.0.2.1")).await);
            assert!(is_accepted("192.0.2.1", Err(failure())).await);
            assert!(!is_accepted("192.0.2.2", Err(failure())).await);
            assert!(!is_accepted("192.0.2.1", change).await);
            assert!(!is_accepted("192.0.2.1", Err(failure())).await);
        }
    }
}
