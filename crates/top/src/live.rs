//! The event loop of the live view.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use signal_hook::consts::{
    SIGALRM, SIGCONT, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGTSTP, SIGUSR1, SIGUSR2, SIGWINCH,
};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::{Instant, MissedTickBehavior};

use crate::monitor::Monitor;
use crate::screen::{Action, Screen};
use crate::views::Selection;
use crate::{Error, Timing, terminal};

const SIGNALS: [i32; 10] =
    [SIGINT, SIGTERM, SIGHUP, SIGQUIT, SIGALRM, SIGUSR1, SIGUSR2, SIGTSTP, SIGCONT, SIGWINCH];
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
pub async fn live(client: client::Client, timing: Timing, selection: Selection) -> Result<Quit, Error> {
    let listen = |number| Ok((number, signal(SignalKind::from_raw(number)).map_err(Error::Signals)?));
    let signals = SIGNALS.into_iter().map(listen).collect::<Result<Vec<_>, Error>>()?;
    let result =
        run(Monitor::new(client, timing.timeout), timing.interval, Screen::new(selection), signals).await;
    let restored = terminal::restore_terminal();
    match result? {
        // There is no terminal left to restore.
        Quit::Signal(SIGHUP) => Ok(Quit::Signal(SIGHUP)),
        quit => restored.map(|()| quit).map_err(Error::Terminal),
    }
}

async fn run(
    mut monitor: Monitor,
    interval: Duration,
    mut screen: Screen,
    mut signals: Vec<(i32, Signal)>,
) -> Result<Quit, Error> {
    terminal::enter().map_err(Error::Terminal)?;
    let mut keys = terminal::read_keys().map_err(Error::Terminal)?;
    let mut ticks = tokio::time::interval(interval);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut snapshot = monitor.snapshot();
    let mut refresh_at: Option<Instant> = None;
    let mut needs_drawing = true;
    loop {
        if std::mem::replace(&mut needs_drawing, true) {
            let size = terminal::size();
            terminal::draw(&screen.frame(&snapshot, size), size).map_err(Error::Terminal)?;
        }
        tokio::select! {
            _ = ticks.tick() => {
                monitor.start_polls();
                needs_drawing = false;
            }
            () = monitor.finish_poll(), if monitor.is_polling() => {
                let now = Instant::now();
                refresh_at = Some(if monitor.is_polling() { refresh_at.unwrap_or(now + ROUND_WAIT) } else { now });
                needs_drawing = false;
            }
            () = tokio::time::sleep_until(refresh_at.unwrap_or_else(Instant::now)), if refresh_at.is_some() => {
                refresh_at = None;
                // While paused, nothing is drawn, so that text can be selected.
                needs_drawing = !screen.is_paused;
                if needs_drawing {
                    snapshot = monitor.snapshot();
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
