//! The targets that are reached directly: loopback, and those in `NO_PROXY`.
//!
//! The rules are those of `golang.org/x/net/http/httpproxy`, which differ from curl's: an entry may have a port, and
//! a leading dot excludes only subdomains. Names are never resolved, and invalid entries match nothing.

use std::net::IpAddr;

use crate::endpoint::split_host_port;

/// The entries of `NO_PROXY`.
#[derive(Debug)]
pub(super) struct NoProxy(Vec<Entry>);

#[derive(Debug)]
struct Entry {
    hosts: Hosts,
    /// `None` for every port.
    port: Option<u16>,
}

#[derive(Debug)]
enum Hosts {
    All,
    Address(IpAddr),
    Network {
        base: IpAddr,
        prefix_bits: u32,
    },
    /// A name and all its subdomains.
    Domain(String),
    /// The subdomains of a name, without the name itself.
    Subdomains(String),
}

impl NoProxy {
    pub(super) fn parse(list: &str) -> NoProxy {
        NoProxy(list.to_lowercase().split(',').filter_map(|entry| Entry::parse(entry.trim())).collect())
    }

    /// Whether `host:port` is reached directly.
    pub(super) fn excludes(&self, address: &str) -> bool {
        let (host, port) = split(address);
        // The zone of an IPv6 address plays no part.
        let ip = host.split('%').next().and_then(parse_ip);
        if host == "localhost" || ip.is_some_and(|ip| ip.is_loopback()) {
            return true;
        }
        let name = host.to_lowercase();
        let matches = |entry: &Entry| {
            entry.port.is_none_or(|only| Some(only) == port) && entry.hosts.contain(&name, ip)
        };
        self.0.iter().any(matches)
    }
}

impl Entry {
    fn parse(text: &str) -> Option<Entry> {
        if text == "*" {
            return Some(Entry { hosts: Hosts::All, port: None });
        }
        if let Some((base, bits)) = text.split_once('/') {
            let hosts = Hosts::Network { base: base.parse().ok()?, prefix_bits: bits.parse().ok()? };
            return Some(Entry { hosts, port: None });
        }
        let (host, port) = split(text);
        let hosts = match (parse_ip(host), host.strip_prefix("*.").or_else(|| host.strip_prefix('.'))) {
            _ if host.is_empty() => return None,
            (Some(ip), _) => Hosts::Address(ip),
            (None, Some(parent)) => Hosts::Subdomains(parent.to_owned()),
            (None, None) => Hosts::Domain(host.to_owned()),
        };
        Some(Entry { hosts, port })
    }
}

impl Hosts {
    /// `ip` is the host if that is an IP address. Such a host never matches a name.
    fn contain(&self, name: &str, ip: Option<IpAddr>) -> bool {
        let is_below = |parent: &str| name.strip_suffix(parent).is_some_and(|rest| rest.ends_with('.'));
        match (self, ip) {
            (Hosts::All, _) => true,
            (Hosts::Address(address), Some(ip)) => *address == ip,
            (Hosts::Network { base, prefix_bits }, Some(ip)) => {
                let (difference, width) = match (base, ip) {
                    (IpAddr::V4(base), IpAddr::V4(ip)) => (u128::from(base.to_bits() ^ ip.to_bits()), 32),
                    (IpAddr::V6(base), IpAddr::V6(ip)) => (base.to_bits() ^ ip.to_bits(), 128),
                    _ => return false,
                };
                *prefix_bits <= width && difference.checked_shr(width - prefix_bits).unwrap_or(0) == 0
            }
            (Hosts::Domain(domain), None) => name == domain || is_below(domain),
            (Hosts::Subdomains(parent), None) => is_below(parent),
            _ => false,
        }
    }
}

/// Splits a host from its optional port.
fn split(text: &str) -> (&str, Option<u16>) {
    split_host_port(text).map_or((text, None), |(host, port)| (host, Some(port)))
}

/// An IPv4-mapped IPv6 address equals its IPv4 address.
fn parse_ip(text: &str) -> Option<IpAddr> {
    text.parse::<IpAddr>().ok().map(|ip| ip.to_canonical())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_match_as_in_go() {
        let cases: [(&str, &[&str], &[&str]); 12] = [
            (
                "",
                &["localhost:1", "127.9.9.9:1", "[::1]:1", "[::ffff:127.0.0.1]:1"],
                &["0.0.0.0:1", "a.localhost:1"],
            ),
            ("a, * ", &["b:1", "10.0.0.1:1"], &[]),
            ("Foo.com", &["foo.com:1", "A.FOO.com:1"], &["barfoo.com:1", "foo.com.:1", "com:1"]),
            (".foo.com", &["a.foo.com:1"], &["foo.com:1"]),
            ("*.foo.com", &["a.b.foo.com:1"], &["foo.com:1"]),
            ("foo.com:80", &["a.foo.com:80"], &["foo.com:81"]),
            ("10.0.0.1,10.0.0.2:80", &["10.0.0.1:5", "10.0.0.2:80"], &["10.0.0.2:81", "10.0.0.11:5"]),
            ("10.1.2.3/15", &["10.0.0.0:1", "10.1.255.255:1"], &["10.2.0.0:1", "[a00::]:1", "name:1"]),
            ("::/0", &["[2001:db8::1]:1"], &["10.0.0.1:1"]),
            ("fe80::1,[fe80::2]:80", &["[fe80:0::1%eth0]:1", "[fe80::2]:80"], &["[fe80::2]:81"]),
            ("0.1,10.*,10.0.0.1/33", &[], &["10.0.0.1:1"]),
            (",:1,http://foo.com,foo.com:x,a b", &[], &["foo.com:1", "a:1"]),
        ];
        for (list, direct, proxied) in cases {
            let no_proxy = NoProxy::parse(list);
            direct.iter().for_each(|target| assert!(no_proxy.excludes(target), "{list:?} {target}"));
            proxied.iter().for_each(|target| assert!(!no_proxy.excludes(target), "{list:?} {target}"));
        }
    }
}
