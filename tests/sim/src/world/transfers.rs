//! The checker for flapping leadership: a leader that a transfer has installed does not hand over by itself for a long
//! time, unless another member has been elected since.

use std::collections::BTreeMap;

/// A member and the number of its start.
type Process = (usize, u32);

/// The transfers and elections so far.
#[derive(Default)]
pub(super) struct Transfers {
    /// When a process was first told to succeed the leader of a term.
    requests: BTreeMap<(Process, u64), u64>,
    /// That time and term for the last request that each process has followed with a campaign.
    followed: BTreeMap<Process, (u64, u64)>,
    /// The last term that each member has won.
    won: BTreeMap<usize, u64>,
}

impl Transfers {
    pub(super) fn requested(&mut self, process: Process, term: u64, now: u64) {
        self.requests.entry((process, term)).or_insert(now);
    }

    /// A process requests votes for `term` on behalf of a transfer.
    pub(super) fn campaigns(&mut self, process: Process, term: u64) {
        if let Some(told) = self.requests.get(&(process, term - 1)) {
            self.followed.insert(process, (*told, term - 1));
        }
    }

    pub(super) fn elected(&mut self, member: usize, term: u64) {
        self.won.insert(member, term);
    }

    /// When a process was told to lead, if no other member has been elected since.
    pub(super) fn installed_at(&self, process: Process) -> Option<u64> {
        let (told, term) = *self.followed.get(&process)?;
        self.won.iter().all(|(member, won)| *member == process.0 || *won <= term).then_some(told)
    }
}
