//! A TCP connection to a host that may have several addresses.
//!
//! - The address family of the first address has a head start of 300 ms. Then the other family is tried in
//!   parallel, as in Go. So a network that drops all IPv6 packets costs only that much time.
//! - Within a family, the next address is tried after another 300 ms, or as soon as the one before has
//!   failed. Go gives each address a share of the total time. But Go also keeps the order of the name server,
//!   and the system's resolver does not.
//! - The first successful connection is used, and the other attempts are cancelled.
//! - All attempts to reach a host share its lookup: see [`crate::lookup`].

use std::fmt;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs};
use std::time::Duration;

use tokio::net::{TcpSocket, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

use crate::connection::io_text;
use crate::endpoint::split_host_port;
use crate::lookup::Lookups;

/// How long an attempt runs before the next one starts.
const HEAD_START: Duration = Duration::from_millis(300);
/// Maximum number of addresses that are tried per family.
const ADDRESSES_MAX: usize = 16;
/// Maximum number of attempts if the socket is connected to itself; see [`connect_one`].
const SELF_MAX: u32 = 3;

/// Why there is no connection. Each variant holds upstream's text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConnectError {
    /// The address is malformed, or its host cannot be resolved to a usable address.
    Address(String),
    /// The host is reachable, but nothing listens on the port.
    Refused(String),
    /// The deadline passed.
    TimedOut(String),
    /// Any other error of the operating system.
    Failed(String),
}

impl fmt::Display for ConnectError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address(text) | Self::Refused(text) | Self::TimedOut(text) | Self::Failed(text) => {
                f.write_str(text)
            }
        }
    }
}

impl std::error::Error for ConnectError {}

impl From<ConnectError> for String {
    fn from(error: ConnectError) -> String {
        error.to_string()
    }
}

/// Connects to `HOST:PORT` before a deadline, with TCP_NODELAY and keepalive enabled. `from` is the local
/// address to bind to. Only remote addresses of the same family are tried then.
///
/// # Errors
/// The failure of the first address, with Go's text.
pub async fn connect(address: &str, until: Instant, from: Option<IpAddr>) -> Result<TcpStream, ConnectError> {
    let Some((host, port)) = split_host_port(address) else {
        return Err(ConnectError::Address(format!("dial tcp: address {}", address_fault(address))));
    };
    // An empty host means this machine.
    let host = if host.is_empty() { Ipv4Addr::UNSPECIFIED.to_string() } else { host.to_owned() };
    let Ok(mut found) = timeout_at(until, look_up(&host, ask_system)).await else {
        return Err(ConnectError::TimedOut(format!("dial tcp: lookup {host}: i/o timeout")));
    };
    if found.is_empty() {
        return Err(ConnectError::Address(format!("dial tcp: lookup {host}: no such host")));
    }
    found.iter_mut().for_each(|address| address.set_port(port));
    connect_any(found, until, from).await
}

/// The lookups under way, by host.
static LOOKUPS: Lookups<String, Vec<SocketAddr>> = Lookups::none();

fn ask_system(host: &str) -> Vec<SocketAddr> {
    (host, 0).to_socket_addrs().map(Iterator::collect).unwrap_or_default()
}

/// The addresses of a host, without a port; none if they cannot be found.
async fn look_up(host: &str, ask: impl FnOnce(&str) -> Vec<SocketAddr> + Send + 'static) -> Vec<SocketAddr> {
    if let Ok(address) = host.parse::<IpAddr>() {
        return vec![SocketAddr::new(address, 0)];
    }
    LOOKUPS.find(host.to_owned(), move |host| ask(host)).await.unwrap_or_default()
}

/// Go's error text for an invalid address.
fn address_fault(address: &str) -> String {
    match address.rsplit_once(':') {
        None => format!("{address}: missing port in address"),
        Some((host, _)) if host.contains(':') && !host.starts_with('[') => {
            format!("{address}: too many colons in address")
        }
        Some((_, port)) => format!("{port}: invalid port"),
    }
}

