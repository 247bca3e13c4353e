//! Measures how much CPU time the hypervisor and unrelated processes took during a measurement.

use std::fmt;

use super::error::{Error, Result};
use crate::procfs::Ticks;

/// Percentages of the time of all CPUs.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Disturbance {
    pub(super) steal: f64,
    pub(super) foreign: f64,
}

impl Disturbance {
    pub(super) fn max(self, other: Disturbance) -> Disturbance {
        Disturbance { steal: self.steal.max(other.steal), foreign: self.foreign.max(other.foreign) }
    }

    /// By how many percentage points the worse figure exceeds its limit. Positive means disturbed.
    pub(super) fn excess(self, limit: Disturbance) -> f64 {
        (self.steal - limit.steal).max(self.foreign - limit.foreign)
    }
}

impl fmt::Display for Disturbance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "steal {:.1}%, foreign {:.1}%", self.steal, self.foreign)
    }
}

/// The start of an interval.
pub(super) struct Meter(Ticks);

impl Meter {
    pub(super) fn start() -> Result<Meter> {
        Ticks::now().map(Meter).map_err(Error::Procfs)
    }

    /// Excludes the time so far, so that a long setup cannot dilute a disturbance of the measurement.
    pub(super) fn restart(&mut self) -> Result<()> {
        *self = Meter::start()?;
        Ok(())
    }

    pub(super) fn read(&self) -> Result<Disturbance> {
        let now = Meter::start()?.0;
        Ok(Disturbance {
            steal: 100.0 * now.stolen_since(self.0),
            foreign: 100.0 * now.foreign_since(self.0),
        })
    }
}
