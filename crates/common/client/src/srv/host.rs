//! Finds the addresses of a host.
//!
//! Upstream's release binaries use Go's own resolver (`net/dnsclient_unix.go`). Unlike glibc, it returns every matching
//! line of the hosts file, ignores a final dot there, ignores the actions in `nsswitch.conf`, and tries the next search
//! domain after any error. glibc in turn finds some names that Go does not, so it is the fallback.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::{fmt, thread};

use super::ask::{Refusal, ask};
use super::files::{self, Source};
use super::message::Record;
use super::settings::Settings;
use super::{is_host, order};

/// Why a lookup has no result. Each variant holds Go's text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LookupError {
    /// The name does not exist.
    NotFound(String),
    /// The name does not exist in some of the domains that were searched, and the queries for the others failed.
    Ambiguous(String),
    /// The name servers are unreachable or returned an error, so the name may exist.
    Failed(String),
}

impl LookupError {
    pub(super) fn not_found(name: &str) -> LookupError {
        LookupError::NotFound(format!("lookup {name}: no such host"))
    }

    /// Whether no name server has said that the name does not exist.
    #[must_use]
    pub fn is_failure(&self) -> bool {
        matches!(self, LookupError::Failed(_))
    }

    /// Combines this error with that of an earlier query. A missing name never hides a failure.
    #[must_use]
    pub fn after(self, earlier: Option<LookupError>) -> LookupError {
        earlier.filter(|earlier| earlier.is_failure() && !self.is_failure()).unwrap_or(self)
    }
}

impl fmt::Display for LookupError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotFound(text) | Self::Ambiguous(text) | Self::Failed(text) => f.write_str(text),
        }
    }
}

impl std::error::Error for LookupError {}

/// A way to resolve host names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Resolver {
    /// The rules of Go's resolver.
    Builtin,
    /// `getaddrinfo(3)`. Its errors are not classified, so callers report those of [`Resolver::Builtin`].
    System,
}

impl Resolver {
    /// Returns at least one address, with port 0. Blocks its thread.
    ///
    /// # Errors
    /// The host has no address, or DNS is failing.
    pub fn addresses_of(self, host: &str) -> Result<Vec<SocketAddr>, LookupError> {
        if let Some(address) = files::literal(host) {
            return Ok(vec![address]);
        }
        match self {
            Resolver::Builtin => {
                let mut found =
                    lookup(&files::system_sources(), &files::system_hosts(), &Settings::of_system(), host)?;
                order::sort(&mut found);
                Ok(found)
            }
            Resolver::System => match (host, 0).to_socket_addrs() {
                Ok(found) => Ok(found.collect()),
                Err(error) => Err(LookupError::Failed(format!("lookup {host}: {error}"))),
            },
        }
    }
}

/// The addresses of a host from the first resolver that finds any, with this port. Blocks its thread.
///
/// # Errors
/// The host has no address, or DNS is failing.
pub fn addresses_of(host: &str, port: u16) -> Result<Vec<SocketAddr>, LookupError> {
    let fallback = |error| Resolver::System.addresses_of(host).map_err(|_| error);
    let mut found = Resolver::Builtin.addresses_of(host).or_else(fallback)?;
    found.iter_mut().for_each(|address| address.set_port(port));
    Ok(found)
}

fn lookup(
    sources: &[Source],
    hosts: &str,
    settings: &Settings,
    host: &str,
) -> Result<Vec<SocketAddr>, LookupError> {
    let mut error = LookupError::not_found(host);
    for source in sources {
        match source {
            Source::Hosts => {
                let found = in_hosts(hosts, host);
                if !found.is_empty() {
                    return Ok(found);
                }
            }
            Source::Dns => match in_dns(settings, host) {
                Ok(found) => return Ok(found),
                Err(failed) => error = failed,
            },
        }
    }
    Err(error)
}

fn in_hosts(hosts: &str, host: &str) -> Vec<SocketAddr> {
    /// A final dot is significant only after a single label.
    fn key(name: &str) -> &str {
        name.strip_suffix('.').filter(|bare| bare.contains('.')).unwrap_or(name)
    }
    let matches = |name: &str| key(name).eq_ignore_ascii_case(key(host));
    files::entries(hosts).filter_map(|(address, mut names)| names.any(matches).then_some(address)).collect()
}

fn in_dns(settings: &Settings, host: &str) -> Result<Vec<SocketAddr>, LookupError> {
    let mut error = LookupError::not_found(host);
    if !is_host(host) {
        return Err(error);
    }
    let mut is_missing = false;
    for name in settings.names(host) {
        let mut found = Vec::new();
        let [ipv4, ipv6] = query_both_families(settings, &name);
        // Most hosts have no AAAA record, so its absence proves nothing.
        is_missing |= ipv4.as_ref().is_err_and(|refusal| !refusal.to_error(host).is_failure());
        for response in [ipv4, ipv6] {
            match response {
                Ok(addresses) => found.extend(addresses),
                Err(refusal) => error = refusal.to_error(host).after(Some(error)),
            }
        }
        if !found.is_empty() {
            return Ok(found);
        }
    }
    Err(if is_missing && error.is_failure() { LookupError::Ambiguous(error.to_string()) } else { error })
}

