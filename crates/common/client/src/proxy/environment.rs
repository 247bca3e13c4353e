//! Selects a proxy by the environment variables, following `golang.org/x/net/http/httpproxy`.

use std::sync::OnceLock;

use super::no_proxy::NoProxy;
use super::{Proxy, Target, url};

/// The proxy variables, parsed.
#[derive(Debug)]
pub(super) struct Environment {
    http: Option<Proxy>,
    https: Option<Proxy>,
    no_proxy: NoProxy,
}

impl Environment {
    /// The variables of this process. They are read once.
    pub(super) fn of_process() -> &'static Environment {
        static READ: OnceLock<Environment> = OnceLock::new();
        READ.get_or_init(|| {
            Environment::read(|name| std::env::var_os(name).map(|value| value.to_string_lossy().into_owned()))
        })
    }

    fn read(variable: impl Fn(&str) -> Option<String>) -> Environment {
        let non_empty = |name: &str| variable(name).filter(|value| !value.is_empty());
        let either_case = |name: &str| non_empty(name).or_else(|| non_empty(&name.to_lowercase()));
        // In a CGI program, HTTP_PROXY comes from the `Proxy` header of a request (CVE-2016-5386).
        let is_cgi = non_empty("REQUEST_METHOD").is_some();
        Environment {
            http: either_case("HTTP_PROXY").filter(|_| !is_cgi).and_then(|value| url::parse(&value)),
            https: either_case("HTTPS_PROXY").and_then(|value| url::parse(&value)),
            no_proxy: NoProxy::parse(&either_case("NO_PROXY").unwrap_or_default()),
        }
    }

    pub(super) fn select(&self, target: Target<'_>) -> Option<&Proxy> {
        let proxy = if target.is_tls { &self.https } else { &self.http };
        proxy.as_ref().filter(|_| !self.no_proxy.excludes(target.address))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The hosts of the proxies for a plaintext and for a TLS target; empty for a direct connection.
    fn selected(variables: &[(&str, &str)]) -> [String; 2] {
        let find = |name: &str| variables.iter().find(|(known, _)| *known == name).map(|it| it.1.to_owned());
        let environment = Environment::read(find);
        [false, true].map(|is_tls| {
            let proxy = environment.select(Target { address: "etcd.test:2379", is_tls });
            proxy.map(|proxy| proxy.host.clone()).unwrap_or_default()
        })
    }

    #[test]
    fn each_scheme_has_its_variable_and_upper_case_wins() {
        assert_eq!(selected(&[]), ["", ""]);
        assert_eq!(selected(&[("HTTP_PROXY", "a"), ("ALL_PROXY", "b")]), ["a", ""]);
        assert_eq!(selected(&[("https_proxy", "b")]), ["", "b"]);
        assert_eq!(selected(&[("HTTPS_PROXY", "a"), ("https_proxy", "b")]), ["", "a"]);
        assert_eq!(selected(&[("HTTP_PROXY", ""), ("http_proxy", "b")]), ["b", ""]);
        assert_eq!(selected(&[("HTTP_PROXY", "a"), ("no_proxy", "test")]), ["", ""]);
        assert_eq!(selected(&[("HTTP_PROXY", "a"), ("no_proxy", "test"), ("NO_PROXY", "x")]), ["a", ""]);
        assert_eq!(
            selected(&[("HTTP_PROXY", "a"), ("HTTPS_PROXY", "b"), ("REQUEST_METHOD", "GET")]),
            ["", "b"]
        );
    }
}