async fn connect_any(
    mut found: Vec<SocketAddr>,
    until: Instant,
    from: Option<IpAddr>,
) -> Result<TcpStream, ConnectError> {
    if let Some(from) = from {
        found.retain(|address| address.is_ipv4() == from.is_ipv4() || address.ip().is_unspecified());
        if found.is_empty() {
            return Err(ConnectError::Address(format!(
                "dial tcp: address {}: no suitable address found",
                SocketAddr::new(from, 0)
            )));
        }
    }
    let is_ipv4 = found.first().is_some_and(SocketAddr::is_ipv4);
    let (leading, others): (Vec<SocketAddr>, Vec<SocketAddr>) =
        found.into_iter().partition(|address| address.is_ipv4() == is_ipv4);
    let first = in_turn(&leading, until, from);
    if others.is_empty() {
        return first.await;
    }
    tokio::pin!(first);
    let early = tokio::select! {
        result = &mut first => Some(result),
        () = sleep(HEAD_START) => None,
    };
    let other = in_turn(&others, until, from);
    tokio::pin!(other);
    // If both families fail, the error of the first one is returned.
    let result = match early {
        Some(result) => result,
        None => tokio::select! {
            result = &mut first => result,
            result = &mut other => return match result {
                Ok(stream) => Ok(stream),
                Err(_) => first.await,
            },
        },
    };
    match result {
        Ok(stream) => Ok(stream),
        Err(why) => other.await.map_err(|_| why),
    }
}

/// Tries the addresses of one family, each [`HEAD_START`] after the one before.
async fn in_turn(
    addresses: &[SocketAddr],
    until: Instant,
    from: Option<IpAddr>,
) -> Result<TcpStream, ConnectError> {
    let mut waiting = addresses.iter().copied().take(ADDRESSES_MAX).enumerate();
    let mut under_way = JoinSet::new();
    let mut failures = Vec::new();
    loop {
        if let Some((nth, address)) = waiting.next() {
            under_way.spawn(async move { (nth, attempt(address, until, from).await) });
        }
        tokio::select! {
            ended = under_way.join_next() => match ended {
                Some(Ok((_, Ok(stream)))) => return Ok(stream),
                Some(Ok((nth, Err(why)))) => failures.push((nth, why)),
                Some(Err(_)) => {}
                // The failure of the first address is the most useful one.
                None => {
                    let first = failures.into_iter().min_by_key(|(nth, _)| *nth);
                    return Err(first.map_or(ConnectError::Failed(String::new()), |(_, why)| why));
                }
            },
            () = sleep(HEAD_START), if waiting.len() > 0 => {}
        }
    }
}

async fn attempt(
    address: SocketAddr,
    until: Instant,
    from: Option<IpAddr>,
) -> Result<TcpStream, ConnectError> {
    let text = |why: &str| {
        let source = from.map(|from| format!("{}->", SocketAddr::new(from, 0))).unwrap_or_default();
        format!("dial tcp {source}{address}: {why}")
    };
    match timeout_at(until, connect_one(address, from)).await {
        Ok(Ok(stream)) => Ok(stream),
        Ok(Err((step, error))) => {
            let text = text(&format!("{step}: {}", io_text(&error)));
            Err(match error.kind() {
                io::ErrorKind::ConnectionRefused => ConnectError::Refused(text),
                io::ErrorKind::TimedOut => ConnectError::TimedOut(text),
                _ => ConnectError::Failed(text),
            })
        }
        Err(_) => Err(ConnectError::TimedOut(text("i/o timeout"))),
    }
}

