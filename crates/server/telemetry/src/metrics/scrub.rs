//! The metrics of the scrubber, and of the corruption that has been detected.

use etcdserver::scrub::FileKind;

use super::{Counter, Gauge, Page};

/// What the scrubber counts.
#[derive(Debug, Default)]
pub struct Scrub {
    /// Bytes that it has read.
    pub read_bytes: Counter,
    /// When the last complete pass ended, in Unix seconds.
    pub last_pass: Gauge,
    /// Files that were found corrupt, by [`FileKind`].
    pub corrupt_files: [Counter; FileKind::ALL.len()],
}

impl Scrub {
    /// Adds the series that are not zero, so that a new member has only upstream's metrics.
    pub fn put(&self, page: &mut Page) {
        if self.read_bytes.get() > 0 {
            page.value("mainstay_scrub_read_bytes_total", self.read_bytes.get() as f64);
        }
        if self.last_pass.get() > 0 {
            page.value("mainstay_scrub_last_pass_timestamp_seconds", self.last_pass.get() as f64);
        }
        for (kind, count) in FileKind::ALL.iter().zip(&self.corrupt_files) {
            if count.get() > 0 {
                page.labelled("mainstay_corrupt_files_total", &[("file", kind.name())], count.get() as f64);
            }
        }
    }
}
