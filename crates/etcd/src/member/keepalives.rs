//! Keeps leases alive while a sole member syncs its WAL on the member thread.
//!
//! That thread cannot respond until the disk does, and clients would give up their leases during a stall. So it lends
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

    /// Runs `sync` while network threads renew the leases, and returns how many they have renewed. Returns `None`
    /// without running it if keepalives are waiting for the member thread.
    pub(super) fn during(&self, lent: &mut Option<LentLeases>, sync: impl FnOnce()) -> Option<u64> {
        if lent.is_none() {
            sync();
            return Some(0);
        }
        let mut state = self.0.lock();
        if state.queued > 0 {
            return None;
        }
        state.lent = lent.take();
        drop(state);
        sync();
        let mut state = self.0.lock();
        *lent = state.lent.take();
        Some(std::mem::take(&mut state.renewed))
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
