//! Pages that a commit makes: where they go and what their bytes are.

use crate::alloc::{Extent, FreePages};
use crate::writeback::PageWriter;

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

/// How a commit uses runs of free pages that are too short for a full leaf. A short leaf can waste half of its pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Placement {
    /// It uses them for leaves of at least two elements, and only if the file would otherwise grow.
    Dense,
    /// The same, but records of different sizes share leaves more often, to save space.
    Packed,
    /// It leaves them free.
    DenseOnly,
    /// It uses the lowest run that has space for one element, and rewrites as few leaves as possible.
    Lowest,
}

/// The pages of one commit under construction. No page in use changes, so a commit that cannot be built or has no room
/// is dropped with [`NewPages::abandon`].
pub(crate) struct NewPages {
    pub(crate) output: Output,
    pub(crate) placement: Placement,
    page_size: usize,
    free: FreePages,
    high_water: u64,
    /// The pages that were taken from `free`, to be given back when the commit is abandoned.
    taken: Vec<Extent>,
    /// No free run has this many pages. A commit frees none for itself, so that stays true.
    too_long: u64,
    buffer: Vec<u8>,
    built: Vec<Built>,
    freed: Vec<Extent>,
}

/// A finished set of new pages.
pub(crate) struct Finished {
    pub(crate) free: FreePages,
    pub(crate) high_water: u64,
    pub(crate) buffer: Vec<u8>,
    pub(crate) freed: Vec<Extent>,
    /// The free pages that were used.
    pub(crate) taken: Vec<Extent>,
}

impl NewPages {
    pub(crate) fn new(free: FreePages, mut buffer: Vec<u8>, high_water: u64, page_size: usize) -> NewPages {
        buffer.clear();
        NewPages {
            output: Output::Buffer,
            placement: Placement::Lowest,
            page_size,
            free,
            high_water,
            taken: Vec::new(),
            too_long: u64::MAX,
            buffer,
            built: Vec::new(),
            freed: Vec::new(),
        }
    }

    pub(crate) fn page_size(&self) -> usize {
        self.page_size
    }

    /// High-water mark if the commit were finished now.
    pub(crate) fn high_water(&self) -> u64 {
        self.high_water
    }

    /// Free pages that the commit does not take, as far as they lie in long runs.
    pub(crate) fn free_in_runs(&self) -> u64 {
        self.free.in_runs()
    }

    /// Records that the running commit no longer uses `extent` of the old state.
    pub(crate) fn free(&mut self, extent: Extent) {
        self.freed.push(extent);
    }

    /// At least `min` and at most `want` free pages: those that follow the last page of this commit, so that both are
    /// written at once, or else the lowest.
    pub(crate) fn next_run(&mut self, min: u64, want: u64) -> Option<Extent> {
        let following = self.taken.last().map(|last| self.free.run_at(last.end(), want));
        following
            .filter(|run| run.pages >= min)
            .or_else(|| self.search(min, |free| free.lowest_run(min, want)))
    }

    /// A free run of at least `min` pages that is not much longer. That keeps long runs for the leaves that need them.
    pub(crate) fn tightest_run(&mut self, min: u64) -> Option<Extent> {
        self.search(min, |free| free.tightest_run(min))
    }

    fn search(&mut self, min: u64, find: impl FnOnce(&mut FreePages) -> Option<Extent>) -> Option<Extent> {
        if min >= self.too_long {
            return None;
        }
        let run = find(&mut self.free);
        if run.is_none() {
            self.too_long = min;
        }
        run
    }

    /// [`NewPages::add_in`] for a page whose length is fixed.
    pub(crate) fn add(&mut self, pages: u64, write: impl FnOnce(&mut Vec<u8>, u64)) -> u64 {
        let run = self.next_run(pages, pages);
        self.add_in(run, pages, write)
    }

    /// Takes the first `pages` of a free run, or appends them to the file if there is none. `write` is given the id and
    /// appends the page's bytes; the rest of the last page is zeroed.
    pub(crate) fn add_in(
        &mut self,
        run: Option<Extent>,
        pages: u64,
        write: impl FnOnce(&mut Vec<u8>, u64),
    ) -> u64 {
        assert!(pages > 0, "a page has a header");
        let id = run.map_or(self.high_water, |run| run.start);
        if run.is_some() {
            self.take(Extent { start: id, pages });
        } else {
            self.high_water += pages;
        }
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

    fn take(&mut self, extent: Extent) {
        self.free.take(extent);
        match self.taken.last_mut() {
            Some(last) if last.end() == extent.start => last.pages += extent.pages,
            _ => self.taken.push(extent),
        }
    }

    /// Writes the pages that are still in the buffer.
    pub(crate) fn write_rest(&mut self, writer: &mut PageWriter) {
        writer.write(&self.buffer, &mut self.built);
    }

    /// Drops the commit and returns the free pages as they were before it, and the buffer.
    pub(crate) fn abandon(mut self) -> (FreePages, Vec<u8>) {
        for extent in self.taken {
            self.free.release(extent);
        }
        self.buffer.clear();
        (self.free, self.buffer)
    }

    /// Ends the building. The meta page is then written; if that fails, the database takes no more commits. With
    /// `lower`, free pages at the end of the file are left out of it. Like upstream etcd, other commits keep them.
    pub(crate) fn finish(mut self, lower: bool) -> Finished {
        if lower {
            let pages = self.free.trailing(self.high_water);
            self.high_water -= pages;
            self.free.take(Extent { start: self.high_water, pages });
        }
        let NewPages { free, high_water, buffer, freed, taken, .. } = self;
        Finished { free, high_water, buffer, freed, taken }
    }
}
