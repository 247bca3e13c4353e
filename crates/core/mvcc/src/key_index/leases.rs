//! The leases of records, so that a keys-only range need not read the database.
//!
//! Only a record with a lease has a cell here. The cell's number takes the place of the record's value length, which
//! moves into the cell, so other records need no additional memory.
//!
//! A cell is filled before its record is published, and is freed when that record is reused. No reader can see it then.

use std::sync::atomic::{AtomicI64, AtomicU32, Ordering};

use super::slab::{Chunks, NONE};

/// The number of a cell, from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LeaseCell(pub(super) u32);

/// The cells, which readers share with the writer.
pub(super) struct LeaseCells {
    leases: Chunks<AtomicI64, 12>,
    /// A free cell holds the number of the next free one instead.
    value_lens: Chunks<AtomicU32, 12>,
}

impl LeaseCells {
    pub(super) fn new() -> LeaseCells {
        LeaseCells { leases: Chunks::new(), value_lens: Chunks::new() }
    }

    pub(super) fn lease(&self, cell: LeaseCell) -> i64 {
        self.leases.get(cell.0).load(Ordering::Relaxed)
    }

    pub(super) fn value_len(&self, cell: LeaseCell) -> u32 {
        self.value_lens.get(cell.0).load(Ordering::Relaxed)
    }

    #[cfg(test)]
    pub(super) fn footprint(&self) -> usize {
        self.leases.footprint() + self.value_lens.footprint()
    }
}

/// The writer's side of [`LeaseCells`].
#[derive(Default)]
pub(super) struct LeaseAllocator {
    /// The highest cell that was ever used.
    last: u32,
    first_free: u32,
}

impl LeaseAllocator {
    pub(super) fn allocate(&mut self, cells: &LeaseCells, lease: i64, value_len: u32) -> LeaseCell {
        let number = if self.first_free == NONE {
            self.last = self.last.checked_add(1).expect("there are no more cells than records");
            cells.leases.reserve(self.last);
            cells.value_lens.reserve(self.last);
            self.last
        } else {
            let next = cells.value_len(LeaseCell(self.first_free));
            std::mem::replace(&mut self.first_free, next)
        };
        cells.leases.get(number).store(lease, Ordering::Relaxed);
        cells.value_lens.get(number).store(value_len, Ordering::Relaxed);
        LeaseCell(number)
    }

    pub(super) fn free(&mut self, cells: &LeaseCells, cell: LeaseCell) {
        cells.value_lens.get(cell.0).store(self.first_free, Ordering::Relaxed);
        self.first_free = cell.0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn freed_cells_are_reused_without_changing_others() {
        let (cells, mut allocator) = (LeaseCells::new(), LeaseAllocator::default());
        let [a, b, c] = [1, 2, 3].map(|n| allocator.allocate(&cells, -i64::from(n), 10 * n));
        allocator.free(&cells, a);
        allocator.free(&cells, c);
        assert_eq!([4, 5, 6].map(|n| allocator.allocate(&cells, n, 0)), [c, a, LeaseCell(4)]);
        assert_eq!((cells.lease(b), cells.value_len(b), cells.lease(a)), (-2, 20, 5));
    }
}
