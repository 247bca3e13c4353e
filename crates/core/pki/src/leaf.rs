//! The names in a certificate, and whether a host is one of them.

use std::net::IpAddr;

use crate::certificate::Certificate;

/// From this many names on, an error gives only their number.
const NAMES_SHOWN_MAX: usize = 100;

/// The names and the serial number of a certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Leaf {
    /// The common name; empty when there is none.
    pub common_name: String,
    /// Host names.
    pub dns_names: Vec<String>,
    /// Addresses.
    pub addresses: Vec<IpAddr>,
    /// The serial number, without leading zeros.
    pub serial: Vec<u8>,
    /// Whether the certificate has a list of alternative names, even an empty one.
    pub has_names: bool,
}

impl Leaf {
    /// Reads a certificate; `None` when it is malformed.
    pub fn parse(der: &[u8]) -> Option<Leaf> {
        Certificate::parse(der).ok().as_ref().map(Leaf::of)
    }

    pub(crate) fn of(certificate: &Certificate) -> Leaf {
        Leaf {
            common_name: certificate.common_name.clone(),
            dns_names: certificate.dns_names().to_vec(),
            addresses: certificate.addresses().to_vec(),
            serial: certificate.serial.clone(),
            has_names: certificate.extensions.names.is_some(),
        }
    }

    /// Go's `VerifyHostname`: the error is its text.
    pub fn check_host(&self, host: &str) -> Result<(), String> {
        let bare = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(host);
        let address = bare.parse::<IpAddr>().ok();
        let is_named = match address {
            Some(address) => {
                self.addresses.iter().any(|known| known.to_canonical() == address.to_canonical())
            }
            None => self.dns_names.iter().any(|pattern| matches(pattern, host)),
        };
        if is_named {
            return Ok(());
        }
        let host = if address.is_some() { bare } else { host };
        if !self.has_names && is_under(&self.common_name, host) {
            return Err("x509: certificate relies on legacy Common Name field, use SANs instead".into());
        }
        let (names, kind) = match address {
            Some(_) => (self.addresses.iter().map(ToString::to_string).collect(), "IP SANs"),
            None => (self.dns_names.clone(), "names"),
        };
        Err(match names.len() {
            0 if address.is_some() => {
                format!("x509: cannot validate certificate for {host} because it doesn't contain any IP SANs")
            }
            0 => format!("x509: certificate is not valid for any names, but wanted to match {host}"),
            NAMES_SHOWN_MAX.. => {
                format!("x509: certificate is valid for {} {kind}, but none matched {host}", names.len())
            }
            _ => format!("x509: certificate is valid for {}, not {host}", names.join(", ")),
        })
    }
}

/// Whether a certificate is valid at this time, judging by its dates alone.
pub fn is_in_time(der: &[u8], unix_seconds: u64) -> bool {
    let Ok(certificate) = Certificate::parse(der) else { return false };
    i64::try_from(unix_seconds)
        .is_ok_and(|now| (certificate.not_before..=certificate.not_after).contains(&now))
}

/// When a certificate expires, in seconds since 1970; `None` when it is malformed.
pub fn end(der: &[u8]) -> Option<i64> {
    Certificate::parse(der).ok().map(|certificate| certificate.not_after)
}

/// Whether a name in a certificate matches a host. If one of the two is not a valid host name, they must be
/// equal, apart from case.
fn matches(pattern: &str, host: &str) -> bool {
    if is_host(host.strip_suffix('.').unwrap_or(host), false) && is_host(pattern, true) {
        return is_under(pattern, host);
    }
    !matches!(pattern, "" | ".") && pattern.eq_ignore_ascii_case(host)
}

/// Compares label by label; the first of the pattern may be `*`.
fn is_under(pattern: &str, host: &str) -> bool {
    let host = host.strip_suffix('.').unwrap_or(host);
    match pattern.strip_prefix("*.") {
        Some(rest) => host.split_once('.').is_some_and(|(_, tail)| tail.eq_ignore_ascii_case(rest)),
        None => {
            !pattern.is_empty()
                && (pattern == "*" && !host.contains('.') || pattern.eq_ignore_ascii_case(host))
        }
    }
}

/// Whether a text is a valid host name, or a pattern for host names.
fn is_host(text: &str, is_pattern: bool) -> bool {
    let is_label = |label: &str| {
        !label.is_empty()
            && !label.starts_with('-')
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'))
    };
    let text = match text.strip_prefix("*.") {
        Some(rest) if is_pattern => rest,
        _ => text,
    };
    text.split('.').all(is_label)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_are_matched_as_in_go() {
        let leaf = Leaf {
            dns_names: vec!["a.example".into(), "*.b.example".into(), "*.lan".into()],
            has_names: true,
            addresses: vec!["10.0.0.1".parse().unwrap()],
            ..Leaf::default()
        };
        for host in [
            "a.example",
            "A.Example.",
            "x.b.example",
            "node.lan",
            "*.b.example",
            "10.0.0.1",
            "[::ffff:10.0.0.1]",
        ] {
            assert_eq!(leaf.check_host(host), Ok(()), "{host}");
        }
        for host in ["b.example", "x.y.b.example", ".b.example", "", "lan", "a.b.lan"] {
            assert!(leaf.check_host(host).is_err(), "{host}");
        }
        assert_eq!(
            leaf.check_host("10.0.0.2").unwrap_err(),
            "x509: certificate is valid for 10.0.0.1, not 10.0.0.2"
        );
        assert_eq!(
            leaf.check_host("c").unwrap_err(),
            "x509: certificate is valid for a.example, *.b.example, *.lan, not c"
        );
        assert_eq!(
            Leaf::default().check_host("10.0.0.2").unwrap_err(),
            "x509: cannot validate certificate for 10.0.0.2 because it doesn't contain any IP SANs"
        );
        let old = Leaf { common_name: "a.example".into(), ..Leaf::default() };
        assert_eq!(
            old.check_host("a.example").unwrap_err(),
            "x509: certificate relies on legacy Common Name field, use SANs instead"
        );
        let many = Leaf { dns_names: vec!["a".into(); 100], has_names: true, ..Leaf::default() };
        assert_eq!(
            many.check_host("b").unwrap_err(),
            "x509: certificate is valid for 100 names, but none matched b"
        );
        assert_eq!(Leaf::parse(b"x"), None);
    }
}
