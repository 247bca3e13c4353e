//! Counts the reads of one network thread by prefix.

use mvcc::accounting::Accounts;

/// Remembers the row of the last read, which most reads share.
#[derive(Debug, Default)]
pub struct ReadCounter {
    hint: usize,
}

impl ReadCounter {
    /// Counts a range request that starts at `key`.
    #[inline]
    pub fn count(&mut self, accounts: &Accounts, key: &[u8]) {
        let rows = accounts.rows();
        if !rows.get(self.hint).is_some_and(|row| row.prefix().is_of(key)) {
            self.hint = accounts.position_of(key);
        }
        rows[self.hint].add_reads(1);
    }
}
