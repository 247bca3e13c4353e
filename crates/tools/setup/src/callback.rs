//! Checks that a voter would admit this host, and can connect to its peer port.
//!
//! Other members may connect to that port at any time, for example while they look for a lost member at the same
//! address. A connection is therefore attributed by the certificate that it presents.

use std::io;
use std::net::IpAddr;

use autopilot::Refusal;
use cli::check::Check;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use pki::leaf::Leaf;
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use crate::cluster::Dialer;
use crate::host::State;
use crate::{Address, Error, Result};

/// Further connections are not accepted, and the check then counts as not made.
const CALLERS_MAX: usize = 512;

/// A connection to the peer port.
struct Caller {
    source: IpAddr,
    /// `None` unless the handshake has succeeded.
    leaf: Option<Leaf>,
}

impl Caller {
    fn is_member_at(&self, url: &str) -> bool {
        let is_certified = |leaf: &Leaf| {
            crate::check::hosts(url).iter().any(|host| leaf.check_host(&host.to_string()).is_ok())
        };
        self.leaf.as_ref().is_some_and(is_certified)
    }

    /// A member rejects a peer that connects from an address which its certificate lacks. That happens where IPv4 and
    /// IPv6 are mixed, and on hosts with several networks.
    fn has_certified_source(&self) -> bool {
        self.leaf.as_ref().is_some_and(|leaf| {
            let mut names = leaf.dns_names.iter().filter_map(|name| name.parse::<Address>().ok());
            leaf.check_host(&self.source.to_string()).is_ok() || names.any(|name| name.leads_to(self.source))
        })
    }
}

/// What the connections to the peer port show about one voter.
#[derive(Debug, PartialEq, Eq)]
enum Callback {
    Connected,
    /// It has connected from an address that its certificate lacks.
    WrongSource(IpAddr),
    /// None of the connections was its own.
    Missing,
    /// One of the connections may have been its own.
    Unidentified,
}

fn attribute(callers: &[Caller], voter: &str, members: &[String]) -> Callback {
    let own: Vec<&Caller> = callers.iter().filter(|it| it.is_member_at(voter)).collect();
    let is_known = |it: &Caller| members.iter().any(|url| it.is_member_at(url));
    match own.iter().find(|it| !it.has_certified_source()) {
        Some(caller) => Callback::WrongSource(caller.source),
        None if !own.is_empty() => Callback::Connected,
        None if callers.len() < CALLERS_MAX && callers.iter().all(is_known) => Callback::Missing,
        None => Callback::Unidentified,
    }
}

/// The subject of the check for the voter at `url`.
pub(crate) fn subject(state: &State, url: &str) -> String {
    format!("the connection from {url} to {}", state.identity.peer_url())
}

/// Sends a dry run of the member's request. As its last check, the voter connects to the new peer URL, and that
/// connection shows that the port is open.
pub(crate) async fn check_admission(dialer: &Dialer, state: &State, url: &str) -> Result<Check> {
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
    let Some(acceptor) = dialer.acceptor() else {
        return Ok(Check::not_checked(subject(state, url), "this host's certificates cannot be read"));
    };
    let mut callers = Vec::new();
    // The member that is about to be moved or replaced may hold the port.
    let listener = TcpListener::bind((state.listen, state.identity.peer_port)).await;
    let refusal = match &listener {
        Ok(listener) => tokio::select! {
            refusal = dialer.refusal(url, &request) => refusal?,
            never = record(listener, &acceptor, &mut callers) => match never {},
        },
        Err(_) => dialer.refusal(url, &request).await?,
    };
    let callback = listener.map(|_| attribute(&callers, url, &state.cluster.peer_urls()));
    Ok(match judge(refusal, callback, url, &own)? {
        None => Check::passed(subject(state, url)),
        Some(reason) => Check::not_checked(subject(state, url), reason),
    })
}

