//! The thresholds of memory pressure. `docs/internals/memory.md` has their effects in one table.

use std::sync::atomic::Ordering::Relaxed;

use crate::{Budget, Use};

/// A sixteenth of the memory is for raft, small requests and the kernel.
const RESERVE_SHARE: usize = 16;
const RESERVE_BYTES_MAX: usize = 256 << 20;

/// How much of the capacity clients hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pressure {
    /// Up to three quarters.
    None,
    /// The rest is for clients that hold little.
    High,
    /// More than all of it.
    Exhausted,
}

impl Pressure {
    /// The pressure while clients hold `used` bytes.
    #[inline]
    pub fn of(used: usize, capacity: usize) -> Pressure {
        match used {
            _ if used <= Pressure::onset(capacity) => Pressure::None,
            _ if used <= capacity => Pressure::High,
            _ => Pressure::Exhausted,
        }
    }

    /// The most that clients can hold without pressure.
    #[inline]
    pub(crate) fn onset(capacity: usize) -> usize {
        capacity / 4 * 3
    }
}

/// How much of its limit the whole process uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Level {
    /// The buffers of writes could take the rest, so requests are checked against the memory in use.
    Tight,
    /// The rest is for writes, and for clients that have read their responses.
    Scarce,
    /// The process is about to be killed, so it takes on no further load.
    Critical,
    /// Only the reserve is left.
    Full,
}

impl Budget {
    /// The memory of the process above which a level applies.
    pub(crate) fn threshold(&self, level: Level) -> usize {
        let limit = self.limit();
        match level {
            Level::Tight => limit / 2,
            Level::Scarce => limit / 4 * 3,
            Level::Critical => limit / 8 * 7,
            Level::Full => limit - self.reserve(),
        }
    }

    pub(crate) fn reserve(&self) -> usize {
        (self.limit() / RESERVE_SHARE).min(RESERVE_BYTES_MAX)
    }

    /// The most memory that the process may reach for what cannot be requested again, which gets half of the reserve.
    pub(crate) fn hard_ceiling(&self) -> usize {
        self.limit() - self.reserve() / 2
    }

    /// What stays free above [`Level::Scarce`] for writes: apply pauses at a sixteenth of the memory, and its last
    /// transaction can add [`Budget::write_bytes_max`].
    pub(crate) fn write_margin(&self) -> usize {
        self.limit() - self.threshold(Level::Scarce)
    }

    /// The stored values that one write may copy. Every member must apply it in one piece, also while its write buffers
    /// are full, so what is free on this one does not matter.
    pub fn write_bytes_max(&self) -> usize {
        self.write_margin() / 2
    }

    /// What a burst of raft entries can add before the member has reacted.
    pub(crate) fn burst_margin(&self) -> usize {
        2 * self.reserve()
    }

    /// The capacity of a process that needs its memory for other things.
    pub(crate) fn capacity_min(&self) -> usize {
        self.limit() / 8
    }

    /// The capacity of a process that holds little else.
    pub fn capacity_max(&self) -> usize {
        self.threshold(Level::Tight)
    }

    /// The part of the capacity that each [`Use`] can count on.
    pub fn fair_share(&self) -> usize {
        self.capacity() / 4
    }

    /// Whether this purpose takes more than its fair share. Under pressure, at least one does.
    pub fn is_major(&self, purpose: Use) -> bool {
        self.used_for(purpose) > self.fair_share()
    }

    pub(crate) fn is_most_of_capacity(&self, bytes: usize) -> bool {
        bytes > self.capacity() / 2
    }

    /// The current pressure.
    #[inline]
    pub fn pressure(&self) -> Pressure {
        Pressure::of(self.used(), self.capacity())
    }

    /// How much the process can grow before it reaches a level, by the last measurement.
    pub(crate) fn left_below(&self, level: Level) -> usize {
        self.threshold(level).saturating_sub(self.uncharged.load(Relaxed) + self.used())
    }

    /// Whether the process would be above a level with `growth` more bytes, by a new measurement.
    pub(crate) fn would_reach(&self, level: Level, growth: usize) -> bool {
        self.exceeds(self.threshold(level).saturating_sub(growth))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_lists_every_level_with_its_threshold() {
        let (manual, budget) = (include_str!("../../../../docs/internals/memory.md"), Budget::new(1 << 30));
        let levels = [Level::Tight, Level::Scarce, Level::Critical, Level::Full];
        let rows = levels.map(|level| (format!("{level:?}"), budget.threshold(level)));
        let pressures =
            [("High".into(), Pressure::onset(budget.capacity())), ("Exhausted".into(), budget.capacity())];
        for (name, bytes) in rows.into_iter().chain(pressures) {
            let row = manual.lines().find(|line| line.starts_with(&format!("| {name} |")));
            assert!(row.is_some_and(|row| row.contains(&format!("| {} MiB |", bytes >> 20))), "{name}");
        }
    }
}
