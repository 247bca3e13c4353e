//! `/etc/hosts` and `/etc/nsswitch.conf`, read as Go's resolver reads them (`net/hosts.go`, `net/conf.go`).

use std::fs::File;
use std::io::Read;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::str::SplitWhitespace;

/// Maximum number of bytes that are read of a file. Lists of unwanted hosts have some megabytes.
const FILE_MAX: u64 = 16 << 20;

/// Where names may come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    Hosts,
    Dns,
}

pub(super) fn system_sources() -> Vec<Source> {
    sources(&text("/etc/nsswitch.conf"))
}

pub(super) fn system_hosts() -> String {
    text("/etc/hosts")
}

fn text(path: &str) -> String {
    let mut bytes = Vec::new();
    // Without the file, or with a part of it, the other source may still know the name.
    let _read = File::open(path).and_then(|file| file.take(FILE_MAX).read_to_end(&mut bytes));
    String::from_utf8_lossy(&bytes).into_owned()
}

/// The order of `nsswitch.conf`. Sources that only libc knows count as DNS, unless that is named itself.
fn sources(nsswitch: &str) -> Vec<Source> {
    let lines = nsswitch.lines().map(|line| line.split('#').next().unwrap_or_default().trim());
    let listed: Vec<&str> = lines
        .filter_map(|line| line.strip_prefix("hosts")?.trim_start().strip_prefix(':'))
        .flat_map(str::split_whitespace)
        .filter(|word| !word.starts_with('[') && !word.ends_with(']'))
        .collect();
    let mut sources = Vec::new();
    for word in &listed {
        let source = if *word == "files" { Source::Hosts } else { Source::Dns };
        let counts = matches!(*word, "files" | "dns") || !listed.contains(&"dns");
        if counts && !sources.contains(&source) {
            sources.push(source);
        }
    }
    if sources.is_empty() { vec![Source::Hosts, Source::Dns] } else { sources }
}

/// The address and the names of each valid line of a hosts file.
pub(super) fn entries(hosts: &str) -> impl Iterator<Item = (SocketAddr, SplitWhitespace<'_>)> {
    let lines = hosts.lines().map(|line| line.split('#').next().unwrap_or_default().split_whitespace());
    lines.filter_map(|mut words| Some((literal(words.next()?)?, words)))
}

/// Parses an IP address, which may have a zone, as in `fe80::1%eth0`. The port is 0.
pub(super) fn literal(text: &str) -> Option<SocketAddr> {
    match text.split_once('%') {
        None => Some(SocketAddr::new(text.parse::<IpAddr>().ok()?.to_canonical(), 0)),
        Some((address, _)) => {
            address.parse::<Ipv6Addr>().ok()?;
            // Only libc maps the name of an interface to its index. It sends no query for this.
            (text, 0).to_socket_addrs().ok()?.next()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_order_is_that_of_nsswitch() {
        use Source::{Dns, Hosts};
        for (text, order) in [
            ("", &[Hosts, Dns][..]),
            ("passwd: files\nhosts: files dns\n", &[Hosts, Dns]),
            ("hosts:\tdns [!UNAVAIL=return] files # x\n", &[Dns, Hosts]),
            ("hosts: files\n", &[Hosts]),
            ("hosts: mymachines resolve files\n", &[Dns, Hosts]),
            ("hosts: mymachines files myhostname dns\n", &[Hosts, Dns]),
        ] {
            assert_eq!(sources(text), order, "{text}");
        }
    }
}
