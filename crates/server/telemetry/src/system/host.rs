//! The address under which other machines know this one, found as etcd finds it: that of the interface with the
//! default route. Only the kernel's tables are read. Nothing is sent, and no name is looked up.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Read;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// Most bytes that are read of a table. That of a router may have hundreds of megabytes.
const TABLE_MAX: u64 = 1 << 20;

const NO_ROUTE: &str = "could not find default route";
const NO_ADDRESS: &str = "could not find default host";
/// The tables do not tell the interface's first address from those that may move to another machine.
const SEVERAL: &str = "the interface of the default route has several addresses";

/// The address, one of IPv4 if there is a default route for it. The error is etcd's text where etcd has one.
pub fn address() -> Result<IpAddr, &'static str> {
    match of_ipv4(&table("route"), &table("fib_trie")) {
        Err(NO_ROUTE) => of_ipv6(&table("ipv6_route"), &table("if_inet6")).map(IpAddr::V6),
        found => found.map(IpAddr::V4),
    }
}

/// A table of the kernel; empty if it cannot be read.
fn table(name: &str) -> String {
    let file = File::open(format!("/proc/net/{name}"));
    file.and_then(|file| std::io::read_to_string(file.take(TABLE_MAX))).unwrap_or_default()
}

/// A route of IPv4. Addresses are numbers here, because masks are applied to them.
struct Route<'a> {
    interface: &'a str,
    network: u32,
    gateway: u32,
    mask: u32,
}

impl<'a> Route<'a> {
    fn read(line: &'a str) -> Option<Route<'a>> {
        let mut columns = line.split_ascii_whitespace();
        let interface = columns.next()?;
        // The kernel prints the bytes of an address as if they were a number of this machine.
        let mut number = |skipped: usize| {
            let digits = columns.nth(skipped)?;
            u32::from_str_radix(digits, 16).ok().map(u32::from_be)
        };
        Some(Route { interface, network: number(0)?, gateway: number(0)?, mask: number(4)? })
    }

    fn leads_to(&self, address: u32) -> bool {
        address & self.mask == self.network
    }
}

/// The address of the interface with the default route. An address belongs to the interface to which its
/// nearest route leads. One that no route leads to, as in many containers, can be that of any interface.
fn of_ipv4(routes: &str, trie: &str) -> Result<Ipv4Addr, &'static str> {
    let routes: Vec<Route<'_>> = routes.lines().filter_map(Route::read).collect();
    // Of several default routes etcd takes the last one. One without an interface leads nowhere.
    let way = routes.iter().rfind(|route| route.mask == 0).filter(|way| way.interface != "*");
    let way = way.ok_or(NO_ROUTE)?;
    let nearest = |address: u32| {
        let leading = routes.iter().filter(|route| route.mask != 0 && route.leads_to(address));
        leading.max_by_key(|route| route.mask)
    };
    let (mut beside_gateway, mut others) = (Vec::new(), Vec::new());
    for address in own_addresses(trie) {
        match nearest(address.to_bits()) {
            Some(route) if route.interface != way.interface => {}
            Some(route) if route.leads_to(way.gateway) => beside_gateway.push(address),
            _ => others.push(address),
        }
    }
    let found = if beside_gateway.is_empty() { others } else { beside_gateway };
    only(&found)
}

/// The addresses of all interfaces but the loopback. The table has each of them several times.
fn own_addresses(trie: &str) -> BTreeSet<Ipv4Addr> {
    let (mut found, mut last) = (BTreeSet::new(), None::<Ipv4Addr>);
    for line in trie.lines().map(str::trim) {
        match line.strip_prefix("|-- ") {
            Some(address) => last = address.parse::<Ipv4Addr>().ok(),
            None if line == "/32 host LOCAL" => found.extend(last.filter(|address| !address.is_loopback())),
            None => {}
        }
    }
    found
}

/// Flags of an address that is temporary, deprecated, or not usable yet.
const PASSING: u8 = 0x69;

/// The global address of the interface with the default route.
fn of_ipv6(routes: &str, addresses: &str) -> Result<Ipv6Addr, &'static str> {
    let mut ways = routes.lines().filter_map(|line| {
        let columns: Vec<&str> = line.split_ascii_whitespace().collect();
        match columns[..] {
            // What leads nowhere has the loopback as its interface.
            [_, "00", .., interface] if interface != "lo" => Some(interface),
            _ => None,
        }
    });
    let way = ways.next_back().ok_or(NO_ROUTE)?;
    let is_lasting = |flags: &str| u8::from_str_radix(flags, 16).is_ok_and(|flags| flags & PASSING == 0);
    let own = addresses.lines().filter_map(|line| {
        let columns: Vec<&str> = line.split_ascii_whitespace().collect();
        match columns[..] {
            [address, _, _, "00", flags, interface] if interface == way && is_lasting(flags) => {
                u128::from_str_radix(address, 16).ok().map(Ipv6Addr::from_bits)
            }
            _ => None,
        }
    });
    only(&own.collect::<Vec<_>>())
}

