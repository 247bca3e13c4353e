//! Endpoints in the forms that users write: `host:port`, `http://host:port`, `unix://path`.

use std::path::PathBuf;

use crate::TlsSettings;

/// The scheme before `://`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scheme {
    /// No scheme: TLS if the client has TLS settings.
    None,
    /// Never TLS.
    Http,
    /// Always TLS.
    Https,
    /// A Unix socket: TLS if the client has TLS settings.
    Unix,
    /// A Unix socket with TLS.
    Unixs,
}

/// Where to connect to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Target {
    /// `host:port`. The host is resolved when it is dialled.
    Tcp(String),
    /// The path of a Unix socket.
    Unix(PathBuf),
}

/// One endpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    given: String,
    pub(crate) scheme: Scheme,
    pub(crate) target: Target,
}

impl Endpoint {
    /// Parses an endpoint. A text that is not a known URL is taken as an address, and fails when it is
    /// dialled.
    #[must_use]
    pub fn parse(given: &str) -> Endpoint {
        let is_web = |scheme: &str, rest: &str, name: &str| {
            scheme.eq_ignore_ascii_case(name) && rest.starts_with("//")
        };
        let (scheme, rest) = match given.split_once(':') {
            Some((scheme, rest)) if is_web(scheme, rest, "http") => (Scheme::Http, rest),
            Some((scheme, rest)) if is_web(scheme, rest, "https") => (Scheme::Https, rest),
            Some(("unix", rest)) => (Scheme::Unix, rest),
            Some(("unixs", rest)) => (Scheme::Unixs, rest),
            _ => (Scheme::None, given),
        };
        let rest = rest.strip_prefix("//").unwrap_or(rest);
        let target = match scheme {
            Scheme::Unix | Scheme::Unixs => Target::Unix(PathBuf::from(rest)),
            Scheme::None => Target::Tcp(with_host(rest)),
            Scheme::Http | Scheme::Https => {
                let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
                let host = authority.rsplit_once('@').map_or(authority, |(_, host)| host);
                Target::Tcp(with_host(host))
            }
        };
        Endpoint { given: given.to_owned(), scheme, target }
    }

    /// The endpoint as the user wrote it.
    #[must_use]
    pub fn given(&self) -> &str {
        &self.given
    }

    /// The scheme before `://`.
    #[must_use]
    pub fn scheme(&self) -> Scheme {
        self.scheme
    }

    /// The TLS settings for this endpoint, given those of the client. `None` for plaintext.
    pub(crate) fn tls(&self, configured: Option<&TlsSettings>) -> Option<TlsSettings> {
        match self.scheme {
            Scheme::Http => None,
            Scheme::None | Scheme::Unix => configured.cloned(),
            Scheme::Https | Scheme::Unixs => Some(configured.cloned().unwrap_or_default()),
        }
    }

    /// `host:port` or the path of the socket, as in log lines.
    #[must_use]
    pub fn authority(&self) -> String {
        match &self.target {
            Target::Tcp(address) => address.clone(),
            Target::Unix(path) => path.display().to_string(),
        }
    }

    /// The `:authority` of requests. For a Unix socket it is the file's name, which is `localhost:PORT` for
    /// sockets that etcd creates.
    pub(crate) fn host(&self) -> String {
        match &self.target {
            Target::Tcp(address) => address.clone(),
            Target::Unix(path) => {
                path.file_name().map_or_else(String::new, |name| name.to_string_lossy().into_owned())
            }
        }
    }

    /// The name that the server's certificate is checked against.
    pub(crate) fn server_name(&self) -> String {
        let authority = self.host();
        let name = split_host_port(&authority).map_or(authority.as_str(), |(host, _)| host);
        // A fully qualified name may end with a dot, but names in certificates do not.
        name.strip_suffix('.').unwrap_or(name).to_owned()
    }
}

/// An address without a host means this machine.
fn with_host(address: &str) -> String {
    if address.starts_with(':') { format!("localhost{address}") } else { address.to_owned() }
}

/// Splits `host:port`. An IPv6 host must be in brackets.
pub(crate) fn split_host_port(address: &str) -> Option<(&str, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    let host = match host.strip_prefix('[') {
        Some(inner) => inner.strip_suffix(']')?,
        None if host.contains(':') => return None,
        None => host,
    };
    Some((host, port.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_are_parsed_in_all_forms() {
        let cases = [
            ("127.0.0.1:2379", Scheme::None, "127.0.0.1:2379", "127.0.0.1"),
            ("http://localhost:2379", Scheme::Http, "localhost:2379", "localhost"),
            ("https://[::1]:2379/", Scheme::Https, "[::1]:2379", "::1"),
            ("https://u:p@db:2379/x?y", Scheme::Https, "db:2379", "db"),
            ("unix://localhost:m0", Scheme::Unix, "localhost:m0", "localhost:m0"),
            ("https://db.test.:2379", Scheme::Https, "db.test.:2379", "db.test"),
            ("unixs:///run/db:1", Scheme::Unixs, "/run/db:1", "db"),
            ("unix:/run/db", Scheme::Unix, "/run/db", "db"),
            ("localhost", Scheme::None, "localhost", "localhost"),
            (":2379", Scheme::None, "localhost:2379", "localhost"),
            ("HTTPS://:2379", Scheme::Https, "localhost:2379", "localhost"),
            ("Http://a:1/", Scheme::Http, "a:1", "a"),
        ];
        for (given, scheme, authority, name) in cases {
            let endpoint = Endpoint::parse(given);
            assert_eq!(endpoint.scheme(), scheme, "{given}");
            assert_eq!(endpoint.authority(), authority, "{given}");
            assert_eq!(endpoint.server_name(), name, "{given}");
            assert_eq!(endpoint.given(), given);
        }
        assert_eq!(Endpoint::parse("unix://localhost:2379").host(), "localhost:2379");
        assert_eq!(Endpoint::parse("unix:///run/etcd/db.sock").host(), "db.sock");
        assert_eq!(split_host_port("a:b:1"), None);
        assert_eq!(split_host_port("a:x"), None);
    }
}
