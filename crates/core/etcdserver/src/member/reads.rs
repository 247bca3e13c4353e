//! Reads whose read index is confirmed, while they wait for that index to be applied.
//!
//! Apply can stand still for a long time, for example behind a slow disk, and clients that give up ask again.
//! So these reads have a limit and a time-out, too, like those that wait for a read index.

use crate::effect::ReplyTo;
use crate::limits::READS_MAX;

/// Reads that were confirmed together.
#[derive(Debug)]
struct Group {
    index: u64,
    since_ns: u64,
    reads: Vec<ReplyTo>,
}

/// The reads that wait for apply.
#[derive(Debug, Default)]
pub(super) struct Reads {
    groups: Vec<Group>,
}

impl Reads {
    /// Adds reads that may be answered once `index` is applied. Returns those for which there is no room.
    pub(super) fn add(&mut self, index: u64, now_ns: u64, mut reads: Vec<ReplyTo>) -> Vec<ReplyTo> {
        let taken: usize = self.groups.iter().map(|group| group.reads.len()).sum();
        let refused = reads.split_off(READS_MAX.saturating_sub(taken).min(reads.len()));
        if !reads.is_empty() {
            self.groups.push(Group { index, since_ns: now_ns, reads });
        }
        refused
    }

    /// Moves the reads whose index is applied to `ready`.
    pub(super) fn reached(&mut self, applied: u64, ready: &mut Vec<ReplyTo>) {
        ready.append(&mut self.take(|group| group.index <= applied));
    }

    /// Removes the reads at an index beyond `last`.
    pub(super) fn take_beyond(&mut self, last: u64) -> Vec<ReplyTo> {
        self.take(|group| group.index > last)
    }

    /// Removes the reads that have waited for `timeout_ns` or longer.
    pub(super) fn take_late(&mut self, now_ns: u64, timeout_ns: u64) -> Vec<ReplyTo> {
        self.take(|group| now_ns.saturating_sub(group.since_ns) >= timeout_ns)
    }

    fn take(&mut self, wanted: impl Fn(&Group) -> bool) -> Vec<ReplyTo> {
        self.groups.extract_if(.., |group| wanted(group)).flat_map(|group| group.reads).collect()
    }
}
