//! `etcd gateway` and `etcd grpc-proxy`: servers without a data directory that stand between clients and a
//! cluster.
//!
//! Reading order: `command.rs` (the command line, with the rules and texts of Go's library for it),
//! `discover.rs` (endpoints from DNS), `address.rs`, then `gateway.rs` with its `tcp.rs`, and `grpc_proxy`.
//!
//! What it must not know: a member's state and its files. It uses the client API only.

#![allow(clippy::disallowed_methods, reason = "clocks and threads belong to the process")]

mod address;
mod command;
mod discover;
mod gateway;
mod grpc_proxy;
mod tcp;

use std::process::ExitCode;

use telemetry::runtime;
use telemetry::system::output::{complain, print};
use tokio::task::LocalSet;

use command::{Command, Outcome};

/// Runs until the proxy ends, and says why it did.
type Start = fn(&[String], &command::Given) -> Failure;

/// Runs the proxy that the first argument after the program's name asks for; `None` when it asks for none.
pub fn run(arguments: &[String]) -> Option<ExitCode> {
    let (command, start): (&Command, Start) = match arguments.get(1)?.as_str() {
        "gateway" => (&gateway::COMMAND, gateway::start),
        "grpc-proxy" => (&grpc_proxy::COMMAND, grpc_proxy::start),
        _ => return None,
    };
    Some(match command.read(&arguments[2..]) {
        Outcome::Start(given) => start(arguments, &given).say(),
        Outcome::Help(text) => print(&text),
        Outcome::Wrong(text) => {
            complain(&text);
            ExitCode::FAILURE
        }
    })
}

/// Why a proxy could not start, or has ended.
#[derive(Debug, PartialEq, Eq)]
enum Failure {
    /// Printed on standard output, as etcd does with some errors.
    Out(String),
    /// Printed on standard error.
    Error(String),
}

impl Failure {
    fn say(&self) -> ExitCode {
        match self {
            Failure::Out(text) => {
                print(text);
            }
            Failure::Error(text) => complain(&format!("{text}\n")),
        }
        ExitCode::FAILURE
    }
}

/// Runs a proxy until it fails. A signal ends the process at once, which loses nothing: a proxy has no state.
fn block_on(work: impl Future<Output = Failure>) -> Failure {
    match runtime::of_one_thread() {
        Ok(runtime) => LocalSet::new().block_on(&runtime, work),
        Err(error) => Failure::Error(error.into()),
    }
}
