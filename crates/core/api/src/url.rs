//! URLs of members and listeners, parsed and formatted exactly as in Go, because the ids of members and
//! clusters are computed from their text.

use std::fmt;
use std::net::{Ipv4Addr, Ipv6Addr};

/// One URL of a listener or a member. Sorts by its text, as in etcd.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Address {
    /// The URL as Go formats it.
    text: String,
    /// `http`, `https`, `unix` or `unixs`.
    pub scheme: String,
    /// Host and port, or the name of the socket file.
    pub host: String,
}

impl Address {
    /// Whether connections to it use TLS.
    pub fn is_secure(&self) -> bool {
        self.scheme == "https" || self.scheme == "unixs"
    }

    /// Whether it is a Unix socket.
    pub fn is_unix(&self) -> bool {
        self.scheme.starts_with("unix")
    }

    /// The host without its port.
    pub fn hostname(&self) -> &str {
        let host = self.host.rsplit_once(':').map_or(self.host.as_str(), |(host, _)| host);
        host.trim_start_matches('[').trim_end_matches(']')
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// Parses one URL. Spaces around it are ignored. The error is etcd's text.
pub fn parse(text: &str) -> Result<Address, String> {
    let given = text.trim();
    let (rest, fragment) = given.split_once('#').unwrap_or((given, ""));
    let parts = Parts::read(rest).map_err(|why| format!("parse {rest:?}: {why}"))?;
    match parts.scheme.as_str() {
        "http" | "https" => {
            if !has_port(&parts.host) {
                return Err(format!("URL address does not have the form \"host:port\": {given}"));
            }
            if !parts.path.is_empty() {
                return Err(format!("URL must not contain a path: {given}"));
            }
        }
        "unix" | "unixs" => {}
        _ => return Err(format!("URL scheme must be http, https, unix, or unixs: {given}")),
    }
    let mut text = parts.to_string();
    if !fragment.is_empty() {
        text.push('#');
        text.push_str(fragment);
    }
    let path = decode(parts.path, Part::Path).map_err(|why| format!("parse {rest:?}: {why}"))?;
    Ok(Address { text, scheme: parts.scheme, host: parts.host + &path })
}

/// Parses the members of a cluster, `name=url,name=url`. A member with several URLs is listed once for each.
/// Spaces around the parts are ignored, so that a list may be spread over several lines.
pub fn parse_members(text: &str) -> Result<Vec<(String, Vec<String>)>, String> {
    let mut members: Vec<(String, Vec<String>)> = Vec::new();
    for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
        let (name, url) = part.split_once('=').unwrap_or((part, ""));
        let url = parse(url)?.to_string();
        match members.iter_mut().find(|(known, _)| known == name) {
            Some((_, urls)) => urls.push(url),
            None => members.push((name.to_owned(), vec![url])),
        }
    }
    Ok(members)
}

/// A URL from a stored member record, without a slash at its end. Early versions of Mainstay stored such
/// slashes, which Go cannot read. The member's id does not change, because it is stored beside the URL.
pub fn without_slash(stored: &str) -> &str {
    let is_web = |scheme: &str| scheme.eq_ignore_ascii_case("http") || scheme.eq_ignore_ascii_case("https");
    let end = stored.trim_end_matches('/');
    match stored.split_once("://") {
        Some((scheme, host))
            if is_web(scheme)
                && !host.trim_end_matches('/').contains('/')
                && end.len() > scheme.len() + 1 =>
        {
            end
        }
        _ => stored,
    }
}

/// `host:port`, where the port may be empty.
fn has_port(host: &str) -> bool {
    match host.rsplit_once(':') {
        Some((name, _)) if name.starts_with('[') => name.ends_with(']'),
        Some((name, _)) => !name.contains(':'),
        None => false,
    }
}

/// The parts of a URL, except its fragment.
struct Parts<'a> {
    scheme: String,
    /// Everything after the scheme, if it does not begin with a slash.
    opaque: &'a str,
    user: Option<&'a str>,
    /// Decoded.
    host: String,
    /// Whether there is no `//`.
    lacks_host: bool,
    /// As it was given.
    path: &'a str,
    query: Option<&'a str>,
}

