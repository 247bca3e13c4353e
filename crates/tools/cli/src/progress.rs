//! Shows how far long work has come and how long it will take, on standard error and only if that is a
//! terminal.

use std::io::IsTerminal;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use gotext::quantity;

use crate::err;

/// Time between two drawings.
const REFRESH: Duration = Duration::from_millis(250);

/// A line that is redrawn while work goes on, and removed at the end.
#[derive(Debug)]
pub struct Progress {
    what: &'static str,
    /// Bytes in total, if known.
    total: Option<u64>,
    done: u64,
    started: Instant,
    drawn: Option<Instant>,
    /// When it began, or was last removed.
    quiet_since: Instant,
    is_shown: bool,
    /// What `total` and `done` count, if not bytes.
    unit: Option<&'static str>,
}

impl Progress {
    /// Begins; nothing is shown of work that is over at once.
    #[must_use]
    pub fn new(what: &'static str, total: Option<u64>) -> Progress {
        let is_shown = std::io::stderr().is_terminal();
        let started = Instant::now();
        Progress { what, total, done: 0, started, drawn: None, quiet_since: started, is_shown, unit: None }
    }

    /// Like [`Progress::new`], for work that is counted in files.
    #[must_use]
    pub fn files(what: &'static str, total: u64) -> Progress {
        let mut progress = Progress::counting(what, "files");
        progress.of(total);
        progress
    }

    /// Like [`Progress::new`], for work that is counted in another unit than bytes.
    #[must_use]
    pub fn counting(what: &'static str, unit: &'static str) -> Progress {
        let mut progress = Progress::new(what, None);
        progress.unit = Some(unit);
        progress
    }

    /// Removes the line, so that other text can be printed. It returns once that has paused for a while.
    pub fn clear(&mut self) {
        if self.drawn.take().is_some() {
            err("\r\x1b[K");
        }
        self.quiet_since = Instant::now();
    }

    /// Sets the total once it is known.
    pub fn of(&mut self, total: u64) {
        self.total = Some(total);
    }

    /// Adds to the bytes that are done.
    pub fn add(&mut self, bytes: u64) {
        self.done += bytes;
        let last = self.drawn.unwrap_or(self.quiet_since);
        if self.is_shown && last.elapsed() >= REFRESH {
            self.drawn = Some(Instant::now());
            let text = match (self.total, self.unit) {
                (Some(total), Some(unit)) => format!("{}: {} of {total} {unit}", self.what, self.done),
                (None, Some(unit)) => format!("{}: {} {unit}", self.what, self.done),
                (total, None) => line(self.what, self.done, total, self.started.elapsed()),
            };
            err(&format!("\r\x1b[K{text}"));
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.clear();
    }
}

/// A line for work whose progress is unknown: what is being done, and for how long. It is removed at the end.
#[derive(Debug)]
pub struct Busy {
    ended: Option<Sender<()>>,
    drawing: Option<JoinHandle<()>>,
}

impl Busy {
    /// Begins; nothing is shown of work that is over at once.
    #[must_use]
    pub fn new(what: impl Into<String>) -> Busy {
        if !std::io::stderr().is_terminal() {
            return Busy { ended: None, drawing: None };
        }
        let (what, started) = (what.into(), Instant::now());
        let (ended, end) = channel();
        let drawing = std::thread::spawn(move || {
            let mut is_drawn = false;
            while end.recv_timeout(REFRESH) == Err(RecvTimeoutError::Timeout) {
                is_drawn = true;
                err(&format!("\r\x1b[K{what}: {}", quantity::duration(seconds(started.elapsed()))));
            }
            if is_drawn {
                err("\r\x1b[K");
            }
        });
        Busy { ended: Some(ended), drawing: Some(drawing) }
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        drop(self.ended.take());
        if let Some(drawing) = self.drawing.take() {
            // The thread does not panic, and has no result.
            let _drawn = drawing.join();
        }
    }
}

fn seconds(time: Duration) -> Duration {
    Duration::from_secs(time.as_secs())
}

fn line(what: &str, done: u64, total: Option<u64>, took: Duration) -> String {
    let speed = done as f64 / took.as_secs_f64().max(0.001);
    let pace = format!("{}/s", quantity::bytes(speed as u64));
    let Some(total) = total.filter(|total| *total >= done && done > 0) else {
        return format!("{what}: {}, {pace}", quantity::bytes(done));
    };
    let left = Duration::from_secs(((total - done) as f64 / speed).ceil() as u64);
    format!(
        "{what}: {} of {} ({} %), {pace}, {} left",
        quantity::bytes(done),
        quantity::bytes(total),
        done * 100 / total,
        quantity::duration(left)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_line_says_how_far_and_how_long() {
        let second = Duration::from_secs(1);
        assert_eq!(line("saving", 50 << 20, None, second), "saving: 52 MB, 52 MB/s");
        assert_eq!(
            line("saving", 100_000_000, Some(400_000_000), second),
            "saving: 100 MB of 400 MB (25 %), 100 MB/s, 3s left"
        );
    }
}
