//! `console`: the command that starts the web console.

use cli::{BAD_CONNECTION, Command, Exit, Flag, Invocation, Outcome, out};
use console::{Options, Server, StartError};

use super::doctor::{HTTP_ENDPOINTS, global_flags, http_endpoints};
use crate::global::{Session, block_on};

pub(super) static COMMAND: Command = Command {
    name: "console",
    short: "Serve a web console for the cluster on this machine",
    long: "Serves a web console on a loopback address: the cluster's health, keys and their history, usage by prefix,
clients, watchers, leases and slow requests. It connects with the endpoints and credentials of etcdctl, and also works
with upstream etcd and without quorum.

Open the printed URL. It contains a random token, and anyone who has it can use your credentials until the console
exits. The console changes nothing unless --allow-writes is given.",
    group: super::MAINTENANCE,
    flags: &[
        Flag::switch("allow-writes", "allow actions, such as editing keys, compacting and saving snapshots"),
        HTTP_ENDPOINTS,
        Flag::text("listen", "127.0.0.1:0", "loopback address and port to listen on (port 0 selects a free port)"),
    ],
    is_new: true,
    run: Some(run),
    ..Command::EMPTY
};

fn run(invocation: &Invocation) -> Outcome {
    if !invocation.arguments.is_empty() {
        return Err(Exit::arguments("console takes no arguments; name the members with --endpoints"));
    }
    let listen = invocation.text("listen").parse().map_err(|error| {
        Exit::arguments(format!("--listen needs an IP address and a port, such as 127.0.0.1:8379: {error}"))
    })?;
    let session = Session::open(invocation)?;
    let allow_writes = invocation.switch("allow-writes");
    let options = Options {
        command_timeout: session.invocation.duration("command-timeout"),
        config: session.config,
        flags: global_flags(invocation),
        http_endpoints: http_endpoints(invocation),
        listen,
        allow_writes,
        warn: |text| cli::err(&format!("Warning: {text}\n")),
    };
    block_on(async {
        let server = Server::bind(options).await.map_err(|error| match error {
            StartError::NotLoopback(_) => Exit::arguments(error),
            StartError::Client(_) => Exit::new(BAD_CONNECTION, error),
            StartError::Listen(..) | StartError::Random(_) => Exit::error(error),
        })?;
        let mode = if allow_writes { "allows writes" } else { "is read-only" };
        cli::err(&format!("The console {mode}. Open this URL, and press Ctrl-C to stop:\n"));
        out(server.url() + "\n")?;
        Err(Exit::error(format!("cannot accept connections: {}", server.run().await)))
    })
}
