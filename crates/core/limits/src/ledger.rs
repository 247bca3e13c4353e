//! The space that admitted writes have reserved until the store counts them.
//!
//! Invariants:
//! - `reserved` is the sum of all reservations, and has no zero entries.
//! - A key is in `credited` while one reservation lists it. Two writes in flight cannot both spend what it frees.
//! - There is at most one reservation for each proposal in flight, and each one expires.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use crate::growth::Size;

/// Identifies a call within a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CallId {
    /// The network thread.
    pub thread: u16,
    /// The connection of that thread.
    pub connection: u32,
    /// The stream of that connection.
    pub stream: u32,
}

pub(crate) struct Reservation {
    /// One entry for each prefix.
    pub(crate) growth: Vec<(Arc<[u8]>, Size)>,
    pub(crate) credited: Vec<Vec<u8>>,
    pub(crate) expires: Duration,
}

#[derive(Default)]
pub(crate) struct Ledger {
    reservations: BTreeMap<CallId, Reservation>,
    reserved: BTreeMap<Arc<[u8]>, Size>,
    credited: BTreeSet<Vec<u8>>,
}

impl Ledger {
    pub(crate) fn reserved(&self, prefix: &[u8]) -> Size {
        self.reserved.get(prefix).copied().unwrap_or_default()
    }

    pub(crate) fn is_credited(&self, key: &[u8]) -> bool {
        self.credited.contains(key)
    }

    pub(crate) fn reserve(&mut self, call: CallId, mut reservation: Reservation) {
        self.release(call);
        for (prefix, growth) in &reservation.growth {
            let reserved = self.reserved.entry(prefix.clone()).or_default();
            *reserved = *reserved + *growth;
        }
        reservation.credited.retain(|key| self.credited.insert(key.clone()));
        self.reservations.insert(call, reservation);
    }

    pub(crate) fn release(&mut self, call: CallId) {
        let Some(reservation) = self.reservations.remove(&call) else { return };
        for (prefix, growth) in reservation.growth {
            match self.reserved(&prefix) - growth {
                Size::ZERO => self.reserved.remove(&prefix),
                rest => self.reserved.insert(prefix, rest),
            };
        }
        for key in &reservation.credited {
            self.credited.remove(key);
        }
    }

    pub(crate) fn expire(&mut self, now: Duration) {
        let expired = self.reservations.iter().filter(|(_, reservation)| reservation.expires <= now);
        for call in expired.map(|(call, _)| *call).collect::<Vec<_>>() {
            self.release(call);
        }
    }
}
