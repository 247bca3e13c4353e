//! What a file of limits defines, and the keys to which limits never apply.

use std::net::IpAddr;

use usage::report::ClientId;

/// The most entries in each list. Requests are compared with all of them.
pub(crate) const RULES_MAX: usize = 256;

/// The values of kube-apiserver's `--etcd-prefix` in Kubernetes and in OpenShift.
const KUBERNETES_ROOTS: [&[u8]; 2] = [b"/registry/", b"/kubernetes.io/"];

/// The content of a valid file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rules {
    pub(crate) prefixes: Vec<PrefixRule>,
    pub(crate) clients: Vec<ClientRule>,
}

impl Rules {
    /// The prefixes whose sizes the store must count.
    pub fn prefixes(&self) -> impl Iterator<Item = &[u8]> {
        self.prefixes.iter().map(|rule| &rule.prefix[..])
    }

    /// The number of entries.
    pub fn count(&self) -> usize {
        self.prefixes.len() + self.clients.len()
    }
}

/// What a limit measures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unit {
    Bytes,
    Keys,
    Rate,
}

impl Unit {
    /// As in the usage report.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Unit::Bytes => "bytes",
            Unit::Keys => "keys",
            Unit::Rate => "requests_per_second",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PrefixRule {
    pub(crate) name: String,
    pub(crate) prefix: Vec<u8>,
    pub(crate) max_bytes: Option<u64>,
    pub(crate) max_keys: Option<u64>,
    pub(crate) warn_only: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ClientRule {
    pub(crate) name: String,
    pub(crate) user: Option<String>,
    pub(crate) certificate: Option<String>,
    pub(crate) address: Option<Network>,
    pub(crate) per_second: u64,
    pub(crate) burst: u64,
    pub(crate) warn_only: bool,
}

impl ClientRule {
    pub(crate) fn matches(&self, client: &ClientId) -> bool {
        self.user.as_ref().is_none_or(|user| *user == client.user)
            && self.certificate.as_ref().is_none_or(|name| *name == client.certificate)
            && self.address.is_none_or(|network| network.contains(&client.address))
    }
}

/// The addresses that a rule selects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Network {
    Unix,
    /// IPv4 networks are kept in their IPv4-mapped form, in which dual-stack listeners see their clients.
    Ip {
        base: u128,
        mask: u128,
    },
}

impl Network {
    pub(crate) fn parse(text: &str) -> Option<Network> {
        if text == "unix" {
            return Some(Network::Unix);
        }
        let (address, length) = text.split_once('/').map_or((text, None), |(ip, bits)| (ip, Some(bits)));
        let address: IpAddr = address.parse().ok()?;
        let width: u32 = if address.is_ipv4() { 32 } else { 128 };
        let host_bits = width.checked_sub(length.map_or(Some(width), |bits| bits.parse().ok())?)?;
        let mask = u128::MAX.checked_shl(host_bits).unwrap_or(0);
        Some(Network::Ip { base: bits_of(address) & mask, mask })
    }

    fn contains(self, address: &str) -> bool {
        match self {
            Network::Unix => address == "unix",
            Network::Ip { base, mask } => address.parse().is_ok_and(|ip| bits_of(ip) & mask == base),
        }
    }
}

fn bits_of(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => address.to_ipv6_mapped().to_bits(),
        IpAddr::V6(address) => address.to_bits(),
    }
}

fn below_kubernetes_root(key: &[u8]) -> Option<&[u8]> {
    KUBERNETES_ROOTS.iter().find_map(|root| key.strip_prefix(*root))
}

/// Whether a key holds a node heartbeat, a leader election or the address of an API server.
pub(crate) fn is_kubernetes_lease(key: &[u8]) -> bool {
    below_kubernetes_root(key)
        .is_some_and(|key| key.starts_with(b"leases/") || key.starts_with(b"masterleases/"))
}

/// Whether requests for this key always pass. kube-apiserver stops compacting if it cannot write `compact_rev_key`
/// (kubernetes/kubernetes#94029).
pub(crate) fn is_exempt(key: &[u8]) -> bool {
    key == b"compact_rev_key" || is_kubernetes_lease(key)
}

/// Whether `etcdctl endpoint health` or kube-apiserver reads this key as a health check.
pub(crate) fn is_health_check(key: &[u8]) -> bool {
    below_kubernetes_root(key).unwrap_or(key) == b"health"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn networks_contain_their_addresses() {
        for (network, inside, outside) in [
            ("10.0.0.7", "10.0.0.7", "10.0.0.8"),
            ("10.1.2.3/16", "::ffff:10.1.255.1", "10.2.0.1"),
            ("0.0.0.0/0", "192.0.2.1", "2001:db8::1"),
            ("2001:db8::/32", "2001:db8:1::1", "2001:db9::1"),
            ("::/0", "::1", "unix"),
            ("unix", "unix", "127.0.0.1"),
        ] {
            let parsed = Network::parse(network).unwrap();
            assert!(parsed.contains(inside) && !parsed.contains(outside), "{network}");
        }
        for invalid in ["10.0.0.0/33", "10.0.0.1:2379", "host", "10.0.0.0/", ""] {
            assert_eq!(Network::parse(invalid), None, "{invalid}");
        }
    }
}