/// The error contains the name of the step that failed.
async fn connect_one(
    address: SocketAddr,
    from: Option<IpAddr>,
) -> Result<TcpStream, (&'static str, io::Error)> {
    for _ in 0..SELF_MAX {
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() };
        let socket = socket.map_err(|error| ("socket", error))?;
        let prepared = socket.set_keepalive(true).and_then(|()| socket.set_nodelay(true));
        prepared.map_err(|error| ("setsockopt", error))?;
        if let Some(from) = from {
            socket.bind(SocketAddr::new(from, 0)).map_err(|error| ("bind", error))?;
        }
        let stream = socket.connect(address).await.map_err(|error| ("connect", error))?;
        // If no process listens on a port of this machine, the system may choose that same port as the local
        // one. The socket is then connected to itself, and would block the port for the process that is going
        // to listen on it.
        if stream.local_addr().ok() != stream.peer_addr().ok() {
            return Ok(stream);
        }
    }
    Err(("connect", io::ErrorKind::ConnectionRefused.into()))
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream as Blocking};
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::sync::{Arc, Mutex};

    use super::*;

    /// A listener that drops every packet, because its queue is full and no connection is accepted.
    struct Dead {
        listener: socket2::Socket,
        _queued: Vec<socket2::Socket>,
    }

    impl Dead {
        fn on(address: SocketAddr) -> Dead {
            let socket = |address: SocketAddr| {
                socket2::Socket::new(socket2::Domain::for_address(address), socket2::Type::STREAM, None)
                    .unwrap()
            };
            let listener = socket(address);
            listener.bind(&address.into()).unwrap();
            listener.listen(0).unwrap();
            let at = listener.local_addr().unwrap();
            let queued = (0..4).map(|_| {
                let queued = socket(address);
                queued.set_nonblocking(true).unwrap();
                let _under_way = queued.connect(&at);
                queued
            });
            let queued = queued.collect();
            let dead = Dead { listener, _queued: queued };
            let refused = Blocking::connect_timeout(&dead.at(), Duration::from_millis(100)).unwrap_err();
            assert_eq!(refused.kind(), io::ErrorKind::TimedOut, "the queue is full");
            dead
        }

        fn at(&self) -> SocketAddr {
            self.listener.local_addr().unwrap().as_socket().unwrap()
        }
    }

    fn alive(host: &str) -> (TcpListener, SocketAddr) {
        let listener = TcpListener::bind((host, 0)).unwrap();
        let at = listener.local_addr().unwrap();
        (listener, at)
    }

    /// A port on which no process listens.
    fn refusing(host: &str) -> SocketAddr {
        alive(host).1
    }

    /// The address that was reached or the error, and the time that it took in milliseconds.
    async fn dial(
        found: &[SocketAddr],
        limit: Duration,
        from: Option<&str>,
    ) -> (Result<SocketAddr, String>, u128) {
        let begun = Instant::now();
        let from = from.map(|from| from.parse().unwrap());
        let stream = connect_any(found.to_vec(), begun + limit, from).await;
        (stream.map(|stream| stream.peer_addr().unwrap()).map_err(String::from), begun.elapsed().as_millis())
    }

    const LONG: Duration = Duration::from_secs(20);

    /// Each attempt to reach a host whose name servers were silent took a worker thread until these gave up. There
    /// are eight, so that members could not find each other either while one of them was down.
    #[tokio::test]
    async fn attempts_to_reach_a_host_share_its_lookup() {
        let (end, silence) = std::sync::mpsc::channel::<()>();
        let (silence, begun) = (Arc::new(Mutex::new(silence)), Arc::new(AtomicUsize::new(0)));
        let at: SocketAddr = "192.0.2.7:0".parse().unwrap();
        let ask = || {
            let (silence, begun) = (silence.clone(), begun.clone());
            move |_: &str| {
                begun.fetch_add(1, Ordering::SeqCst);
                let _over = silence.lock().unwrap().recv();
                vec![at]
            }
        };
        for _ in 0..20 {
            let attempt = tokio::time::timeout(Duration::from_millis(5), look_up("silent.test", ask()));
            assert!(attempt.await.is_err());
        }
        assert!(begun.load(Ordering::SeqCst) <= 1);
        drop(end);
        assert_eq!(look_up("silent.test", ask()).await, [at]);
    }

    #[tokio::test]
    async fn the_other_family_starts_after_300_ms() {
        let dead = Dead::on("[::1]:0".parse().unwrap());
        let (_listener, at) = alive("127.0.0.1");
        let (reached, ms) = dial(&[dead.at(), at], LONG, None).await;
        assert_eq!(reached, Ok(at));
        assert!((300..10_000).contains(&ms), "{ms}");
        let dead = Dead::on("127.0.0.1:0".parse().unwrap());
        let (_listener, at) = alive("::1");
        let (reached, ms) = dial(&[dead.at(), at], LONG, None).await;
        assert_eq!(reached, Ok(at));
        assert!((300..10_000).contains(&ms), "{ms}");
    }

    #[tokio::test]
    async fn a_refusal_does_not_wait_for_the_head_start() {
        let (_listener, at) = alive("127.0.0.1");
        for refused in [vec![refusing("::1")], vec![refusing("127.0.0.1"), refusing("127.0.0.2")]] {
            let found = [refused, vec![at]].concat();
            let mut quickest = u128::MAX;
            // A busy machine delays some attempts, but not all.
            for _ in 0..3 {
                let (reached, ms) = dial(&found, LONG, None).await;
                assert_eq!(reached, Ok(at));
                quickest = quickest.min(ms);
            }
            assert!(quickest < 250, "{quickest}");
        }
    }

    #[tokio::test]
    async fn a_dead_address_holds_up_its_own_family_for_a_moment() {
        let dead = [Dead::on("127.0.0.3:0".parse().unwrap()), Dead::on("127.0.0.4:0".parse().unwrap())];
        let (_listener, at) = alive("127.0.0.1");
        let mut quickest = u128::MAX;
        // A busy machine delays some attempts, but not all.
        for _ in 0..3 {
            let (reached, ms) = dial(&[dead[0].at(), dead[1].at(), at], LONG, None).await;
            assert_eq!(reached, Ok(at));
            quickest = quickest.min(ms);
        }
        assert!((600..1800).contains(&quickest), "{quickest}");
        let (reached, ms) = dial(&[dead[0].at(), dead[1].at()], Duration::from_secs(1), None).await;
        assert_eq!(reached, Err(format!("dial tcp {}: i/o timeout", dead[0].at())));
        assert!((900..10_000).contains(&ms), "{ms}");
    }

    #[tokio::test]
    async fn the_first_family_says_why() {
        let (first, other) = (refusing("127.0.0.1"), refusing("::1"));
        let (reached, _) = dial(&[first, other], LONG, None).await;
        assert_eq!(reached, Err(format!("dial tcp {first}: connect: connection refused")));
        let (reached, _) = dial(&[other, first], LONG, None).await;
        assert_eq!(reached, Err(format!("dial tcp {other}: connect: connection refused")));
    }

    #[tokio::test]
    async fn a_source_is_used_and_leaves_its_own_family() {
        let (listener, at) = alive("127.0.0.1");
        let (_other, elsewhere) = alive("::1");
        let (reached, _) = dial(&[elsewhere, at], LONG, Some("127.0.0.7")).await;
        assert_eq!(reached, Ok(at));
        assert_eq!(listener.accept().unwrap().1.ip().to_string(), "127.0.0.7");
        let (reached, _) = dial(&[elsewhere], LONG, Some("127.0.0.7")).await;
        assert_eq!(reached, Err("dial tcp: address 127.0.0.7:0: no suitable address found".to_owned()));
        let closed = refusing("127.0.0.1");
        let (reached, _) = dial(&[closed], LONG, Some("127.0.0.7")).await;
        assert_eq!(reached, Err(format!("dial tcp 127.0.0.7:0->{closed}: connect: connection refused")));
    }

    #[tokio::test]
    async fn addresses_that_are_none_are_named() {
        let until = Instant::now() + LONG;
        for (address, why) in [
            ("localhost", "dial tcp: address localhost: missing port in address"),
            ("::1:2379", "dial tcp: address ::1:2379: too many colons in address"),
            ("a:x", "dial tcp: address x: invalid port"),
            ("nowhere.invalid:1", "dial tcp: lookup nowhere.invalid: no such host"),
        ] {
            assert_eq!(connect(address, until, None).await.unwrap_err().to_string(), why);
        }
    }
}
