//! Decides who may use the console.
//!
//! The token in the printed URL is exchanged for a session cookie. Browsers send a host's cookies to all of its ports,
//! and treat those ports as one site, so `SameSite` does not protect against another local server.
//!
//! Invariants:
//! - The cookie is limited to a random path, which only the holder of the token learns. A server on another port cannot
//!   make the browser request that path, so it never receives the cookie.
//! - A request that another origin caused is rejected, even if it has the cookie.
//! - `Host` names loopback, which defeats DNS rebinding. Its port is free, because a tunnel may change it.

use std::hint::black_box;
use std::net::IpAddr;

use axum::http::uri::Authority;
use axum::http::{HeaderMap, Method};

const COOKIE: &str = "etcdctl-console";

/// Why a request is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Denial {
    Host,
    Origin,
    Token,
}

impl Denial {
    pub(crate) fn explanation(self) -> &'static str {
        match self {
            Denial::Host => "The console responds only to localhost and loopback addresses.",
            Denial::Origin => "Another site caused this request. Use the console's own pages.",
            Denial::Token => "Open the URL that etcdctl console printed. It changes with every start.",
        }
    }
}

/// The secrets of one run of the console.
pub(crate) struct Access {
    token: String,
    path: String,
    session: String,
}

impl Access {
    pub(crate) fn generate() -> Result<Access, getrandom::Error> {
        let random = || Ok(format!("{:016x}{:016x}", getrandom::u64()?, getrandom::u64()?));
        Ok(Access { token: random()?, path: random()?, session: random()? })
    }

    pub(crate) fn token(&self) -> &str {
        &self.token
    }

    /// Exchanges the token for the session.
    pub(crate) fn admit(&self, token: &str) -> Result<Session, Denial> {
        if !is_equal(token, &self.token) {
            return Err(Denial::Token);
        }
        let base = format!("/{}/", self.path);
        let cookie = format!("{COOKIE}={}; Path={base}; HttpOnly; SameSite=Strict", self.session);
        Ok(Session { base, cookie })
    }

    /// Checks a request of a session, and returns the part of its path that names the route.
    pub(crate) fn route<'a>(
        &self,
        method: &Method,
        path: &'a str,
        headers: &HeaderMap,
    ) -> Result<&'a str, Denial> {
        let (base, route) = path.trim_start_matches('/').split_once('/').ok_or(Denial::Token)?;
        let cookies = header(headers, "cookie").unwrap_or_default().split(';');
        let mut sessions = cookies.filter_map(|cookie| cookie.trim().strip_prefix(COOKIE)?.strip_prefix('='));
        if !is_equal(base, &self.path) || !sessions.any(|session| is_equal(session, &self.session)) {
            return Err(Denial::Token);
        }
        let is_own_origin = match header(headers, "origin") {
            Some(origin) => {
                origin.strip_prefix("http://").is_some_and(|host| Some(host) == header(headers, "host"))
            }
            None => method == Method::GET,
        };
        let is_own_site = matches!(header(headers, "sec-fetch-site"), None | Some("none" | "same-origin"));
        if is_own_origin && is_own_site { Ok(route) } else { Err(Denial::Origin) }
    }
}

/// What the holder of the token receives.
pub(crate) struct Session {
    /// The path below which all views are.
    pub(crate) base: String,
    /// The value of `Set-Cookie`.
    pub(crate) cookie: String,
}

pub(crate) fn check_host(headers: &HeaderMap) -> Result<(), Denial> {
    let authority = header(headers, "host").and_then(|host| host.parse::<Authority>().ok());
    let host = authority.as_ref().ok_or(Denial::Host)?.host();
    let is_loopback =
        host.trim_matches(['[', ']']).parse().is_ok_and(|address: IpAddr| address.is_loopback());
    if is_loopback || host == "localhost" { Ok(()) } else { Err(Denial::Host) }
}

/// A header that is not text reads as empty, which no check accepts.
fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name).map(|value| value.to_str().unwrap_or_default())
}

/// Takes the same time wherever the texts differ. The length of a secret is public.
fn is_equal(given: &str, secret: &str) -> bool {
    let difference =
        given.bytes().zip(secret.bytes()).fold(0, |sum, (one, other)| black_box(sum | (one ^ other)));
    given.len() == secret.len() && difference == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_hosts_are_accepted() {
        let accepts = |host: &str| {
            check_host(&HeaderMap::from_iter([(axum::http::header::HOST, host.parse().unwrap())])).is_ok()
        };
        assert_eq!(["127.0.0.1:80", "localhost:9", "[::1]:2", "localhost"].map(accepts), [true; 4]);
        assert_eq!(["localhost.example", "127.0.0.1.example:80", "0.0.0.0:80", ""].map(accepts), [false; 4]);
    }

    #[test]
    fn a_part_of_the_token_is_not_enough() {
        let access = Access::generate().unwrap();
        let admits = |token: &str| access.admit(token).is_ok();
        assert_eq!(
            ["", &access.token[..31], &access.session, &access.token].map(admits),
            [false, false, false, true]
        );
    }
}