fn query_both_families(settings: &Settings, name: &str) -> [Result<Vec<SocketAddr>, Refusal>; 2] {
    if settings.no_aaaa {
        return [query::<Ipv4Addr>(settings, name), Ok(Vec::new())];
    }
    thread::scope(|scope| {
        let query_ipv6 = || query::<Ipv6Addr>(settings, name);
        let spawn = || thread::Builder::new().name("lookup".into()).spawn_scoped(scope, query_ipv6);
        let parallel = (!settings.single_request).then(spawn);
        let ipv4 = query::<Ipv4Addr>(settings, name);
        match parallel {
            Some(Ok(thread)) => [ipv4, thread.join().expect("a query does not panic")],
            Some(Err(_)) | None => [ipv4, query_ipv6()],
        }
    })
}

fn query<R: Record + Into<IpAddr>>(settings: &Settings, name: &str) -> Result<Vec<SocketAddr>, Refusal> {
    let records = ask::<R>(settings, name)?.into_iter();
    Ok(records.map(|record| SocketAddr::new(record.into().to_canonical(), 0)).collect())
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;
    use std::time::Duration;

    use super::*;

    /// Settings with a name server whose response depends on the last label of the name.
    fn server(resolv_conf: &str) -> Settings {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        let servers = vec![socket.local_addr().unwrap()];
        thread::spawn(move || {
            let mut bytes = [0; 600];
            while let Ok((count, from)) = socket.recv_from(&mut bytes) {
                let mut out = bytes[..count - 11].to_vec();
                let (name, kind) = (&out[12..out.len() - 5], out[out.len() - 3]);
                let (code, data) = match (name.rsplit(u8::is_ascii_control).next().unwrap(), kind) {
                    (b"dual" | b"half", 1) => (0, vec![127, 0, 0, 9]),
                    (b"dual", _) => (0, Ipv6Addr::LOCALHOST.octets().to_vec()),
                    (b"empty", _) => (0, Vec::new()),
                    (b"failing" | b"half", _) => (2, Vec::new()),
                    (b"refused", _) => (5, Vec::new()),
                    _ => (3, Vec::new()),
                };
                out[2..12].copy_from_slice(&[0x84, code, 0, 1, 0, u8::from(!data.is_empty()), 0, 0, 0, 0]);
                if !data.is_empty() {
                    out.extend([0xc0, 12, 0, kind, 0, 1, 0, 0, 0, 60, 0, data.len() as u8]);
                    out.extend(data);
                }
                socket.send_to(&out, from).unwrap();
            }
        });
        Settings { servers, ..Settings::parse(resolv_conf, "") }
    }

    fn shown(found: &[SocketAddr]) -> String {
        found.iter().map(|address| address.ip().to_string()).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn every_matching_line_of_the_hosts_file_is_used() {
        let hosts =
            "fd00::1 m1\n10.0.0.1 M1 a.test # c\nbad m1\n::ffff:10.0.0.2\tb.test.\r\nfe80::1%lo zoned\n";
        for (host, expected) in [
            ("m1", "fd00::1 10.0.0.1"),
            ("A.test.", "10.0.0.1"),
            ("b.test", "10.0.0.2"),
            ("zoned", "fe80::1"),
            ("m1.", ""),
            ("c", ""),
        ] {
            assert_eq!(shown(&in_hosts(hosts, host)), expected, "{host}");
        }
    }

    #[test]
    fn the_search_continues_after_any_error() {
        for options in ["", "options single-request rotate"] {
            let settings = server(&format!("search refused a..b failing empty missing dual half\n{options}"));
            assert_eq!(shown(&in_dns(&settings, "m1").unwrap()), "127.0.0.9 ::1");
            assert_eq!(shown(&in_dns(&settings, "m1.half").unwrap()), "127.0.0.9");
        }
    }

    #[test]
    fn sources_are_tried_in_order() {
        let (settings, hosts) = (server(""), "10.0.0.1 m1.half m1.failing");
        let find = |sources: &[Source], host| shown(&lookup(sources, hosts, &settings, host).unwrap());
        assert_eq!(find(&[Source::Hosts, Source::Dns], "m1.half"), "10.0.0.1");
        assert_eq!(find(&[Source::Dns, Source::Hosts], "m1.half"), "127.0.0.9");
        assert_eq!(find(&[Source::Dns, Source::Hosts], "m1.failing"), "10.0.0.1");
    }

    #[test]
    fn a_failing_search_domain_makes_a_missing_name_ambiguous() {
        let settings = server("search failing missing");
        let at = settings.servers[0];
        assert!(in_dns(&server("search refused"), "m1.failing").unwrap_err().is_failure());
        let failed = LookupError::Ambiguous(format!("lookup m1 on {at}: server misbehaving"));
        assert_eq!(in_dns(&settings, "m1"), Err(failed));
        let missing = LookupError::NotFound(format!("lookup m1. on {at}: no such host"));
        assert_eq!(in_dns(&settings, "m1."), Err(missing));
    }

    #[test]
    fn no_aaaa_omits_the_ipv6_query() {
        assert_eq!(shown(&in_dns(&server("options no-aaaa"), "m1.dual").unwrap()), "127.0.0.9");
    }
}
