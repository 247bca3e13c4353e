//! Binding the addresses of listen URLs.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::net::UnixListener;

use api::url::Address;
use gotext::os_words;

/// A bound, non-blocking socket.
#[derive(Debug)]
pub enum Listener {
    /// A TCP socket.
    Tcp(std::net::TcpListener),
    /// A Unix domain socket.
    Unix(UnixListener),
}

/// An address cannot be resolved or bound. It holds upstream's text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BindError(pub String);

impl From<BindError> for String {
    fn from(error: BindError) -> String {
        error.0
    }
}

/// Options of listening sockets.
#[derive(Clone, Copy, Debug, Default)]
pub struct SocketOptions {
    /// Sets `SO_REUSEPORT`.
    pub reuse_port: bool,
}

/// Most connections that the kernel queues until they are accepted. It lowers this to `net.core.somaxconn`, which Go uses.
const BACKLOG: i32 = i32::MAX;

/// Binds one URL; the error has the text that Go gives it.
pub fn bind(url: &Address, options: SocketOptions) -> Result<Listener, BindError> {
    bind_url(url, options).map_err(BindError)
}

fn bind_url(url: &Address, options: SocketOptions) -> Result<Listener, String> {
    if url.is_unix() {
        return bind_unix(&url.host);
    }
    // Without a port the system chooses one.
    let port: u16 = match url.host.rsplit_once(':') {
        Some((_, "")) | None => 0,
        Some((_, port)) => port.parse().map_err(|_| format!("listen tcp: address {port}: invalid port"))?,
    };
    let (address, shown) = match url.hostname() {
        // A proxy may be given a port alone.
        "" => ((Ipv4Addr::UNSPECIFIED, port).into(), format!(":{port}")),
        name => {
            let address = look_up(name, port)?;
            (address, address.to_string())
        }
    };
    let socket = listen(widened(address, is_dual), options);
    Ok(Listener::Tcp(socket.map_err(|why| format!("listen tcp {shown}: {why}"))?.into()))
}

/// The first address of a name, with IPv4 before IPv6, as in Go. `localhost` works even without a hosts file,
/// as in a container image that holds only this program.
fn look_up(name: &str, port: u16) -> Result<SocketAddr, String> {
    let found = crate::srv::addresses_of(name, port).or_else(|error| match name {
        "localhost" => Ok(vec![(Ipv4Addr::LOCALHOST, port).into()]),
        _ => Err(format!("listen tcp: {error}")),
    })?;
    found
        .into_iter()
        .min_by_key(SocketAddr::is_ipv6)
        .ok_or_else(|| format!("listen tcp: lookup {name}: no such host"))
}

/// As in Go, `0.0.0.0` stands for all addresses, those of IPv6 too, if the system has them.
fn widened(address: SocketAddr, is_dual: impl FnOnce() -> bool) -> SocketAddr {
    match address.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() && is_dual() => (Ipv6Addr::UNSPECIFIED, address.port()).into(),
        _ => address,
    }
}

/// Whether a socket of IPv6 can take connections of IPv4 as well. This is tried out, as in Go: there may be
/// no IPv6, or this process may not use it.
fn is_dual() -> bool {
    listen((Ipv4Addr::LOCALHOST.to_ipv6_mapped(), 0).into(), SocketOptions::default()).is_ok()
}

/// The error names the step that failed, as Go does.
fn listen(address: SocketAddr, options: SocketOptions) -> Result<socket2::Socket, String> {
    let domain = socket2::Domain::for_address(address);
    let socket = socket2::Socket::new(domain, socket2::Type::STREAM, Some(socket2::Protocol::TCP))
        .map_err(|error| format!("socket: {}", os_words(&error)))?;
    let set_up = || -> std::io::Result<()> {
        // Go sets this on every listener. Otherwise a restart would fail until the system has forgotten old
        // connections.
        socket.set_reuse_address(true)?;
        if options.reuse_port {
            socket.set_reuse_port(true)?;
        }
        if address.is_ipv6() {
            socket.set_only_v6(false)?;
        }
        socket.set_nonblocking(true)?;
        socket.bind(&address.into())?;
        socket.listen(BACKLOG)
    };
    set_up().map_err(|error| format!("bind: {}", os_words(&error)))?;
    Ok(socket)
}