fn only<T: Copy>(found: &[T]) -> Result<T, &'static str> {
    match found {
        [] => Err(NO_ADDRESS),
        [one] => Ok(*one),
        _ => Err(SEVERAL),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEAD: &str = "Iface Destination Gateway Flags RefCnt Use Metric Mask MTU Window IRTT\n";

    /// The table with these addresses.
    fn trie(own: &[&str]) -> String {
        let rows = own.iter().map(|address| format!("     |-- {address}\n        /32 host LOCAL\n"));
        let rows: String = rows.collect();
        format!(
            "Main:\n  +-- 0.0.0.0/0 3 0 5\n{rows}     |-- 192.0.2.255\n        /32 link BROADCAST\nLocal:\n{rows}"
        )
    }

    fn found(routes: &str, own: &[&str]) -> Result<String, &'static str> {
        of_ipv4(&format!("{HEAD}{routes}"), &trie(own)).map(|address| address.to_string())
    }

    #[test]
    fn the_address_beside_the_gateway_is_taken() {
        let to_all = "eth0 00000000 010200C0 0003 0 0 0 00000000 0 0 0\n";
        let beside = "eth0 000200C0 00000000 0001 0 0 0 00FFFFFF 0 0 0\n";
        let bridge = "docker0 000011AC 00000000 0001 0 0 0 0000FFFF 0 0 0\n";
        let routes = [to_all, beside, bridge].concat();
        let own = ["127.0.0.1", "172.17.0.1", "192.0.2.2"];
        assert_eq!(found(&routes, &own), Ok("192.0.2.2".into()));
        assert_eq!(found(&routes, &[&own[..], &["10.96.0.1"]].concat()), Ok("192.0.2.2".into()));
        assert_eq!(found(&routes, &[&own[..], &["192.0.2.100"]].concat()), Err(SEVERAL));
        assert_eq!(found(&routes, &own[..2]), Err(NO_ADDRESS));
        assert_eq!(found(&[beside, bridge].concat(), &own), Err(NO_ROUTE));
        assert_eq!(found("* 00000000 00000000 0200 0 0 0 00000000 0 0 0\n", &own), Err(NO_ROUTE));
        assert_eq!(found("", &[]), Err(NO_ROUTE));
    }

    /// In many networks of containers, and in some clouds, an address has no network around it.
    #[test]
    fn an_address_without_a_network_is_found() {
        let routes = "eth0 00000000 0101FEA9 0003 0 0 0 00000000 0 0 0\n\
                      eth0 0101FEA9 00000000 0005 0 0 0 FFFFFFFF 0 0 0\n";
        assert_eq!(found(routes, &["10.244.1.5", "127.0.0.1"]), Ok("10.244.1.5".into()));
    }

    #[test]
    fn addresses_of_ipv6_are_found_by_their_interface() {
        let none = "00000000000000000000000000000000";
        let to_all = format!("{none} 00 {none} 00 fd000000000000000000000000000001 400 3 0 3 eth0\n");
        let nowhere = format!("{none} 00 {none} 00 {none} ffffffff 1 0 00200200 lo\n");
        let own = "fd000000000000000000000000000002 04 40 00 82 eth0\n\
                   fd000000000000000000000000000003 04 40 00 01 eth0\n\
                   fe8000000000000000fc00fffe000001 04 40 20 80 eth0\n\
                   fd000000000000000000000000000004 05 40 00 80 eth1\n\
                   00000000000000000000000000000001 01 80 10 80 lo\n";
        assert_eq!(of_ipv6(&format!("{to_all}{nowhere}"), own), Ok("fd00::2".parse().unwrap()));
        assert_eq!(of_ipv6(&nowhere, own), Err(NO_ROUTE));
        assert_eq!(of_ipv6(&to_all, ""), Err(NO_ADDRESS));
    }

    #[test]
    fn what_is_found_is_an_address_of_this_machine() {
        if let Ok(host) = address() {
            assert!(std::net::TcpListener::bind((host, 0)).is_ok(), "{host}");
        }
    }
}
