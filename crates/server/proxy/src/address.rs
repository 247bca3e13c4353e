//! Addresses of the proxies' listeners and endpoints, with Go's error texts.

use std::net::{IpAddr, SocketAddr};

use client::listen::{Listener, SocketOptions, bind};
use config::value::parse_url;

/// Host and port as texts, or what is wrong with the address, as `net.SplitHostPort` of Go has it.
pub(super) fn split(address: &str) -> Result<(&str, &str), String> {
    let wrong = |why: &str| match address {
        "" => Err(why.to_string()),
        _ => Err(format!("address {address}: {why}")),
    };
    let Some((before, port)) = address.rsplit_once(':') else {
        return wrong("missing port in address");
    };
    let Some(inner) = address.strip_prefix('[') else {
        return match before {
            _ if before.contains(':') => wrong("too many colons in address"),
            _ if address.contains('[') => wrong("unexpected '[' in address"),
            _ if address.contains(']') => wrong("unexpected ']' in address"),
            _ => Ok((before, port)),
        };
    };
    let Some((host, rest)) = inner.split_once(']') else {
        return wrong("missing ']' in address");
    };
    match rest.strip_prefix(':') {
        None => wrong("missing port in address"),
        Some(rest) if rest.contains(':') => wrong("too many colons in address"),
        Some(_) if inner.contains('[') => wrong("unexpected '[' in address"),
        Some(port) if port.contains(']') => wrong("unexpected ']' in address"),
        Some(port) => Ok((host, port)),
    }
}

/// An endpoint without its scheme, as it is needed to dial TCP.
pub(super) fn without_scheme(endpoint: &str) -> &str {
    let Some((scheme, rest)) = endpoint.split_once("//") else { return endpoint };
    if !scheme.is_empty() && !scheme.ends_with(':') {
        return endpoint;
    }
    let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
    let host = authority.rsplit_once('@').map_or(authority, |(_, host)| host);
    if host.is_empty() { endpoint } else { host }
}

/// The number at the beginning of a port's text; 0 if there is none, or if it is too large for a port.
pub(super) fn port_number(port: &str) -> u16 {
    let digits = port.find(|c: char| !c.is_ascii_digit()).unwrap_or(port.len());
    port[..digits].parse().unwrap_or(0)
}

/// All addresses of a host; empty if it cannot be resolved.
pub(super) fn look_up(host: &str) -> Vec<IpAddr> {
    if host.is_empty() {
        return Vec::new();
    }
    client::srv::addresses_of(host, 0).unwrap_or_default().iter().map(SocketAddr::ip).collect()
}

/// The first address of an endpoint at which a proxy that listens on `own` would connect to itself.
pub(super) fn meets(own: &[IpAddr], endpoint: &[IpAddr]) -> Option<IpAddr> {
    let is_everywhere = own.iter().any(IpAddr::is_unspecified);
    endpoint.iter().find(|address| own.contains(address) || is_everywhere && address.is_loopback()).copied()
}

/// Whether an endpoint is the proxy itself, which listens on this address.
pub(super) fn is_own(listen_address: &str, endpoint: &str) -> bool {
    match (split(listen_address), split(endpoint)) {
        (Ok((host, port)), Ok((to, to_port))) => {
            let host = if host.is_empty() { "0.0.0.0" } else { host };
            port == to_port && meets(&look_up(host), &look_up(to)).is_some()
        }
        _ => false,
    }
}

/// Listens on `host:port`; the error has the text that Go gives it.
pub(super) fn listen(address: &str) -> Result<Listener, String> {
    let address = if address.is_empty() { ":" } else { address };
    let (_, port) = split(address).map_err(|why| format!("listen tcp: {why}"))?;
    match port.parse::<u32>() {
        Ok(number) if number > u32::from(u16::MAX) => {
            return Err(format!("listen tcp: address {port}: invalid port"));
        }
        Ok(_) => {}
        Err(_) if port.is_empty() => {}
        Err(_) => return Err(format!("listen tcp: lookup tcp/{port}: unknown port")),
    }
    // Without a port the system chooses one.
    let host = if port.is_empty() { format!("{address}0") } else { address.to_string() };
    let url = parse_url(&format!("http://{host}")).map_err(|why| format!("listen tcp: {why}"))?;
    Ok(bind(&url, SocketOptions::default())?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_split_as_in_go() {
        assert_eq!(split("a:1"), Ok(("a", "1")));
        assert_eq!(split(":1"), Ok(("", "1")));
        assert_eq!(split("[::1]:80"), Ok(("::1", "80")));
        assert_eq!(split("").unwrap_err(), "missing port in address");
        for (address, why) in [
            ("nope", "missing port in address"),
            ("[::1]", "missing port in address"),
            ("[::1]a:80", "missing port in address"),
            ("[::1", "missing ']' in address"),
            ("::1:80", "too many colons in address"),
            ("[::1]:80:80", "too many colons in address"),
            ("a[:80", "unexpected '[' in address"),
            ("[a]:[", "unexpected '[' in address"),
            ("a]:80", "unexpected ']' in address"),
            ("[a]:]", "unexpected ']' in address"),
        ] {
            assert_eq!(split(address).unwrap_err(), format!("address {address}: {why}"));
        }
    }

    #[test]
    fn a_proxy_knows_itself() {
        assert!(is_own("127.0.0.1:5", "localhost:5") && is_own("0.0.0.0:5", "127.0.0.1:5"));
        assert!(
            !is_own("127.0.0.1:5", "127.0.0.1:6")
                && !is_own("127.0.0.1:5", "127.0.0.2:5")
                && !is_own("a", "a")
        );
    }

    #[test]
    fn endpoints_lose_scheme_user_and_path() {
        for (given, left) in [
            ("http://a:1/x?y", "a:1"),
            ("https://u:p@a:1", "a:1"),
            ("//a:1", "a:1"),
            ("a:1", "a:1"),
            ("unix:///run/x", "unix:///run/x"),
        ] {
            assert_eq!(without_scheme(given), left);
        }
        assert_eq!([port_number("23x"), port_number("zz"), port_number("99999")], [23, 0, 0]);
    }
}
