//! `etcd gateway start`: forwards the connections of clients unchanged.

use client::srv::Srv;
use telemetry::logging::Logger;
use telemetry::notify::say_ready;

use super::command::{Command, Given, Kind, flag};
use super::discover::{self, Question};
use super::{Failure, address, block_on, tcp};

/// The command and its flags.
pub(super) const COMMAND: Command = Command {
    name: "gateway",
    start_about: "start the gateway",
    flags: &[
        flag("discovery-srv", Kind::Text, "", "DNS domain used to bootstrap initial cluster"),
        flag("discovery-srv-name", Kind::Text, "", "service name to query when using DNS discovery"),
        flag("endpoints", Kind::List, "127.0.0.1:2379", "comma separated etcd cluster endpoints"),
        flag("insecure-discovery", Kind::Bool, "false", "accept insecure SRV records"),
        flag("listen-addr", Kind::Text, "127.0.0.1:23790", "listen address"),
        flag("retry-delay", Kind::Duration, "1m0s", "duration of delay before retrying failed endpoints"),
        flag(
            "trusted-ca-file",
            Kind::Text,
            "",
            "path to the client server TLS CA file for verifying the discovered endpoints when discovery-srv is provided.",
        ),
    ],
};

/// Runs the gateway; returns only if that fails.
pub(super) fn start(arguments: &[String], given: &Given) -> Failure {
    let logger = Logger::early();
    logger.info("Running: ", &[("args", arguments.to_vec().into())]);
    match run(given, &logger) {
        Ok(never) => never,
        Err(failure) => failure,
    }
}

fn run(given: &Given, logger: &Logger) -> Result<Failure, Failure> {
    let question = Question {
        domain: given.text("discovery-srv"),
        suffix: given.text("discovery-srv-name"),
        insecure: given.switch("insecure-discovery"),
        trusted_ca: given.text("trusted-ca-file"),
    };
    let mut remotes: Vec<Srv> =
        discover::endpoints(&question, logger)?.into_iter().map(|(_, record)| record).collect();
    if remotes.is_empty() {
        remotes =
            given.list("endpoints").iter().map(|endpoint| remote(endpoint)).collect::<Result<_, _>>()?;
    }
    let listen_address = given.text("listen-addr");
    check_loop(listen_address, &remotes)?;
    if remotes.is_empty() {
        return Err(Failure::Out("no endpoints found\n".into()));
    }
    let listener = address::listen(listen_address).map_err(Failure::Error)?;
    say_ready(logger);
    Ok(block_on(tcp::forward(listener, remotes, given.duration("retry-delay"), logger.clone())))
}

fn remote(endpoint: &str) -> Result<Srv, Failure> {
    let address = address::without_scheme(endpoint);
    let (host, port) =
        address::split(address).map_err(|_| Failure::Out(format!("error parsing endpoint {address:?}")))?;
    Ok(Srv { target: host.into(), port: address::port_number(port), priority: 0, weight: 0 })
}

/// Refuses hosts that cannot be resolved, and endpoints that are the gateway itself: every connection to one
/// would open another one.
fn check_loop(listen_address: &str, remotes: &[Srv]) -> Result<(), Failure> {
    let wrong = |text: String| Err(Failure::Out(text + "\n"));
    let Ok((host, port)) = address::split(listen_address) else {
        return wrong(format!("failed to validate listen address: {listen_address}"));
    };
    let own = address::look_up(host);
    if own.is_empty() {
        return wrong(format!("failed to resolve listen host: {host}"));
    }
    for Srv { target, port: number, .. } in remotes {
        let found = address::look_up(target);
        if found.is_empty() {
            return wrong(format!("failed to resolve endpoint host: {target}"));
        }
        if number.to_string() != port {
            continue;
        }
        if let Some(same) = address::meets(&own, &found) {
            return wrong(format!(
                "SRV or endpoint ({target}:{number}->{same}:{number}) should not resolve to the gateway listen addr \
                 ({listen_address})"
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endpoint_is_not_the_gateway_itself() {
        let check = |listen: &str, endpoint: &str| check_loop(listen, &[remote(endpoint).unwrap()]);
        assert_eq!(check("127.0.0.1:5", "127.0.0.1:6"), Ok(()));
        assert_eq!(check("127.0.0.1:5", "127.0.0.2:5"), Ok(()));
        let Err(Failure::Out(text)) = check("127.0.0.1:5", "http://127.0.0.1:5") else { panic!("it is") };
        assert!(text.contains("(127.0.0.1:5->127.0.0.1:5) should not resolve"), "{text}");
        assert_eq!(remote("a"), Err(Failure::Out("error parsing endpoint \"a\"".into())));
    }
}