impl<'a> Parts<'a> {
    fn read(text: &'a str) -> Result<Parts<'a>, String> {
        if text.bytes().any(|byte| byte < b' ' || byte == 0x7f) {
            return Err("net/url: invalid control character in URL".to_owned());
        }
        let (scheme, rest) = split_scheme(text)?;
        let (rest, query) = match rest.split_once('?') {
            Some((rest, query)) => (rest, Some(query)),
            None => (rest, None),
        };
        let mut parts = Parts {
            scheme: scheme.to_ascii_lowercase(),
            opaque: "",
            user: None,
            host: String::new(),
            lacks_host: false,
            path: rest,
            query,
        };
        if !rest.starts_with('/') {
            if !scheme.is_empty() {
                (parts.opaque, parts.path) = (rest, "");
            } else if rest.split('/').next().is_some_and(|first| first.contains(':')) {
                return Err("first path segment in URL cannot contain colon".to_owned());
            }
            return Ok(parts);
        }
        let Some(authority) =
            rest.strip_prefix("//").filter(|_| !scheme.is_empty() || !rest.starts_with("///"))
        else {
            parts.lacks_host = true;
            decode(rest, Part::Path)?;
            return Ok(parts);
        };
        let (authority, path) = authority.split_at(authority.find('/').unwrap_or(authority.len()));
        let (user, host) = match authority.rsplit_once('@') {
            Some((user, host)) => (Some(user), host),
            None => (None, authority),
        };
        (parts.user, parts.path) = (user, path);
        parts.host = read_host(&parts.scheme, host)?;
        if user.is_some_and(|user| {
            !user.bytes().all(|b| b.is_ascii_alphanumeric() || b"-._:~!$&'()*+,;=%@".contains(&b))
        }) {
            return Err("net/url: invalid userinfo".to_owned());
        }
        decode(path, Part::Path)?;
        Ok(parts)
    }
}

impl fmt::Display for Parts<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.scheme, self.opaque)?;
        let has_host = !self.host.is_empty() || self.user.is_some();
        if self.opaque.is_empty() && (has_host || (!self.lacks_host && !self.path.is_empty())) {
            f.write_str("//")?;
            if let Some(user) = self.user {
                write!(f, "{user}@")?;
            }
            encode(f, self.host.as_bytes(), Part::Host)?;
        }
        // A path stays as it was written, unless it has characters that must be encoded.
        let is_plain = |byte: u8| Part::Path.holds(byte) || b"!'()*[]%".contains(&byte);
        match decode(self.path, Part::Path) {
            Ok(path) if !self.path.bytes().all(is_plain) => encode(f, path.as_bytes(), Part::Path)?,
            _ => f.write_str(self.path)?,
        }
        self.query.map_or(Ok(()), |query| write!(f, "?{query}"))
    }
}

fn split_scheme(text: &str) -> Result<(&str, &str), String> {
    for (at, byte) in text.bytes().enumerate() {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' => {}
            b'0'..=b'9' | b'+' | b'-' | b'.' if at > 0 => {}
            b':' if at == 0 => return Err("missing protocol scheme".to_owned()),
            b':' => return Ok((&text[..at], &text[at + 1..])),
            _ => break,
        }
    }
    Ok(("", text))
}

fn read_host(scheme: &str, host: &str) -> Result<String, String> {
    let is_port = |text: &str| {
        text.is_empty() || text.strip_prefix(':').is_some_and(|port| port.bytes().all(|b| b.is_ascii_digit()))
    };
    let wrong_port = |port: &str| format!("invalid port {port:?} after host");
    match host.rfind('[') {
        Some(1..) => return Err("invalid IP-literal".to_owned()),
        Some(_) => {
            let end = host.rfind(']').ok_or("missing ']' in host")?;
            let (name, port) = (&host[1..end], &host[end + 1..]);
            if !is_port(port) {
                return Err(wrong_port(port));
            }
            let (address, zone) = name.split_at(name.find("%25").unwrap_or(name.len()));
            let (address, zone) = (decode(address, Part::Host)?, decode(zone, Part::Zone)?);
            if address.parse::<Ipv4Addr>().is_ok() {
                return Err("invalid IP-literal".to_owned());
            }
            if address.parse::<Ipv6Addr>().is_err() || zone == "%" {
                return Err(format!("invalid host: ParseAddr({:?}): unable to parse IP", address + &zone));
            }
            return Ok(format!("[{address}{zone}]{port}"));
        }
        None => {}
    }
    let colon = if scheme.starts_with("http") { host.find(':') } else { host.rfind(':') };
    match colon.map(|at| &host[at..]) {
        Some(port) if !is_port(port) => Err(wrong_port(port)),
        _ => decode(host, Part::Host),
    }
}

/// The part of a URL that a text belongs to. It decides which characters must be escaped.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Part {
    Host,
    /// The zone after the `%` of an IPv6 address.
    Zone,
    Path,
}

impl Part {
    /// Whether the byte needs no escape in this part.
    fn holds(self, byte: u8) -> bool {
        let special: &[u8] = if self == Part::Path { b"-_.~$&+,/:;=@" } else { b"-_.~!$&'()*+,;=:[]<>\"" };
        byte.is_ascii_alphanumeric() || special.contains(&byte)
    }
}

