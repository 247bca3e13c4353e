//! Sorts as Go's `sort.Sort` does, down to the order of equal elements.
//!
//! A range sorted by version, revision or value has many equal keys, and with a limit their order decides which of them
//! an answer holds. A role's permissions are sorted by key, and of several on one key the first counts when it is
//! granted again. Members of one cluster must agree on both, whichever program they run, so that the order here is the
//! one that Go's pattern-defeating quicksort leaves: the same pivots, the same swaps. It is not stable from 13 elements
//! on.
//!
//! Do not improve anything here: one comparison more or less changes the order.

/// Parts up to this length are sorted by insertion, longer ones are partitioned.
const INSERTION_MAX: usize = 12;
/// From this length on the pivot is the median of nine.
const NINTHER_MIN: usize = 50;
/// Number of swaps that choosing a pivot counts among nine elements in descending order.
const SWAPS_MAX: u32 = 12;
/// How many pairs out of order are repaired before a part counts as unsorted, and the length of the shortest
/// part in which any are repaired.
const MENDED_MAX: usize = 5;
const MENDED_LENGTH_MIN: usize = 50;

/// Sorts the items by `less`.
pub fn sort<T>(items: &mut [T], less: impl Fn(&T, &T) -> bool) {
    let len = items.len();
    Sorter { items, less }.sort(0, len, bits(len));
}

/// Bits that it takes to write a number.
fn bits(number: usize) -> u32 {
    usize::BITS - number.leading_zeros()
}

/// What a look at a few elements suggests about the order of a part.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Hint {
    Unknown,
    Rising,
    Falling,
}

struct Sorter<'a, T, F> {
    items: &'a mut [T],
    less: F,
}

