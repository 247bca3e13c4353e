//! Checks the flags of `etcd grpc-proxy start`, with the order and texts of etcd.

use pki::suites::Policy;

use crate::command::Given;

/// TLS versions by name; an empty name leaves the choice to the proxy.
const TLS_VERSIONS: [&str; 3] = ["", "TLS1.2", "TLS1.3"];

fn tls_version(given: &Given, name: &str) -> Result<usize, String> {
    let text = given.text(name);
    let known = TLS_VERSIONS.iter().position(|version| *version == text);
    known.ok_or_else(|| {
        format!("{name} is invalid: unexpected TLS version {text:?} (must be one of: TLS1.2, TLS1.3)")
    })
}

/// Checks flags against each other.
pub(super) fn check(given: &Given) -> Result<(), String> {
    let (prefix, ttl) = (given.text("resolver-prefix"), given.number("resolver-ttl"));
    let advertised = given.text("advertise-client-url");
    if !prefix.is_empty() && ttl < 1 {
        return Err(format!("invalid resolver-ttl {ttl}"));
    }
    if prefix.is_empty() && ttl > 0 {
        return Err(format!("invalid resolver-prefix {prefix:?}"));
    }
    if !prefix.is_empty() && advertised.is_empty() {
        return Err(format!("invalid advertise-client-url {advertised:?}"));
    }
    if given.switch("auto-tls") && given.number("self-signed-cert-validity") == 0 {
        return Err("selfSignedCertValidity is invalid,it should be greater than 0".into());
    }
    let (min, max) = (tls_version(given, "tls-min-version")?, tls_version(given, "tls-max-version")?);
    if max != 0 && min > max {
        return Err(format!(
            "min version ({}) is greater than max version ({})",
            TLS_VERSIONS[min], TLS_VERSIONS[max]
        ));
    }
    if min == 2 && !given.list("listen-cipher-suites").is_empty() {
        return Err("cipher suites cannot be configured when only TLS1.3 is enabled".into());
    }
    Ok(())
}

/// Checks the limits of messages against each other, as the client library does when it is made.
pub(super) fn check_sizes(given: &Given) -> Result<(), String> {
    let (send, receive) = (given.number("max-send-bytes"), given.number("max-recv-bytes"));
    if receive > 0 && send > receive {
        return Err(format!(
            "gRPC message recv limit ({receive} bytes) must be greater than send limit ({send} bytes)"
        ));
    }
    Ok(())
}

/// TLS versions and cipher suites for connections of clients.
pub(super) fn policy(given: &Given) -> Policy {
    Policy {
        suites: given.list("listen-cipher-suites").to_vec(),
        no_tls12: given.text("tls-min-version") == "TLS1.3",
        no_tls13: given.text("tls-max-version") == "TLS1.2",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::Outcome;

    #[test]
    fn limits_that_etcd_refuses_are_refused() {
        let check = |flags: &[&str]| {
            let words: Vec<String> = ["start"].iter().chain(flags).map(ToString::to_string).collect();
            match super::super::COMMAND.read(&words) {
                Outcome::Start(given) => check_sizes(&given),
                other => panic!("{flags:?}: {other:?}"),
            }
        };
        let text = "gRPC message recv limit (1000 bytes) must be greater than send limit (1572864 bytes)";
        assert_eq!(check(&["--max-recv-bytes=1000"]), Err(text.into()));
        for flags in [&["--max-recv-bytes=0"][..], &["--max-recv-bytes=1000", "--max-send-bytes=0"], &[]] {
            assert_eq!(check(flags), Ok(()), "{flags:?}");
        }
    }
}
