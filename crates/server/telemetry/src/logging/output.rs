//! Keeps a stalled log reader from blocking the threads that log.
//!
//! An output that depends on another program has a bounded queue and a thread. A local file has no reader, so it is
//! written directly, and has every message even after SIGKILL.

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use super::Line;
use super::sink::{Sink, journal_record};

/// Messages are dropped while this much is queued for an output.
const QUEUE_BYTES_MAX: usize = 4 << 20;
/// How long an exit waits for all outputs together.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// All loggers share it, which keeps their messages in order.
pub(crate) static STDERR: LazyLock<Output> =
    LazyLock::new(|| Output::start(Sink::Stderr).expect("failed to start a thread"));
/// Outputs are opened at startup, and stay open until the process exits.
static QUEUES: Mutex<Vec<Arc<Queue>>> = Mutex::new(Vec::new());
static DROPPED: AtomicU64 = AtomicU64::new(0);

/// The number of messages that were dropped or could not be written, summed over the outputs.
pub(crate) fn dropped() -> u64 {
    DROPPED.load(Ordering::Relaxed)
}

/// Waits up to two seconds until the messages logged so far are written. Call this before the process exits.
pub fn flush() {
    let deadline = Instant::now() + FLUSH_TIMEOUT;
    let queues = QUEUES.lock().clone();
    for queue in queues {
        let mut state = queue.state.lock();
        let accepted = state.accepted;
        queue.changed.wait_while_until(&mut state, |state| state.written < accepted, deadline);
    }
}

/// Exits after a [`flush`].
pub fn exit(code: i32) -> ! {
    flush();
    std::process::exit(code)
}

/// A sink that any thread can write to.
#[derive(Clone)]
pub(crate) struct Output {
    writer: Writer,
    is_journal: bool,
}

#[derive(Clone)]
enum Writer {
    Direct(Arc<Mutex<Sink>>),
    Queued(Arc<Queue>),
}

impl Output {
    pub(super) fn new(sink: Sink) -> io::Result<Output> {
        if matches!(sink, Sink::Stderr) { Ok(STDERR.clone()) } else { Output::start(sink) }
    }

    fn start(sink: Sink) -> io::Result<Output> {
        let is_journal = matches!(sink, Sink::Journal(_));
        if sink.is_local_file() {
            return Ok(Output { writer: Writer::Direct(Arc::new(Mutex::new(sink))), is_journal });
        }
        let queue = Arc::new(Queue::default());
        let for_thread = queue.clone();
        std::thread::Builder::new().name("log-output".into()).spawn(move || for_thread.write_to(sink))?;
        QUEUES.lock().push(queue.clone());
        Ok(Output { writer: Writer::Queued(queue), is_journal })
    }

    pub(super) fn write_line(&self, line: &Line<'_>, encoded: &str) {
        if self.is_journal {
            self.write(&journal_record(line, encoded));
        } else {
            self.write(encoded);
        }
    }

    pub(crate) fn write(&self, message: &str) {
        match &self.writer {
            Writer::Direct(sink) => write_or_count(&mut sink.lock(), message),
            Writer::Queued(queue) => queue.push(message),
        }
    }

    /// Returns the number of messages dropped since the last report, once the reader is catching up.
    pub(super) fn take_unreported(&self) -> Option<u64> {
        let Writer::Queued(queue) = &self.writer else { return None };
        let mut state = queue.state.lock();
        (state.unreported > 0 && state.bytes < QUEUE_BYTES_MAX / 2)
            .then(|| std::mem::take(&mut state.unreported))
    }
}

fn write_or_count(sink: &mut Sink, message: &str) {
    if sink.write(message).is_err() {
        DROPPED.fetch_add(1, Ordering::Relaxed);
    }
}

#[derive(Default)]
struct Queue {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    messages: VecDeque<Box<str>>,
    bytes: usize,
    accepted: u64,
    written: u64,
    unreported: u64,
}

impl Queue {
    fn push(&self, message: &str) {
        let mut state = self.state.lock();
        if state.bytes >= QUEUE_BYTES_MAX {
            state.unreported += 1;
            DROPPED.fetch_add(1, Ordering::Relaxed);
            return;
        }
        state.bytes += message.len();
        state.accepted += 1;
        state.messages.push_back(message.into());
        self.changed.notify_all();
    }

    fn write_to(&self, mut sink: Sink) {
        let mut state = self.state.lock();
        loop {
            let Some(message) = state.messages.pop_front() else {
                self.changed.wait(&mut state);
                continue;
            };
            state.bytes -= message.len();
            parking_lot::MutexGuard::unlocked(&mut state, || write_or_count(&mut sink, &message));
            state.written += 1;
            self.changed.notify_all();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};
    use std::os::fd::AsRawFd;
    use std::os::unix::net::UnixDatagram;

    use super::*;
    use crate::logging::{Form, Level, Logger, Rotation, Settings};

    #[test]
    fn every_message_for_a_stalled_pipe_is_delivered_in_order_or_reported() {
        const MESSAGES: u64 = 99;
        let padding = "x".repeat(QUEUE_BYTES_MAX / 64);
        for rotation in [None, Some(Rotation::by_size(1, 0))] {
            let (reader, writer) = io::pipe().unwrap();
            let outputs = vec![format!("/proc/self/fd/{}", writer.as_raw_fd())];
            let logger =
                Logger::new(&Settings { level: Level::Info, form: Form::Json, outputs, rotation }).unwrap();
            let before = dropped();
            for number in 0..MESSAGES {
                logger.info(&padding, &[("number", number.into())]);
            }
            let mut lines = BufReader::new(reader)
                .lines()
                .map(|line| serde_json::from_str::<serde_json::Value>(&line.unwrap()).unwrap());
            for number in 0..60 {
                assert_eq!(lines.next().unwrap()["number"], number);
            }
            logger.info("last", &[]);
            let mut rest: Vec<_> = lines.take_while(|line| line["msg"] != "last").collect();
            let reported = rest.pop().unwrap()["dropped"].as_u64().unwrap();
            assert_eq!(60 + rest.len() as u64 + reported, MESSAGES);
            assert!(dropped() >= before + reported);
        }
    }

    #[test]
    fn a_journal_that_pauses_loses_nothing() {
        let (socket, journal) = UnixDatagram::pair().unwrap();
        let output = Output::new(Sink::Journal(socket)).unwrap();
        (0..5000).for_each(|number| output.write(&number.to_string()));
        for number in 0..5000 {
            let mut record = [0; 8];
            let length = journal.recv(&mut record).unwrap();
            assert_eq!(&record[..length], number.to_string().as_bytes());
        }
    }
}
