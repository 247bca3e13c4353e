//! Counters of automatic space management.

use super::{Counter, Page};

/// What the member has done about its quota by itself.
#[derive(Debug, Default)]
pub struct Space {
    pub defrags: Counter,
    pub defrag_failures: Counter,
    pub disarms: Counter,
    pub compactions: Counter,
}

impl Space {
    /// Adds the counters that are not zero, so that an untroubled member shows only etcd's metrics.
    pub fn put(&self, page: &mut Page) {
        for (name, counter) in [
            ("mainstay_auto_compactions_total", &self.compactions),
            ("mainstay_auto_defrag_failures_total", &self.defrag_failures),
            ("mainstay_auto_defrags_total", &self.defrags),
            ("mainstay_auto_disarms_total", &self.disarms),
        ] {
            if counter.get() > 0 {
                page.value(name, counter.get() as f64);
            }
        }
    }
}
