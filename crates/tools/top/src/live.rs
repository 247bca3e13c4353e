//! The event loop of the live view.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use doctor::Monitor;
use signal_hook::consts::{SIGCONT, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGTSTP, SIGWINCH};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::task::LocalSet;
use tokio::time::{Instant, sleep_until};

use crate::screen::{Action, Screen};
use crate::views::Selection;
use crate::{Error, Snapshot, Timing, terminal};

const SIGNALS: [i32; 7] = [SIGINT, SIGTERM, SIGHUP, SIGQUIT, SIGTSTP, SIGCONT, SIGWINCH];
/// How long a refresh waits for the slower members, so that the figures of one round change together.
const ROUND_WAIT: Duration = Duration::from_millis(200);

/// Why the live view has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Quit {
    /// The user asked for it, with a key or with SIGINT.
    Requested,
    /// The process received this signal, or SIGHUP if the terminal is gone.
    Signal(i32),
}

/// Shows the live view until the user or a signal ends it, and restores the terminal.
pub async fn live(monitor: &Monitor, timing: Timing, selection: Selection) -> Result<Quit, Error> {
    let listen = |number| Ok((number, signal(SignalKind::from_raw(number)).map_err(Error::Signals)?));
    let signals = SIGNALS.into_iter().map(listen).collect::<Result<Vec<_>, Error>>()?;
    let result =
        LocalSet::new().run_until(run(monitor, timing.interval, Screen::new(selection), signals)).await;
    let restored = terminal::restore_terminal();
    match result? {
        // There is no terminal left to restore.
        Quit::Signal(SIGHUP) => Ok(Quit::Signal(SIGHUP)),
        quit => restored.map(|()| quit).map_err(Error::Terminal),
    }
}

async fn run(
    monitor: &Monitor,
    interval: Duration,
    mut screen: Screen,
    mut signals: Vec<(i32, Signal)>,
) -> Result<Quit, Error> {
    terminal::enter().map_err(Error::Terminal)?;
    let mut keys = terminal::read_keys().map_err(Error::Terminal)?;
    let poll_at = async |due: Instant| {
        sleep_until(due).await;
        (Instant::now() + interval, monitor.poll(ROUND_WAIT).await)
    };
    let mut poll = Box::pin(poll_at(Instant::now()));
    let mut snapshot = Snapshot::default();
    let mut needs_drawing = true;
    loop {
        if std::mem::replace(&mut needs_drawing, true) {
            let size = terminal::size();
            terminal::draw(&screen.frame(&snapshot, size), size).map_err(Error::Terminal)?;
        }
        tokio::select! {
            (next, report) = &mut poll => {
                poll.set(poll_at(next));
                // While paused, nothing is drawn, so that text can be selected.
                needs_drawing = !screen.is_paused;
                if needs_drawing {
                    snapshot = Snapshot::from(&report.into_overview());
                }
            }
            key = keys.recv() => match key {
                None => return Ok(Quit::Signal(SIGHUP)),
                Some(Action::Quit) => return Ok(Quit::Requested),
                Some(action) => screen.apply(action),
            },
            number = next_signal(&mut signals) => match number {
                SIGWINCH => {}
                SIGTSTP => suspend()?,
                SIGCONT => terminal::enter().map_err(Error::Terminal)?,
                SIGINT => return Ok(Quit::Requested),
                other => return Ok(Quit::Signal(other)),
            },
        }
    }
}

/// Stops the process as Ctrl-Z normally does. Returns when it is continued.
fn suspend() -> Result<(), Error> {
    terminal::restore_terminal().map_err(Error::Terminal)?;
    signal_hook::low_level::emulate_default_handler(SIGTSTP).map_err(Error::Signals)?;
    terminal::enter().map_err(Error::Terminal)
}

async fn next_signal(signals: &mut [(i32, Signal)]) -> i32 {
    poll_fn(|context| {
        let received = signals
            .iter_mut()
            .find_map(|(number, signal)| signal.poll_recv(context).is_ready().then_some(*number));
        received.map_or(Poll::Pending, Poll::Ready)
    })
    .await
}
