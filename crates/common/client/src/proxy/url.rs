//! Parses the value of a proxy variable: `[SCHEME://][USER[:PASSWORD]@]HOST[:PORT][/PATH]`.

use super::{Credentials, Protocol, Proxy};
use crate::http::percent_decode;

/// Parses a value. For most malformed ones, connections fail in Go instead of bypassing the proxy, and so they do here.
/// `None` for those that Go ignores: a member that works with such a value must keep working.
pub(super) fn parse(value: &str) -> Option<Proxy> {
    let is_scheme = |scheme: &str| {
        scheme.starts_with(|c: char| c.is_ascii_alphabetic())
            && scheme.chars().all(|c| c.is_ascii_alphanumeric() || "+-.".contains(c))
    };
    let first_segment = value.split('/').next()?;
    let starts_as_url = first_segment.split_once(':').is_none_or(|(scheme, _)| is_scheme(scheme));
    let (scheme, rest) = value.split_once("://").filter(|_| starts_as_url).unwrap_or(("http", value));
    if value.contains(|c: char| c.is_ascii_control()) || percent_decode(value).is_none() {
        return None;
    }
    let invalid = Proxy { protocol: Protocol::Invalid, host: String::new(), port: None, credentials: None };
    parse_after_scheme(scheme, rest).or(starts_as_url.then_some(invalid))
}

fn parse_after_scheme(scheme: &str, rest: &str) -> Option<Proxy> {
    let protocol = match scheme.to_ascii_lowercase().as_str() {
        "https" => Protocol::Https,
        "socks5" | "socks5h" => Protocol::Socks5,
        _ => Protocol::Http,
    };
    let authority = rest.split(['/', '?', '#']).next()?;
    let (credentials, address) = match authority.rsplit_once('@') {
        Some((userinfo, address)) => (Some(parse_credentials(userinfo)?), address),
        None => (None, authority),
    };
    let (host, port) = match address.rsplit_once(':') {
        Some((host, port)) if !address.ends_with(']') => (host, port),
        _ => (address, ""),
    };
    let is_bracketed = host.starts_with('[') && host.ends_with(']');
    let is_invalid = |c: char| " \\^`{|}".contains(c) || !is_bracketed && "%:[".contains(c);
    if address.is_empty() || host.contains(is_invalid) || !port.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let port = (!port.is_empty()).then(|| port.to_owned());
    Some(Proxy { protocol, host: host.replace("%25", "%"), port, credentials })
}

fn parse_credentials(userinfo: &str) -> Option<Credentials> {
    if !userinfo.chars().all(|c| c.is_ascii_alphanumeric() || "-._:~!$&'()*+,;=%@".contains(c)) {
        return None;
    }
    let (user, password) = userinfo.split_once(':').unwrap_or((userinfo, ""));
    Some(Credentials { user: percent_decode(user)?, password: percent_decode(password)? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_parsed_as_in_go() {
        for (value, protocol, address) in [
            ("proxy:3128", Protocol::Http, "proxy:3128"),
            ("HTTP://proxy:3128/", Protocol::Http, "proxy:3128"),
            ("https://[::1]", Protocol::Https, "[::1]:443"),
            ("socks5://10.0.0.1:9/x?y#z", Protocol::Socks5, "10.0.0.1:9"),
            ("u:p@proxy:1", Protocol::Http, "proxy:1"),
        ] {
            let proxy = parse(value).unwrap();
            assert_eq!((proxy.protocol, proxy.address().unwrap().as_str()), (protocol, address), "{value}");
        }
        for value in [" ", "not a url", "proxy:port", "http://proxy:1 ", "http://", "http://u:a b@proxy"] {
            assert!(parse(value).unwrap().address().is_err(), "{value:?}");
        }
        for value in ["%zz", "http://%zz", "10.0.0.1:port", "http://proxy:1\n", "[::1"] {
            assert_eq!(parse(value), None, "{value:?}");
        }
    }

    #[test]
    fn credentials_are_decoded_and_never_printed() {
        let proxy = parse("http://a%5Cb:se:c@r+et%2F@proxy").unwrap();
        let credentials = proxy.credentials.clone().unwrap();
        assert_eq!((&credentials.user[..], &credentials.password[..]), (&b"a\\b"[..], &b"se:c@r+et/"[..]));
        assert!(format!("{proxy:?}").contains("Credentials { .. }"));
    }
}
