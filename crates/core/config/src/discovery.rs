//! How a founding member learns of the others when the flags do not list them.

use std::time::Duration;

use super::raw::RawConfig;
use super::{flags, value};

/// The discovery service, where founding members register: another etcd cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Service {
    pub endpoints: Vec<String>,
    /// Identifies the new cluster at the service.
    pub token: String,
    pub dial_timeout: Duration,
    pub request_timeout: Duration,
    pub keepalive_time: Duration,
    pub keepalive_timeout: Duration,
    pub insecure_transport: bool,
    pub skip_verify: bool,
    pub cert: String,
    pub key: String,
    pub cacert: String,
    /// The name that the certificate of the service must have, if not that of the host.
    pub server_name: String,
    pub user: String,
    pub password: String,
    /// Sent instead of logging in with a password.
    pub auth_token: String,
    /// Longest request in bytes; `None` is the client's own limit.
    pub max_request_bytes: Option<usize>,
    /// Longest answer in bytes.
    pub max_answer_bytes: Option<usize>,
}

/// Discovery by SRV records in DNS.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Domain {
    pub name: String,
    /// Appended to the names of the SRV services.
    pub suffix: String,
}

/// The way of discovery that was chosen, if any.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Discovery {
    None,
    Service(Box<Service>),
    Domain(Domain),
}

impl Discovery {
    /// Reads the settings of discovery. The error is etcd's text. `initial_cluster` is the list of founding
    /// members that applies.
    pub(super) fn check(raw: &RawConfig, initial_cluster: &str) -> Result<Discovery, String> {
        let (endpoints, token, domain) =
            (raw.list("discovery-endpoints"), raw.text("discovery-token"), raw.text("discovery-srv"));
        let ways = [!initial_cluster.is_empty(), !domain.is_empty(), !endpoints.is_empty()];
        if ways.into_iter().filter(|way| *way).count() > 1 {
            return Err("multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \
                        \"discovery-endpoints\" or \"discovery-srv\""
                .into());
        }
        if token.is_empty() != endpoints.is_empty() {
            return Err("both --discovery-token and --discovery-endpoints must be set".into());
        }
        if endpoints.iter().any(|endpoint| endpoint.trim().is_empty()) {
            return Err("--discovery-endpoints must not contain empty endpoints".into());
        }
        if !endpoints.is_empty() {
            return Ok(Discovery::Service(Box::new(service(raw, endpoints))));
        }
        Ok(match domain {
            "" => Discovery::None,
            name => {
                Discovery::Domain(Domain { name: name.into(), suffix: raw.text("discovery-srv-name").into() })
            }
        })
    }
}

fn service(raw: &RawConfig, endpoints: Vec<String>) -> Service {
    let text = |name: &str| raw.text(name).to_string();
    let duration = |name: &str| value::parse_duration(raw.text(name)).expect("checked when it was given");
    let limit = |name: &str| {
        let bytes = value::parse_int(raw.text(name)).expect("checked when it was given");
        usize::try_from(bytes).ok().filter(|bytes| *bytes > 0)
    };
    Service {
        endpoints,
        token: text("discovery-token"),
        dial_timeout: duration("discovery-dial-timeout"),
        request_timeout: duration("discovery-request-timeout"),
        keepalive_time: duration("discovery-keepalive-time"),
        keepalive_timeout: duration("discovery-keepalive-timeout"),
        insecure_transport: raw.is_on("discovery-insecure-transport"),
        skip_verify: raw.is_on("discovery-insecure-skip-tls-verify"),
        cert: text("discovery-cert"),
        key: text("discovery-key"),
        cacert: text("discovery-cacert"),
        server_name: text("discovery-config.client.secure.server-name"),
        user: text("discovery-user"),
        password: text("discovery-password"),
        auth_token: text("discovery-config.client.auth.token"),
        max_request_bytes: limit("discovery-config.client.max-request-bytes"),
        max_answer_bytes: limit("discovery-config.client.max-recv-bytes"),
    }
}

/// Whether the default of `--initial-cluster` is dropped, because the founding members are to be discovered.
/// In a configuration file, a list that equals the default counts as not given, as in etcd.
pub(super) fn replaces_default(raw: &RawConfig) -> bool {
    let given = |name: &str| raw.is_set(name) && !raw.text(name).is_empty();
    let (domain, endpoints) = (given("discovery-srv"), !raw.list("discovery-endpoints").is_empty());
    if raw.is_set("config-file") {
        let is_default =
            flags::find("initial-cluster").is_some_and(|flag| raw.text(flag.name) == flag.default);
        return (domain || endpoints) && is_default;
    }
    (domain || endpoints || given("discovery-srv-name")) && !raw.is_set("initial-cluster")
}

#[cfg(test)]
mod tests {
    use super::super::Config;
    use super::*;

    #[test]
    fn only_one_way_to_find_founding_members_may_be_given() {
        let many = "multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \
                    \"discovery-endpoints\" or \"discovery-srv\"";
        let both = "both --discovery-token and --discovery-endpoints must be set";
        let cases: [(&[&str], &str); 7] = [
            (&["--initial-cluster=a=http://1.1.1.1:1", "--discovery-srv=x.org"], many),
            (&["--initial-cluster=default=http://localhost:2380", "--discovery-srv=x.org"], many),
            (&["--discovery-srv=x.org", "--discovery-endpoints=a:1", "--discovery-token=t"], many),
            (&["--discovery-endpoints=a:1"], both),
            (&["--discovery-token=t"], both),
            (
                &["--discovery-endpoints=", "--discovery-token=t"],
                "--discovery-endpoints must not contain empty endpoints",
            ),
            (
                &["--discovery-endpoints=a:1,", "--discovery-token=t"],
                "--discovery-endpoints must not contain empty endpoints",
            ),
        ];
        for (arguments, text) in cases {
            assert_eq!(Config::of(arguments).unwrap_err(), text, "{arguments:?}");
        }
        let config =
            Config::of(&["--initial-cluster=", "--discovery-srv=x.org", "--discovery-srv-name=y"]).unwrap();
        assert_eq!(config.discovery, Discovery::Domain(Domain { name: "x.org".into(), suffix: "y".into() }));
    }

    #[test]
    fn discovery_drops_the_default_list_of_founding_members() {
        let found = |arguments: &[&str]| Config::of(arguments).unwrap().initial_cluster;
        assert_eq!(found(&["--discovery-srv=x.org", "--name=a"]), "");
        assert_eq!(found(&["--discovery-srv-name=y"]), "");
        assert_eq!(found(&["--discovery-endpoints=a:1", "--discovery-token=t"]), "");
        assert_eq!(found(&["--discovery-srv="]), "default=http://localhost:2380");
    }

    #[test]
    fn endpoints_are_sorted_and_the_service_has_its_own_settings() {
        let config =
            Config::of(&["--discovery-endpoints=b:1,a:1,b:1", "--discovery-token=t", "--discovery-user=u"])
                .unwrap();
        let Discovery::Service(service) = config.discovery else { panic!("{:?}", config.discovery) };
        assert_eq!(
            (service.endpoints, service.token),
            (vec!["a:1".to_owned(), "b:1".to_owned()], "t".to_owned())
        );
        assert_eq!(service.request_timeout, Duration::from_secs(5));
        assert!(service.insecure_transport && !service.skip_verify && service.user == "u");
    }
}
