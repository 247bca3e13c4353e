//! Orders the addresses of a host by rules 1, 5 and 6 of RFC 6724, section 6. These select the address family, and
//! thereby the source address that a peer compares with the certificate.

use std::cmp::Reverse;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

/// Moves the preferred addresses to the front. Equally good ones keep their order.
pub(super) fn sort(addresses: &mut [SocketAddr]) {
    if addresses.len() > 1 {
        addresses.sort_by_cached_key(|address| Reverse(preference(address.ip(), source_for(*address))));
    }
}

/// Greater is better. An address without a source has no route.
fn preference(address: IpAddr, source: Option<IpAddr>) -> Option<(bool, u8)> {
    source.map(|source| (precedence(source) == precedence(address), precedence(address)))
}

/// The default policy table (section 2.1), without its deprecated prefixes. The remaining rows have distinct
/// precedences, so these also serve as labels.
fn precedence(address: IpAddr) -> u8 {
    let IpAddr::V6(address) = address else { return 35 };
    match address.segments() {
        _ if address.is_loopback() => 50,
        [0x2002, ..] => 30,
        [0x2001, 0, ..] => 5,
        _ if address.is_unique_local() => 3,
        _ => 40,
    }
}

/// Connecting a UDP socket consults the routing table and sends nothing.
fn source_for(address: SocketAddr) -> Option<IpAddr> {
    let any: IpAddr =
        if address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(address).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ipv6_is_preferred_only_between_global_addresses() {
        let best_first = [
            ("2001:db8::1", "2001:db8::2"),
            ("10.0.0.1", "10.0.0.2"),
            ("fd00::1", "fd00::2"),
            ("2001:db8::1", "fd00::2"),
            ("2001:db8::1", "no route"),
        ];
        let ranks = best_first.map(|(to, from)| preference(to.parse().unwrap(), from.parse().ok()));
        assert!(ranks.is_sorted_by(|a, b| a > b), "{ranks:?}");
    }
}
