//! The queue of records, and the thread that writes them.
//!
//! Invariants:
//! - The queue's lock is never held during I/O, so a request never waits for the disk.
//! - Every accepted record is written or counted as dropped. A line in the log reports the drops once it is writable.
//! - A failed write leaves no part of a line in a regular file.

use std::os::unix::fs::FileTypeExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use std::{fmt, io, thread};

use parking_lot::{Condvar, Mutex};
use telemetry::logging::{Logger, Rotated, Rotation};

use crate::record::{Record, encode_gap};
use crate::subject::Class;

/// The memory of the records that are queued or being written. Further records are dropped.
const QUEUE_BYTES_MAX: usize = 32 << 20;
/// Lines are written once they have this size together.
const WRITE_BYTES: usize = 64 << 10;
/// The pause after a batch. It spares busy network threads a wake-up for each record.
const BATCH_PAUSE: Duration = Duration::from_millis(5);
/// How often an idle writer tries again to report a gap.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long a stopping member waits for a stalled disk.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The values of the `--audit-log-*` flags.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The file.
    pub path: PathBuf,
    /// Whether reads that are not denied are logged.
    pub reads: bool,
    /// The size at which the file is rotated; 0 for never.
    pub max_mebibytes: u64,
    /// The number of rotated files to keep; 0 for all.
    pub max_backups: u64,
}

/// The log cannot be opened.
#[derive(Debug)]
pub struct OpenError {
    path: PathBuf,
    cause: io::Error,
}

impl fmt::Display for OpenError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cannot open --audit-log-path {}: {}", self.path.display(), gotext::os_words(&self.cause))
    }
}

impl std::error::Error for OpenError {}

#[derive(Default)]
struct Queue {
    records: Vec<Record>,
    /// The weight of `records` and of the batch that is being written.
    bytes: usize,
    is_closing: bool,
    is_closed: bool,
}

/// The audit log of a member.
pub struct AuditLog {
    logs_reads: bool,
    logger: Logger,
    queue: Mutex<Queue>,
    changed: Condvar,
    accepted: AtomicU64,
    written: AtomicU64,
    dropped: AtomicU64,
    /// The part of `dropped` that the member's log has reported.
    reported: AtomicU64,
    /// The last write error since that report.
    error: Mutex<Option<io::Error>>,
}

impl AuditLog {
    /// Opens the file and starts the writer thread, which runs until [`AuditLog::close`].
    pub fn open(settings: &Settings, logger: &Logger) -> Result<Arc<AuditLog>, OpenError> {
        let failed = |cause| OpenError { path: settings.path.clone(), cause };
        let rotation = Rotation::by_size(settings.max_mebibytes, settings.max_backups);
        if settings.path.metadata().is_ok_and(|metadata| metadata.file_type().is_fifo()) {
            let path = settings.path.display().to_string();
            logger.info("waiting until the audit log's pipe has a reader", &[("path", path.into())]);
        }
        let file = Rotated::open_private(&settings.path, rotation).map_err(failed)?;
        let log = Arc::new(AuditLog {
            logs_reads: settings.reads,
            logger: logger.clone(),
            queue: Mutex::default(),
            changed: Condvar::new(),
            accepted: AtomicU64::new(0),
            written: AtomicU64::new(0),
            dropped: AtomicU64::new(0),
            reported: AtomicU64::new(0),
            error: Mutex::default(),
        });
        let writer = Writer { log: log.clone(), file, marked: 0 };
        thread::Builder::new().name("audit".into()).spawn(move || writer.run()).map_err(failed)?;
        Ok(log)
    }

    /// Whether requests of this class are logged even if they are not denied.
    pub fn covers(&self, class: Class) -> bool {
        class == Class::Change || (class == Class::Read && self.logs_reads)
    }

    /// Whether the log wants this record.
    pub fn wants(&self, record: &Record) -> bool {
        self.covers(record.subject.class()) || record.outcome.is_denial()
    }

    /// Queues a record if the log wants it, or drops it if the queue is full.
    pub fn submit(&self, record: Record) {
        if !self.wants(&record) {
            return;
        }
        let weight = record.weight();
        self.accepted.fetch_add(1, Relaxed);
        let mut queue = self.queue.lock();
        if queue.is_closing || (queue.bytes > 0 && queue.bytes + weight > QUEUE_BYTES_MAX) {
            self.dropped.fetch_add(1, Relaxed);
            return;
        }
        queue.bytes += weight;
        queue.records.push(record);
        self.changed.notify_all();
    }

    /// The number of records that were written.
    pub fn written(&self) -> u64 {
        self.written.load(Relaxed)
    }

    /// The number of records that were dropped.
    pub fn dropped(&self) -> u64 {
        self.dropped.load(Relaxed)
    }

    /// Logs a warning if records were dropped since the last one, and returns whether it did. The writer thread cannot
    /// do this, because a stalled disk blocks it.
    pub fn report_drops(&self) -> bool {
        let total = self.dropped();
        let new = total.saturating_sub(self.reported.fetch_max(total, Relaxed));
        if new > 0 {
            let error = self.error.lock().take();
            let reason = error.map_or("the disk is too slow".into(), |error| gotext::os_words(&error));
            let fields =
                [("dropped", new.into()), ("dropped-total", total.into()), ("reason", reason.into())];
            self.logger.warn("audit log dropped records; check the disk of --audit-log-path", &fields);
        }
        new > 0
    }