/// Binds a socket file. The path may be relative to the working directory. What is there is replaced, as in
/// etcd: the socket of a dead process, or of one that still runs and gets no more connections on it. A file
/// that holds something stays, and the system refuses the path.
fn bind_unix(path: &str) -> Result<Listener, String> {
    if let Ok(found) = std::fs::symlink_metadata(path)
        && !(found.is_file() && found.len() > 0)
    {
        let removed = if found.is_dir() { std::fs::remove_dir(path) } else { std::fs::remove_file(path) };
        removed.map_err(|error| format!("remove {path}: {}", os_words(&error)))?;
    }
    let refused = |error: std::io::Error| format!("listen unix {path}: bind: {}", os_words(&error));
    let listener = UnixListener::bind(path).map_err(refused)?;
    listener.set_nonblocking(true).map_err(refused)?;
    Ok(Listener::Unix(listener))
}

impl Listener {
    /// Another handle of the same socket, for another thread to accept on.
    pub fn duplicate(&self) -> std::io::Result<Listener> {
        Ok(match self {
            Listener::Tcp(listener) => Listener::Tcp(listener.try_clone()?),
            Listener::Unix(listener) => Listener::Unix(listener.try_clone()?),
        })
    }

    /// The address as log lines show it: `127.0.0.1:2379`.
    pub fn address(&self) -> String {
        match self {
            Listener::Tcp(listener) => {
                listener.local_addr().map_or_else(|e| e.to_string(), |a| a.to_string())
            }
            Listener::Unix(listener) => listener
                .local_addr()
                .ok()
                .and_then(|address| address.as_pathname().map(|path| path.display().to_string()))
                .unwrap_or_else(|| "@".into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixStream;

    use super::*;

    /// Whoever came by IPv6 was refused, where Go's server lets them in.
    #[test]
    fn all_addresses_are_those_of_both_families() {
        let url = api::url::parse("http://0.0.0.0:0").unwrap();
        let Listener::Tcp(listener) = bind(&url, SocketOptions::default()).unwrap() else { unreachable!() };
        let port = listener.local_addr().unwrap().port();
        assert!(std::net::TcpStream::connect(("127.0.0.1", port)).is_ok());
        let has_ipv6 = std::net::TcpListener::bind("[::1]:0").is_ok();
        assert_eq!(std::net::TcpStream::connect(("::1", port)).is_ok(), has_ipv6);
    }

    #[test]
    fn without_ipv6_all_addresses_are_those_of_ipv4() {
        let wide = |address: &str, is_dual: bool| widened(address.parse().unwrap(), || is_dual).to_string();
        assert_eq!(
            ["0.0.0.0:5", "127.0.0.1:5"].map(|address| wide(address, true)),
            ["[::]:5", "127.0.0.1:5"]
        );
        assert_eq!(wide("0.0.0.0:5", false), "0.0.0.0:5");
    }

    /// `grpc-proxy` could not listen on `:2379`.
    #[test]
    fn a_port_alone_stands_for_all_addresses() {
        let bound = |host: &str| {
            let url = api::url::parse(&format!("http://{host}")).unwrap();
            bind_url(&url, SocketOptions::default())
        };
        let Listener::Tcp(listener) = bound(":0").unwrap() else { unreachable!() };
        let port = listener.local_addr().unwrap().port();
        assert!(std::net::TcpStream::connect(("127.0.0.1", port)).is_ok());
        for taken in [format!(":{port}"), format!("0.0.0.0:{port}")] {
            let why = format!("listen tcp {taken}: bind: address already in use");
            assert_eq!(bound(&taken).unwrap_err(), why);
        }
    }

    #[test]
    fn a_socket_file_is_taken_over_and_data_is_not() {
        let scratch = tempfile::tempdir().unwrap();
        let path = scratch.path().join("m:1").display().to_string();
        let bound = |path: &str| match bind_unix(path).unwrap() {
            Listener::Unix(listener) => listener,
            Listener::Tcp(_) => unreachable!(),
        };
        let first = bound(&path);
        let second = bound(&path);
        let _client = UnixStream::connect(&path).unwrap();
        assert!(second.accept().is_ok());
        assert_eq!(first.accept().unwrap_err().kind(), std::io::ErrorKind::WouldBlock);
        drop((first, second));
        let third = bound(&path);
        let _client = UnixStream::connect(&path).unwrap();
        assert!(third.accept().is_ok(), "a file that a dead process has left is replaced, too");

        let data = scratch.path().join("data").display().to_string();
        std::fs::write(&data, "x").unwrap();
        assert_eq!(
            bind_unix(&data).unwrap_err(),
            format!("listen unix {data}: bind: address already in use")
        );
        assert_eq!(std::fs::read_to_string(&data).unwrap(), "x");
    }
}