impl<T, F: Fn(&T, &T) -> bool> Sorter<'_, T, F> {
    fn less(&self, a: usize, b: usize) -> bool {
        (self.less)(&self.items[a], &self.items[b])
    }

    fn swap(&mut self, a: usize, b: usize) {
        self.items.swap(a, b);
    }

    /// Sorts `from..to`. Falls back to heapsort after `bad_left` bad pivots.
    fn sort(&mut self, mut from: usize, mut to: usize, mut bad_left: u32) {
        let (mut was_balanced, mut was_partitioned) = (true, true);
        loop {
            let len = to - from;
            if len <= INSERTION_MAX {
                return self.insert_all(from, to);
            }
            if bad_left == 0 {
                return self.heap_sort(from, to);
            }
            if !was_balanced {
                self.scatter(from, to);
                bad_left -= 1;
            }
            let (mut pivot, mut hint) = self.choose_pivot(from, to);
            if hint == Hint::Falling {
                self.items[from..to].reverse();
                pivot = (to - 1) - (pivot - from);
                hint = Hint::Rising;
            }
            if was_balanced && was_partitioned && hint == Hint::Rising && self.mend(from, to) {
                return;
            }
            // No element of this part is less than the one before it. If the pivot equals that one, the
            // elements that equal the pivot come first and are in their places.
            if from > 0 && !self.less(from - 1, pivot) {
                from = self.part_equal(from, to, pivot);
                continue;
            }
            let (middle, partitioned) = self.part(from, to, pivot);
            was_partitioned = partitioned;
            let (left, right) = (middle - from, to - middle);
            if left < right {
                was_balanced = left >= len / 8;
                self.sort(from, middle, bad_left);
                from = middle + 1;
            } else {
                was_balanced = right >= len / 8;
                self.sort(middle + 1, to, bad_left);
                to = middle;
            }
        }
    }

    fn insert_all(&mut self, from: usize, to: usize) {
        for next in from + 1..to {
            let mut at = next;
            while at > from && self.less(at, at - 1) {
                self.swap(at, at - 1);
                at -= 1;
            }
        }
    }

    fn heap_sort(&mut self, from: usize, to: usize) {
        let len = to - from;
        for root in (0..=(len - 1) / 2).rev() {
            self.sift_down(root, len, from);
        }
        for last in (0..len).rev() {
            self.swap(from, from + last);
            self.sift_down(0, last, from);
        }
    }

    fn sift_down(&mut self, mut root: usize, len: usize, from: usize) {
        loop {
            let mut child = 2 * root + 1;
            if child >= len {
                return;
            }
            if child + 1 < len && self.less(from + child, from + child + 1) {
                child += 1;
            }
            if !self.less(from + root, from + child) {
                return;
            }
            self.swap(from + root, from + child);
            root = child;
        }
    }

    /// Moves the elements that are less than the pivot before it, and the others behind it. Returns the new
    /// place of the pivot, and whether nothing had to move.
    fn part(&mut self, from: usize, to: usize, pivot: usize) -> (usize, bool) {
        self.swap(from, pivot);
        let (mut low, mut high) = (from + 1, to - 1);
        let mut untouched = true;
        loop {
            while low <= high && self.less(low, from) {
                low += 1;
            }
            while low <= high && !self.less(high, from) {
                high -= 1;
            }
            if low > high {
                break;
            }
            self.swap(low, high);
            untouched = false;
            low += 1;
            high -= 1;
        }
        self.swap(high, from);
        (high, untouched)
    }

    /// Moves the elements that equal the pivot to the front and returns where the greater ones begin. None
    /// may be less than the pivot.
    fn part_equal(&mut self, from: usize, to: usize, pivot: usize) -> usize {
        self.swap(from, pivot);
        let (mut low, mut high) = (from + 1, to - 1);
        loop {
            while low <= high && !self.less(from, low) {
                low += 1;
            }
            while low <= high && self.less(from, high) {
                high -= 1;
            }
            if low > high {
                return low;
            }
            self.swap(low, high);
            low += 1;
            high -= 1;
        }
    }

    /// Sorts a part that is nearly sorted. Returns false if it is not.
    fn mend(&mut self, from: usize, to: usize) -> bool {
        let mut at = from + 1;
        for _ in 0..MENDED_MAX {
            while at < to && !self.less(at, at - 1) {
                at += 1;
            }
            if at == to {
                return true;
            }
            if to - from < MENDED_LENGTH_MIN {
                return false;
            }
            self.swap(at, at - 1);
            if at - from >= 2 {
                // As in Go, this loop may go past the beginning of the part. Nothing there is greater, so
                // nothing there moves.
                let mut left = at - 1;
                while left >= 1 && self.less(left, left - 1) {
                    self.swap(left, left - 1);
                    left -= 1;
                }
            }
            if to - at >= 2 {
                let mut right = at + 1;
                while right < to && self.less(right, right - 1) {
                    self.swap(right, right - 1);
                    right += 1;
                }
            }
        }
        false
    }

    /// Swaps three elements in the middle with others, to break patterns that cause bad pivots.
    fn scatter(&mut self, from: usize, to: usize) {
        let len = to - from;
        if len < 8 {
            return;
        }
        let mut random = len as u64;
        let mask = (1usize << bits(len)) - 1;
        let first = from + (len / 4) * 2 - 1;
        for at in first..=first + 2 {
            random ^= random << 13;
            random ^= random >> 7;
            random ^= random << 17;
            let mut other = random as usize & mask;
            if other >= len {
                other -= len;
            }
            self.swap(at, from + other);
        }
    }

    fn choose_pivot(&self, from: usize, to: usize) -> (usize, Hint) {
        let len = to - from;
        let mut swaps = 0;
        let [mut low, mut middle, mut high] = [1, 2, 3].map(|quarter| from + len / 4 * quarter);
        if len >= 8 {
            if len >= NINTHER_MIN {
                for at in [&mut low, &mut middle, &mut high] {
                    *at = self.median([*at - 1, *at, *at + 1], &mut swaps);
                }
            }
            middle = self.median([low, middle, high], &mut swaps);
        }
        let hint = match swaps {
            0 => Hint::Rising,
            SWAPS_MAX => Hint::Falling,
            _ => Hint::Unknown,
        };
        (middle, hint)
    }

    fn median(&self, mut of: [usize; 3], swaps: &mut u32) -> usize {
        for (a, b) in [(0, 1), (1, 2), (0, 1)] {
            if self.less(of[b], of[a]) {
                *swaps += 1;
                of.swap(a, b);
            }
        }
        of[1]
    }
}

#[cfg(test)]
#[path = "gosort/tests.rs"]
mod tests;