    /// Writes and syncs what is queued, unless the disk stalls.
    pub fn close(&self) {
        let mut queue = self.queue.lock();
        queue.is_closing = true;
        self.changed.notify_all();
        self.changed.wait_while_for(&mut queue, |queue| !queue.is_closed, CLOSE_TIMEOUT);
        drop(queue);
        self.dropped.fetch_max(self.accepted.load(Relaxed).saturating_sub(self.written()), Relaxed);
        self.report_drops();
    }
}

struct Writer {
    log: Arc<AuditLog>,
    file: Rotated,
    /// The number of dropped records that lines in the log account for.
    marked: u64,
}

impl Writer {
    fn run(mut self) {
        loop {
            let mut queue = self.log.queue.lock();
            if queue.records.is_empty() && !queue.is_closing {
                self.log.changed.wait_for(&mut queue, RETRY_INTERVAL);
            }
            let (batch, is_last) = (std::mem::take(&mut queue.records), queue.is_closing);
            drop(queue);
            self.write_batch(batch);
            if is_last {
                break;
            }
            thread::sleep(BATCH_PAUSE);
        }
        if let Err(error) = self.file.sync() {
            self.log
                .logger
                .warn("failed to sync the audit log", &[("error", gotext::os_words(&error).into())]);
        }
        self.log.queue.lock().is_closed = true;
        self.log.changed.notify_all();
    }

    fn write_batch(&mut self, batch: Vec<Record>) {
        let mut records = batch.into_iter();
        let mut lines = String::new();
        while records.len() > 0 {
            let (mut count, mut weight) = (0, 0);
            lines.clear();
            while lines.len() < WRITE_BYTES
                && let Some(record) = records.next()
            {
                record.encode(&mut lines);
                (count, weight) = (count + 1, weight + record.weight());
            }
            let counter = if self.write(&lines) { &self.log.written } else { &self.log.dropped };
            counter.fetch_add(count, Relaxed);
            self.log.queue.lock().bytes -= weight;
        }
        let dropped = self.log.dropped();
        if dropped > self.marked {
            lines.clear();
            encode_gap(&mut lines, dropped - self.marked);
            if self.write(&lines) {
                self.marked = dropped;
            }
        }
    }

    /// Returns whether the lines were written.
    fn write(&mut self, lines: &str) -> bool {
        let Err(error) = self.file.write_lines(lines.as_bytes()) else { return true };
        *self.log.error.lock() = Some(error);
        false
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;
    use std::path::Path;

    use usage::report::ClientId;

    use super::*;
    use crate::{Outcome, Subject};

    fn open(path: &Path, reads: bool) -> Arc<AuditLog> {
        let settings = Settings { path: path.to_owned(), reads, max_mebibytes: 1, max_backups: 0 };
        AuditLog::open(&settings, &Logger::silent()).unwrap()
    }

    fn record(class: Class, http_status: u16) -> Record {
        let mut record = Record::new(ClientId::default(), "m", Subject::empty(class));
        record.ended(Outcome::of_http(http_status), 0);
        record
    }

    #[test]
    fn reads_are_logged_if_they_are_denied_or_requested() {
        let dir = tempfile::tempdir().unwrap();
        for reads in [false, true] {
            let log = open(&dir.path().join("audit.log"), reads);
            let wanted =
                |status| [Class::Change, Class::Read, Class::Routine].map(|c| log.wants(&record(c, status)));
            assert_eq!((wanted(200), wanted(403)), ([true, reads, false], [true; 3]));
            log.close();
        }
    }

    #[test]
    fn rotation_and_closing_lose_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let log = open(&dir.path().join("audit.log"), false);
        (0..30_000).for_each(|_| log.submit(record(Class::Change, 200)));
        log.close();
        let files: Vec<_> = fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().path()).collect();
        let lines: usize = files.iter().map(|file| fs::read_to_string(file).unwrap().lines().count()).sum();
        assert_eq!((lines, files.len(), log.written(), log.dropped()), (30_000, 3, 30_000, 0));
        for file in files.iter().map(|file| fs::metadata(file).unwrap()) {
            assert!(file.len() <= 1 << 20 && file.permissions().mode() & 0o777 == 0o600);
        }
    }

    #[test]
    fn a_file_from_before_a_crash_is_continued_on_a_new_line() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("audit.log");
        fs::write(&path, "{\"time\":").unwrap();
        let log = open(&path, false);
        log.submit(record(Class::Change, 200));
        log.close();
        assert!(fs::read_to_string(&path).unwrap().starts_with("{\"time\":\n{\"time\":\""));
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    }

    #[test]
    fn a_deleted_file_is_created_again() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("audit.log");
        let log = open(&path, false);
        fs::remove_file(&path).unwrap();
        log.submit(record(Class::Change, 200));
        log.close();
        assert_eq!(fs::read_to_string(&path).unwrap().lines().count(), 1);
    }
}
