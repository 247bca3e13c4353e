//! The prefixes to which a client writes most, found with the Space-Saving algorithm (Metwally et al., 2005).

use mvcc::accounting::Prefix;
use usage::report::Written;

pub(crate) const PREFIXES_MAX: usize = 8;

#[derive(Debug)]
struct Entry {
    prefix: Prefix,
    writes: u64,
    bytes: u64,
    /// The weight of the entry that this one has replaced. It protects a new prefix until it can prove itself.
    inherited_bytes: u64,
}

/// The entry that was used last is the first.
#[derive(Debug, Default)]
pub(crate) struct WrittenPrefixes(Vec<Entry>);

impl WrittenPrefixes {
    #[inline]
    pub(crate) fn add(&mut self, key: &[u8], bytes: u64) {
        if !self.0.first().is_some_and(|entry| entry.prefix.is_of(key)) {
            self.move_to_front(key);
        }
        let entry = &mut self.0[0];
        entry.writes += 1;
        entry.bytes += bytes;
    }

    fn move_to_front(&mut self, key: &[u8]) {
        let known = self.0.iter().position(|entry| entry.prefix.is_of(key));
        let position = known.unwrap_or_else(|| {
            let weights = self.0.iter().map(|entry| entry.bytes + entry.inherited_bytes).zip(0..);
            let lightest = weights.min().filter(|_| self.0.len() == PREFIXES_MAX);
            let inherited_bytes = lightest.map_or(0, |(weight, position)| {
                self.0.swap_remove(position);
                weight
            });
            self.0.push(Entry { prefix: Prefix::of(key), writes: 0, bytes: 0, inherited_bytes });
            self.0.len() - 1
        });
        self.0.swap(0, position);
    }

    pub(crate) fn report(&self) -> Vec<Written> {
        let row = |entry: &Entry| Written {
            prefix: entry.prefix.as_bytes().into(),
            writes: entry.writes,
            bytes: entry.bytes,
        };
        self.0.iter().map(row).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_heavy_prefix_is_found_although_it_starts_late_among_many_others() {
        let mut written = WrittenPrefixes::default();
        for number in 0..3000 {
            written.add(format!("/a/{}/key", number % 50).as_bytes(), 100);
            if number >= 2000 {
                written.add(b"/reports/daily/key", 100);
            }
        }
        let rows = written.report();
        let heaviest = rows.iter().max_by_key(|row| row.bytes).unwrap();
        assert_eq!((&heaviest.prefix.0[..], heaviest.writes), (&b"/reports/daily/"[..], 1000));
        assert_eq!(rows.len(), PREFIXES_MAX);
    }
}
