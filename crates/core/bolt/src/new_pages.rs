//! Pages that a commit makes: where they go and what their bytes are.

use crate::alloc::{Extent, FreePages};
use crate::writeback::PageWriter;

/// Pages taken from the allocator at once; what is left of a run goes back when the commit is built.
const RUN: u64 = 256;

/// A new page's place in the file and in the buffer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Built {
    pub(crate) extent: Extent,
    /// Where its bytes begin in the buffer.
    pub(crate) at: usize,
}

/// What happens to the bytes of new pages.
#[derive(Default)]
pub(crate) enum Output {
    /// They stay in the buffer.
    #[default]
    Buffer,
    /// They are not made, because only the space that they need is of interest.
    Discard,
    /// They are written whenever the buffer holds `part_bytes`.
    Stream { writer: PageWriter, part_bytes: usize },
}

/// The pages of one commit under construction. No page in use changes, so a commit that cannot be built or has no room
/// is dropped with [`NewPages::abandon`].
pub(crate) struct NewPages {
    pub(crate) output: Output,
    page_size: usize,
    free: FreePages,
    /// High-water mark of the old state. Like Go, a commit does not lower it, unless asked to.
    old_high_water: u64,
    high_water: u64,
    /// What is left of the run that pages are being taken from.
    run: Extent,
    /// Whether a run must have room for all that is wanted, while there is such a run.
    seeks_long_runs: bool,
    /// Runs taken from `free`, to be given back when the commit is abandoned.
    taken: Vec<Extent>,
    /// Ends of runs that were too short for a page.
    left_over: Vec<Extent>,
    buffer: Vec<u8>,
    built: Vec<Built>,
    freed: Vec<Extent>,
}

/// A finished set of new pages.
pub(crate) struct Finished {
    pub(crate) free: FreePages,
    pub(crate) high_water: u64,
    pub(crate) buffer: Vec<u8>,
    pub(crate) built: Vec<Built>,
    pub(crate) freed: Vec<Extent>,
}

impl NewPages {
    pub(crate) fn new(
        mut free: FreePages,
        mut buffer: Vec<u8>,
        high_water: u64,
        page_size: usize,
    ) -> NewPages {
        free.rewind();
        buffer.clear();
        NewPages {
            output: Output::Buffer,
            page_size,
            free,
            old_high_water: high_water,
            high_water,
            run: Extent { start: 0, pages: 0 },
            seeks_long_runs: false,
            taken: Vec::new(),
            left_over: Vec::new(),
            buffer,
            built: Vec::new(),
            freed: Vec::new(),
        }
    }

    /// From now on, prefers free pages that lie side by side to lower ones.
    pub(crate) fn seek_long_runs(&mut self) {
        self.seeks_long_runs = true;
    }

    pub(crate) fn page_size(&self) -> usize {
        self.page_size
    }

    /// High-water mark if the commit were finished now.
    pub(crate) fn high_water(&self) -> u64 {
        if self.is_at_end(self.run) { self.run.start } else { self.high_water }
    }

    /// Free pages that the commit does not take, as far as they lie in long runs.
    pub(crate) fn free_in_runs(&self) -> u64 {
        self.free.in_runs()
    }

    /// Whether `run` is the new end of the file, so that giving it back makes the file grow less.
    fn is_at_end(&self, run: Extent) -> bool {
        run.end() == self.high_water && run.start >= self.old_high_water
    }

    /// Records that the running commit no longer uses `extent` of the old state.
    pub(crate) fn free(&mut self, extent: Extent) {
        self.freed.push(extent);
    }

    /// How many consecutive pages there are for the next page: at least `min`, at most `want`.
    /// [`NewPages::add`] takes them.
    pub(crate) fn available(&mut self, min: u64, want: u64) -> u64 {
        let ask = RUN.max(want);
        let least = if self.seeks_long_runs { want } else { min };
        if self.run.pages > 0 && self.run.pages < least {
            // The pages behind the run may be free, too. Leaving the end of the run unused would leave gaps
            // between long pages.
            let behind = self.free.take_behind(self.run, least, ask);
            if behind.pages > 0 {
                self.taken.push(behind);
                self.run.pages += behind.pages;
            }
        }
        if self.seeks_long_runs && self.run.pages < want {
            self.take_long_run(want, ask);
        }
        if self.run.pages < min {
            self.put_back_run();
            self.run = match self.free.run(min, ask) {
                Some(extent) => {
                    self.taken.push(extent);
                    extent
                }
                None => {
                    let extent = Extent { start: self.high_water, pages: ask };
                    self.high_water += ask;
                    extent
                }
            };
        }
        self.run.pages.min(want)
    }

    fn take_long_run(&mut self, want: u64, ask: u64) {
        if let Some(extent) = self.free.run(want, ask) {
            self.put_back_run();
            self.taken.push(extent);
            self.run = extent;
        } else {
            // Shorter runs are looked for from the front.
            self.free.rewind();
            self.seeks_long_runs = false;
        }
    }

    fn put_back_run(&mut self) {
        let run = std::mem::replace(&mut self.run, Extent { start: 0, pages: 0 });
        if self.is_at_end(run) {
            self.high_water = run.start;
        } else if run.pages > 0 {
            self.left_over.push(run);
        }
    }

    /// Takes `pages` of those that [`NewPages::available`] promised. `write` is given the id and appends the
    /// page's bytes; the rest of the last page is zeroed.
    pub(crate) fn add(&mut self, pages: u64, write: impl FnOnce(&mut Vec<u8>, u64)) -> u64 {
        assert!(pages > 0 && pages <= self.run.pages, "{pages} pages of a run of {}", self.run.pages);
        let id = self.run.start;
        self.run = Extent { start: id + pages, pages: self.run.pages - pages };
        match &mut self.output {
            Output::Discard => return id,
            Output::Stream { writer, part_bytes } if self.buffer.len() >= *part_bytes => {
                writer.write(&self.buffer, &mut self.built);
                self.buffer.clear();
                self.built.clear();
            }
            Output::Buffer | Output::Stream { .. } => {}
        }
        let at = self.buffer.len();
        let end = at + pages as usize * self.page_size;
        write(&mut self.buffer, id);
        assert!(self.buffer.len() <= end, "page {id} longer than its {pages} pages");
        self.buffer.resize(end, 0);
        self.built.push(Built { extent: Extent { start: id, pages }, at });
        id
    }

    /// Drops the commit and returns the free pages as they were before it, and the buffer.
    pub(crate) fn abandon(mut self) -> (FreePages, Vec<u8>) {
        for extent in self.taken {
            self.free.release(extent);
        }
        self.buffer.clear();
        (self.free, self.buffer)
    }

    /// Ends the building. The commit is then written; if that fails, the database takes no more commits. With
    /// `lower`, free pages at the end of the file are left out of it.
    pub(crate) fn finish(mut self, lower: bool) -> Finished {
        self.put_back_run();
        // Left-overs at the end of the file lower the high-water mark. Sorting makes sure that all of these
        // are found, in whatever order they were left. The others are free pages below the mark.
        self.left_over.sort_unstable();
        while let Some(last) = self.left_over.last().copied()
            && self.is_at_end(last)
        {
            self.high_water = last.start;
            self.left_over.pop();
        }
        for extent in self.left_over {
            self.free.release(extent);
        }
        if lower {
            let pages = self.free.trailing(self.high_water);
            self.high_water -= pages;
            self.free.take(Extent { start: self.high_water, pages });
        }
        Finished {
            free: self.free,
            high_water: self.high_water,
            buffer: self.buffer,
            built: self.built,
            freed: self.freed,
        }
    }
}
