//! `etcdctl top`: who and what uses a cluster, as a live terminal view, as text or as JSON. It changes nothing.
//!
//! Must not know: argument parsing, exit codes, how a member counts, how members are polled and judged.
//!
//! Reading order: `snapshot.rs` (rates and sums), `views.rs` (the columns), `table.rs` and `text.rs` (layout),
//! `screen.rs` (one frame, and the keys), `terminal.rs` and `live.rs` (the terminal and the event loop).

#![allow(clippy::disallowed_methods, reason = "deadlines, rates and the thread that reads keys")]

mod live;
mod screen;
mod snapshot;
mod table;
mod terminal;
#[cfg(test)]
mod tests;
mod text;
mod views;

use std::time::Duration;
use std::{fmt, io};

pub use live::{Quit, live};
pub use snapshot::{Coverage, Snapshot};
pub use terminal::{is_interactive, restore_terminal};
pub use views::{Selection, View};

/// How the members are polled.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// The time between two polls, over which rates are computed.
    pub interval: Duration,
    /// How long a member may take to respond.
    pub timeout: Duration,
}

/// Why nothing can be shown. A member that does not respond is part of a [`Snapshot`] instead.
#[derive(Debug)]
pub enum Error {
    /// No view has this name.
    UnknownView(String),
    /// The view has no column of this name.
    UnknownColumn(View, String),
    /// The terminal cannot be set up or written.
    Terminal(io::Error),
    /// Signals cannot be handled.
    Signals(io::Error),
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::UnknownView(name) => {
                write!(f, "unknown view {name:?}; use one of {}", View::ALL.map(View::name).join(", "))
            }
            Error::UnknownColumn(view, name) => {
                let columns = view.column_names().join(", ");
                write!(f, "the view {} has no column {name:?}; use one of {columns}", view.name())
            }
            Error::Terminal(error) => write!(f, "cannot use the terminal: {error}"),
            Error::Signals(error) => write!(f, "cannot handle signals: {error}"),
        }
    }
}

impl std::error::Error for Error {}

/// Polls the members twice, one interval apart.
pub async fn once(monitor: &doctor::Monitor, timing: Timing) -> Snapshot {
    let poll = async || Snapshot::from(&monitor.poll(timing.timeout).await.into_overview());
    let measure = async {
        let first = poll().await;
        if first.coverage() != Coverage::Usage {
            return first;
        }
        tokio::time::sleep(timing.interval).await;
        poll().await
    };
    tokio::task::LocalSet::new().run_until(measure).await
}