fn decode(text: &str, part: Part) -> Result<String, String> {
    let mut out = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some((&byte, after)) = rest.split_first() {
        rest = after;
        if byte != b'%' {
            if part != Part::Path && byte.is_ascii() && !part.holds(byte) {
                return Err(format!("invalid character {:?} in host name", char::from(byte).to_string()));
            }
            out.push(byte);
            continue;
        }
        let code = after.get(..2).and_then(|code| std::str::from_utf8(code).ok());
        let value =
            code.and_then(|code| u8::from_str_radix(code, 16).ok().filter(|_| !code.starts_with('+')));
        let wrong = || {
            let shown = String::from_utf8_lossy(&after[..after.len().min(2)]).into_owned();
            format!("invalid URL escape {:?}", format!("%{shown}"))
        };
        let value = value.ok_or_else(wrong)?;
        let is_allowed = match part {
            Part::Path => true,
            Part::Host => !value.is_ascii() || value == b'%',
            Part::Zone => value == b'%' || value == b' ' || Part::Host.holds(value),
        };
        if !is_allowed {
            return Err(wrong());
        }
        out.push(value);
        rest = &after[2..];
    }
    // Invalid UTF-8 may be replaced, since it cannot name anything that could be dialled.
    Ok(String::from_utf8_lossy(&out).into_owned())
}

fn encode(f: &mut fmt::Formatter<'_>, bytes: &[u8], part: Part) -> fmt::Result {
    bytes.iter().try_for_each(|&byte| match part.holds(byte) {
        true => write!(f, "{}", char::from(byte)),
        false => write!(f, "%{byte:02X}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_formatted_as_by_go() {
        for (given, text, host) in [
            ("http://a:1", "http://a:1", "a:1"),
            (" HTTPS://A:1 ", "https://A:1", "A:1"),
            ("http://:2380", "http://:2380", ":2380"),
            ("http://a:1?x=/y#z", "http://a:1?x=/y#z", "a:1"),
            ("http://a:1?", "http://a:1?", "a:1"),
            ("http://u@a:1#", "http://u@a:1", "a:1"),
            ("http://[::1]:1", "http://[::1]:1", "[::1]:1"),
            ("http://[fe80::1%25eth0]:1", "http://[fe80::1%25eth0]:1", "[fe80::1%eth0]:1"),
            ("http://\u{fc}:1", "http://%C3%BC:1", "\u{fc}:1"),
            ("unix://localhost:1", "unix://localhost:1", "localhost:1"),
            ("unix:///run/e:1", "unix:///run/e:1", "/run/e:1"),
            ("Unixs:/run/e", "unixs:/run/e", "/run/e"),
            ("unix:///a b", "unix:///a%20b", "/a b"),
        ] {
            let url = parse(given).unwrap();
            assert_eq!((url.to_string().as_str(), url.host.as_str()), (text, host), "{given}");
        }
        assert_eq!(parse("http://[::1]:80").unwrap().hostname(), "::1");
    }

    #[test]
    fn invalid_urls_are_refused_with_gos_texts() {
        let form = |url: &str| format!("URL address does not have the form \"host:port\": {url}");
        let scheme = |url: &str| format!("URL scheme must be http, https, unix, or unixs: {url}");
        for (given, text) in [
            ("http://a:1/", "URL must not contain a path: http://a:1/".to_owned()),
            ("http://a:1//x", "URL must not contain a path: http://a:1//x".to_owned()),
            ("http://a", form("http://a")),
            ("http:a:1", form("http:a:1")),
            ("http:/a:1", form("http:/a:1")),
            ("http://[::1]", form("http://[::1]")),
            ("", scheme("")),
            ("localhost:1", scheme("localhost:1")),
            ("//a:1", scheme("//a:1")),
            (
                "127.0.0.1:1",
                "parse \"127.0.0.1:1\": first path segment in URL cannot contain colon".to_owned(),
            ),
            ("http://a:x", "parse \"http://a:x\": invalid port \":x\" after host".to_owned()),
            ("http://::1:1", "parse \"http://::1:1\": invalid port \"::1:1\" after host".to_owned()),
            ("http://a b:1", "parse \"http://a b:1\": invalid character \" \" in host name".to_owned()),
            ("http://%41:1", "parse \"http://%41:1\": invalid URL escape \"%41\"".to_owned()),
            ("://a", "parse \"://a\": missing protocol scheme".to_owned()),
        ] {
            assert_eq!(parse(given).unwrap_err(), text, "{given}");
        }
    }

    #[test]
    fn members_are_listed_with_their_urls() {
        let members = parse_members("a=http://a:1,\n b=HTTP://b:1,,a=http://a:2").unwrap();
        let urls = |urls: &[&str]| urls.iter().map(ToString::to_string).collect::<Vec<_>>();
        let both = urls(&["http://a:1", "http://a:2"]);
        assert_eq!(members, [("a".to_owned(), both), ("b".to_owned(), urls(&["http://b:1"]))]);
        assert!(parse_members("a").is_err() && parse_members("a=http://a:1/").is_err());
    }

    #[test]
    fn a_slash_at_the_end_of_a_stored_url_is_removed() {
        assert_eq!(without_slash("http://a:1/"), "http://a:1");
        for kept in ["http://a:1", "http://a:1/x/", "unix:///run/", "http://", "", "/"] {
            assert_eq!(without_slash(kept), kept);
        }
    }
}