/// Why the connection from the voter at `url` was not checked, if it was not. `callback` fails if the port is in use.
fn judge(
    refusal: Option<Refusal>,
    callback: io::Result<Callback>,
    url: &str,
    own: &str,
) -> Result<Option<String>> {
    let reason = match (refusal, callback) {
        (_, Ok(Callback::WrongSource(source))) => {
            return Err(Error::VoterSource { url: url.to_owned(), source });
        }
        (Some(refusal), ..) if !matches!(refusal, Refusal::Unreachable | Refusal::Busy) => {
            return Err(Error::Rejected { refusal });
        }
        (_, Ok(Callback::Connected)) => return Ok(None),
        (_, Err(error)) => format!(
            "cannot listen on the peer port: {error}. If this host's member holds the port, stop it to include this check"
        ),
        (None, ..) => "that member runs without autopilot, so it does not connect on request".to_owned(),
        // Members that join at the same time wait for their turn.
        (Some(Refusal::Busy), ..) => "another member is joining".to_owned(),
        (_, Ok(Callback::Missing)) => {
            return Err(Error::NoCallback { from: url.to_owned(), to: own.to_owned() });
        }
        (_, Ok(Callback::Unidentified)) => {
            "a connection has arrived, but without that member's certificate".to_owned()
        }
    };
    Ok(Some(reason))
}

/// Records connections until it is dropped. Each is closed only once it is recorded, so before the voter responds.
async fn record(
    listener: &TcpListener,
    acceptor: &TlsAcceptor,
    callers: &mut Vec<Caller>,
) -> std::convert::Infallible {
    let mut handshakes = FuturesUnordered::new();
    for _ in 0..2 * CALLERS_MAX {
        tokio::select! {
            Ok((socket, source)) = listener.accept(), if callers.len() < CALLERS_MAX => {
                let (index, handshake) = (callers.len(), acceptor.accept(socket));
                callers.push(Caller { source: source.ip().to_canonical(), leaf: None });
                handshakes.push(async move { (index, handshake.await) });
            }
            Some((index, result)) = handshakes.next() => {
                let chain = result.as_ref().ok().and_then(|stream| stream.get_ref().1.peer_certificates());
                callers[index].leaf = chain.and_then(|chain| Leaf::parse(chain.first()?));
            }
            else => break,
        }
    }
    std::future::pending().await
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(number: u8, source: u8) -> Caller {
        let addresses = vec![IpAddr::from([10, 0, 0, number])];
        Caller {
            source: IpAddr::from([10, 0, 0, source]),
            leaf: Some(Leaf { addresses, has_names: true, ..Leaf::default() }),
        }
    }

    #[test]
    fn a_voter_is_judged_only_by_its_own_connections() {
        let members = [1, 2].map(|number| format!("https://10.0.0.{number}:2380"));
        let first = |callers: &[Caller]| attribute(callers, &members[0], &members);
        let stranger = || Caller { leaf: None, ..member(9, 9) };
        assert_eq!(first(&[member(2, 2), stranger(), member(1, 1)]), Callback::Connected);
        assert_eq!(first(&[member(2, 7), member(1, 1)]), Callback::Connected);
        assert_eq!(first(&[member(2, 2), member(1, 7)]), Callback::WrongSource([10, 0, 0, 7].into()));
        assert_eq!(first(&[member(2, 2), member(2, 7)]), Callback::Missing);
        assert_eq!(first(&[]), Callback::Missing);
        assert_eq!(first(&[member(2, 2), stranger()]), Callback::Unidentified);
    }

    #[test]
    fn only_a_connection_from_the_voter_passes() {
        let verdict = |refusal, callback| judge(refusal, callback, "voter", "own");
        let unreachable = || Some(Refusal::Unreachable);
        assert!(matches!(verdict(unreachable(), Ok(Callback::Connected)), Ok(None)));
        assert!(matches!(verdict(unreachable(), Ok(Callback::Missing)), Err(Error::NoCallback { .. })));
        assert!(matches!(
            verdict(Some(Refusal::Alive), Ok(Callback::Connected)),
            Err(Error::Rejected { .. })
        ));
        for (refusal, callback) in [
            (unreachable(), Err(io::ErrorKind::AddrInUse.into())),
            (unreachable(), Ok(Callback::Unidentified)),
            (Some(Refusal::Busy), Ok(Callback::Missing)),
            (None, Ok(Callback::Missing)),
        ] {
            assert!(matches!(verdict(refusal, callback), Ok(Some(_))));
        }
    }
}
