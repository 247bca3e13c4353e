//! `top`: the command, its flags and its exit code.

use std::time::Duration;

use cli::{BAD_CONNECTION, Command, Exit, Flag, Invocation, Kind, Outcome, out};
use client::Config;
use top::{Coverage, Quit, Selection, Timing};

use super::doctor::{HTTP_ENDPOINTS, monitor};
use crate::global::{Session, block_on};
use crate::print::Format;
use crate::signals;

/// Shorter intervals would only load the members. The upper limit also applies to the timeout.
const INTERVALS: std::ops::RangeInclusive<Duration> = Duration::from_millis(100)..=Duration::from_secs(3600);
/// Shells add this to the number of the signal that ended a command.
const SIGNAL_EXIT_BASE: i32 = 128;

pub(super) static COMMAND: Command = Command {
    name: "top",
    short: "Show which prefixes and clients use the cluster, live",
    long: "Shows the members, key prefixes, clients, watchers and slow requests of the whole cluster, and refreshes them
until you press q. The keys 1 to 5 select a view, and < and > select the column by which it is sorted.
While authentication is enabled, this needs the root role. Upstream etcd members report only their status.

With --once, with -w json, or without a terminal, top measures for one interval, prints the result and exits.
The exit code is then 1 if no member has reported its usage, and 2 if none is reachable or the login fails.",
    group: super::MAINTENANCE,
    flags: &[
        HTTP_ENDPOINTS,
        Flag::new(Kind::Duration, "interval", "1s", "time between refreshes, over which rates are measured"),
        Flag::switch("once", "print the view once as plain text, and exit"),
        Flag::new(Kind::Uint, "rows", "20", "maximum number of rows per table in plain text (0 prints all)"),
        Flag::text("sort", "", "heading of the column by which the view is sorted, instead of its first"),
        Flag::text("view", "summary", "view to show: summary, prefixes, clients, watchers or slow"),
    ],
    is_new: true,
    run: Some(run),
    ..Command::EMPTY
};

fn explain(error: &client::Error) -> String {
    if error.is_unreachable() {
        format!("{error}: no member responds, or there is no quorum to log in; run etcdctl doctor")
    } else {
        error.to_string()
    }
}

fn run(invocation: &Invocation) -> Outcome {
    if !invocation.arguments.is_empty() {
        return Err(Exit::arguments("top takes no arguments; select a view with --view"));
    }
    let sort = Some(invocation.text("sort")).filter(|column| !column.is_empty());
    let selection = Selection::parse(invocation.text("view"), sort).map_err(Exit::arguments)?;
    let interval = invocation.duration("interval");
    if !INTERVALS.contains(&interval) {
        return Err(Exit::arguments("--interval must be between 100ms and 1h"));
    }
    let session = Session::open(invocation)?;
    if matches!(session.printer.format, Format::Fields | Format::Protobuf) {
        return session.printer.unsupported();
    }
    let is_json = matches!(session.printer.format, Format::Json);
    let timing =
        Timing { interval, timeout: session.invocation.duration("command-timeout").min(*INTERVALS.end()) };
    block_on(async {
        // Failed calls are part of the view, and log messages would be written across it.
        let client =
            session.connect_explaining(Config { log: None, ..session.config.clone() }, explain).await?;
        // The monitor allows a request twice the time of a connection.
        let monitor = monitor(
            invocation,
            &session,
            &Config { dial_timeout: timing.timeout / 2, ..session.config.clone() },
        )?;
        monitor.use_login(client);
        if !is_json && !invocation.switch("once") && top::is_interactive() {
            signals::leave();
            return match top::live(&monitor, timing, selection).await.map_err(Exit::error)? {
                Quit::Requested => Ok(()),
                Quit::Signal(number) => Err(Exit::silent(SIGNAL_EXIT_BASE + number)),
            };
        }
        let snapshot = top::once(&monitor, timing).await;
        let rows =
            usize::try_from(invocation.uint("rows")).ok().filter(|rows| *rows > 0).unwrap_or(usize::MAX);
        out(if is_json { snapshot.json() } else { snapshot.text(&selection, rows) })?;
        match snapshot.coverage() {
            Coverage::Usage => Ok(()),
            Coverage::Status => Err(Exit::error("no member has reported its usage")),
            Coverage::Nothing => Err(Exit::new(BAD_CONNECTION, "no member is reachable")),
        }
    })
}
