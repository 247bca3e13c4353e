//! The address of a host, validated so that it is safe in URLs, certificates and settings.

use std::fmt;
use std::net::{IpAddr, ToSocketAddrs};
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::{Error, Result};

/// An IP address or a DNS name, in its canonical form.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct Address(String);

impl Address {
    pub(crate) fn ip(&self) -> Option<IpAddr> {
        self.0.parse().ok()
    }

    pub(crate) fn is_loopback(&self) -> bool {
        self.ip().map_or(self.0 == "localhost", |ip| ip.is_loopback())
    }

    pub(crate) fn url(&self, port: u16) -> String {
        if self.0.contains(':') {
            format!("https://[{self}]:{port}")
        } else {
            format!("https://{self}:{port}")
        }
    }

    /// Whether it is this IP address, or a name that resolves to it.
    pub(crate) fn leads_to(&self, ip: IpAddr) -> bool {
        self.resolve().is_ok_and(|all| all.contains(&ip))
    }

    /// Whether it is an IP address of this host.
    pub(crate) fn is_local_ip(&self) -> bool {
        self.ip().is_some_and(|ip| std::net::TcpListener::bind((ip, 0)).is_ok())
    }

    pub(crate) fn resolve(&self) -> Result<Vec<IpAddr>> {
        let sockets = (self.0.as_str(), 0).to_socket_addrs();
        Ok(sockets
            .map_err(|_| Error::Unresolved { name: self.0.clone() })?
            .map(|socket| socket.ip())
            .collect())
    }
}

impl FromStr for Address {
    type Err = Error;

    fn from_str(text: &str) -> Result<Address> {
        let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
        match bare.parse::<IpAddr>().map(|ip| ip.to_canonical()) {
            Ok(ip) if !ip.is_unspecified() && !ip.is_multicast() => Ok(Address(ip.to_string())),
            Err(_) if is_dns_name(text) => Ok(Address(text.to_ascii_lowercase())),
            _ => Err(Error::InvalidAddress { text: text.to_owned() }),
        }
    }
}

impl TryFrom<String> for Address {
    type Error = Error;

    fn try_from(text: String) -> Result<Address> {
        text.parse()
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// RFC 1123, section 2.1. A name of digits and dots is a mistyped IP address.
fn is_dns_name(text: &str) -> bool {
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && label.trim_matches('-') == label
            && label.chars().all(|c| c.is_ascii_alphanumeric() || c == '-')
    };
    text.len() <= 253 && text.split('.').all(is_label) && text.contains(|c: char| c.is_ascii_alphabetic())
}
