//! Keeps leases alive while a sole member syncs its WAL on the member thread.
//!
//! That thread cannot respond until the disk does, and keepalives must not wait for every sync. So it lends
//! the deadlines to the network threads for the duration of the sync.

use etcdserver::effect::{Asker, Renewal};
use etcdserver::raft::LentLeases;
use parking_lot::Mutex;

use crate::mail::{Mail, MemberInput};
use crate::member::handle::Shared;

/// Where the member thread leaves the leases.
#[derive(Debug, Default)]
pub(crate) struct Keepalives(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    lent: Option<LentLeases>,
    /// Leases that were renewed during this loan.
    renewed: u64,
    /// Batches of keepalives in the mailbox of the member thread. They would be stuck there during a sync.
    queued: usize,
}

impl Keepalives {
    /// Notes that the member thread has taken a batch of keepalives from its mailbox.
    pub(super) fn taken(&self) {
        let mut state = self.0.lock();
        state.queued = state.queued.saturating_sub(1);
    }

    /// Lets network threads renew the leases. Returns them instead if keepalives are waiting for the member thread.
    pub(super) fn lend(&self, leases: LentLeases) -> Option<LentLeases> {
        let mut state = self.0.lock();
        if state.queued > 0 {
            return Some(leases);
        }
        state.lent = Some(leases);
        None
    }

    /// Ends the loan, if there is one. Also returns how many leases were renewed during it.
    pub(super) fn reclaim(&self) -> Option<(LentLeases, u64)> {
        let mut state = self.0.lock();
        Some((state.lent.take()?, std::mem::take(&mut state.renewed)))
    }
}

impl Shared {
    /// Renews leases for one network thread if they are lent, and otherwise returns the input for the member thread.
    /// The caller must send it.
    pub(crate) fn renew(&self, mut renewals: Vec<Renewal>) -> Option<MemberInput> {
        let mut state = self.keepalives.0.lock();
        if let Some(lent) = &mut state.lent {
            let (now, mut renewed) = (self.now(), Vec::new());
            renewals.retain(|renewal| {
                let ttl = lent.renew(now, renewal.lease);
                renewed.extend(ttl.map(|ttl| (*renewal, ttl)));
                ttl.is_none()
            });
            state.renewed += renewed.len() as u64;
            if let Some(Asker::Network(thread)) = renewed.first().map(|(renewal, _)| renewal.reply_to.asker) {
                self.networks[usize::from(thread)].push(Mail::Renewed(renewed));
            }
        }
        state.queued += usize::from(!renewals.is_empty());
        (!renewals.is_empty()).then_some(MemberInput::Renew(renewals))
    }
}
