//! Writes index checkpoints beside the commits, in bounded steps.
//!
//! Invariants:
//! 1. No view is held between steps, so pages are reused as usual. Each step continues after the key of the last one,
//!    in whatever state it is given.
//! 2. Summaries that are still valid are copied from the previous checkpoint. Only the other leaves are read.
//! 3. The previous checkpoint stays in place until the new one is complete.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use disk::{Disk, OpenMode};

use super::format::Output;
use super::{Epoch, FILE, Reader, Summary, TEMPORARY_FILE, remove, remove_file};
use crate::checksums::Table;
use crate::db::MODE;
use crate::page::{HEIGHT_MAX, LEAF_SPAN, Page, Pages, Root};
use crate::view::View;

/// A step ends once it has read this many bytes of leaves.
const STEP_BYTES: u64 = 4 << 20;
/// A checkpoint is due once this fraction of the database has changed, which bounds what opening has to read.
const CHANGED_DIVISOR: u64 = 16;

/// When checkpoints are written, and what they keep of a value.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// A database with less data has no checkpoint, so opening verifies all of it.
    pub live_bytes_min: u64,
    /// Writing is abandoned when the file system has less free space, because the WAL and the database need it more.
    pub free_bytes_min: u64,
    /// Appends what opening needs of a value. Stored checkpoints depend on it, so a change needs a new magic number.
    pub abridge: fn(&[u8], &mut Vec<u8>),
}

impl Settings {
    /// The settings of a member.
    pub fn new(abridge: fn(&[u8], &mut Vec<u8>)) -> Settings {
        Settings { live_bytes_min: 256 << 20, free_bytes_min: 512 << 20, abridge }
    }
}

/// Why a checkpoint was not written. The previous one remains valid.
#[derive(Debug)]
pub enum Error {
    /// The file system has less free space than [`Settings::free_bytes_min`].
    LowDiskSpace {
        /// The free space.
        free_bytes: u64,
    },
    /// An operation on the checkpoint's files failed.
    Disk(disk::Error),
    /// A page of the database is corrupt. [`View::corruption`] reports it too.
    Database(crate::Error),
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::LowDiskSpace { free_bytes } => write!(f, "only {free_bytes} bytes of disk space are free"),
            Error::Disk(error) => error.fmt(f),
            Error::Database(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for Error {}

impl From<disk::Error> for Error {
    fn from(error: disk::Error) -> Error {
        Error::Disk(error)
    }
}

impl From<crate::Error> for Error {
    fn from(error: crate::Error) -> Error {
        Error::Database(error)
    }
}

/// The outcome of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// No checkpoint is due.
    Idle,
    /// A checkpoint is being written.
    Working,
    /// This step completed a checkpoint.
    Written {
        /// Its length.
        bytes: u64,
    },
}

/// The only writer of a database's checkpoints. It can run on any thread.
#[derive(Debug)]
pub struct Writer {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    settings: Settings,
    pass: Option<Pass>,
    /// A pass has begun and not been completed. It has reset the count of changed pages, so that no longer decides.
    is_overdue: bool,
    /// Whether the directory is known to hold no checkpoint.
    is_removed: bool,
}

/// One pass over the leaves.
#[derive(Debug)]
struct Pass {
    epoch: Epoch,
    previous: Option<Reader>,
    output: Output,
    /// The key of the last leaf that is done.
    after: Option<Vec<u8>>,
    /// The last key when the pass began. Without this limit, a pass might never catch up with the commits.
    until: Vec<u8>,
}

impl Writer {
    /// A writer for `dir`, the directory of the checksums. Does not touch the disk yet.
    pub fn new(disk: Arc<dyn Disk>, dir: PathBuf, settings: Settings) -> Writer {
        Writer { disk, dir, settings, pass: None, is_overdue: false, is_removed: false }
    }

    /// False if a step would certainly do nothing. This does not wait for the disk.
    pub fn may_have_work(&self, view: &View) -> bool {
        !self.is_removed || self.wanted(view).is_some()
    }

    /// Continues the checkpoint, begins one if that is due, or removes one that is no longer wanted. `view` is the
    /// newest state. After an error, the next step begins again.
    pub fn step(&mut self, view: &View) -> Result<Step, Error> {
        let step = self.wanted(view).map_or(Ok(Step::Idle), |(table, epoch)| {
            self.is_removed = false;
            self.advance(view, table, epoch)
        });
        if step.is_err() {
            // If this fails too, the next pass overwrites the file.
            let _or_it_stays = remove_file(&*self.disk, &self.dir.join(TEMPORARY_FILE));
        }
        // Decided after the step, which may have found corruption itself.
        if !self.is_removed && self.wanted(view).is_none() {
            self.pass = None;
            remove(&*self.disk, &self.dir)?;
            self.is_removed = true;
        }
        step
    }

    /// `None` if the database should have no checkpoint. A corrupt one has none, so that opening rejects it.
    fn wanted<'v>(&self, view: &'v View) -> Option<(&'v Table, Epoch)> {
        let table = view.state().pages.checksums.as_ref()?;
        let is_wanted = view.sizes().live >= self.settings.live_bytes_min && view.corruption().is_none();
        Some((table, table.epoch().filter(|_| is_wanted)?))
    }

    fn advance(&mut self, view: &View, table: &Table, epoch: Epoch) -> Result<Step, Error> {
        // The epoch differs if another database has replaced the one that the pass began with.
        let Some(mut pass) = self.pass.take().filter(|pass| pass.epoch == epoch) else {
            self.pass = self.begin(view, table, epoch)?;
            return Ok(if self.pass.is_some() { Step::Working } else { Step::Idle });
        };
        self.check_disk_space()?;
        let mut leaves = leaves_after(view, pass.after.as_deref())?;
        leaves.retain(|(key, _)| *key <= &pass.until[..]);
        if !leaves.is_empty() {
            pass.add(&view.state().pages, table, &leaves, &self.settings)?;
            self.pass = Some(pass);
            return Ok(Step::Working);
        }
        let bytes = pass.output.finish()?;
        self.disk.rename(&self.dir.join(TEMPORARY_FILE), &self.dir.join(FILE))?;
        self.disk.sync_dir(&self.dir)?;
        self.is_overdue = false;
        Ok(Step::Written { bytes })
    }

    /// Begins a pass if one is due.
    fn begin(&mut self, view: &View, table: &Table, epoch: Epoch) -> Result<Option<Pass>, Error> {
        let previous = Reader::open(&*self.disk, &self.dir, epoch);
        let changed = table.changed_pages() * u64::from(view.page_size());
        // With the second bound, checkpoints write about as much as the commits at most, however small the values are.
        let is_current =
            |previous: &Reader| changed < (view.sizes().live / CHANGED_DIVISOR).max(previous.len);
        match &previous {
            Some(previous) if is_current(previous) && !self.is_overdue => return Ok(None),
            Some(_) => {}
            None => remove(&*self.disk, &self.dir)?,
        }
        self.check_disk_space()?;
        self.is_overdue = true;
        table.reset_changed_pages();
        let bucket = view.state().directory_bucket.map(|name| view.bucket(name)).transpose()?.flatten();
        let last = bucket.map(|bucket| bucket.cursor().last()).transpose()?.flatten();
        let until = last.map_or(Vec::new(), |(key, _)| key.to_vec());
        let file = self.disk.open(&self.dir.join(TEMPORARY_FILE), OpenMode::Truncate, MODE)?;
        Ok(Some(Pass { epoch, previous, output: Output::new(file, epoch)?, after: None, until }))
    }

    fn check_disk_space(&self) -> Result<(), Error> {
        let free_bytes = self.disk.free_bytes(&self.dir)?;
        if free_bytes < self.settings.free_bytes_min {
            return Err(Error::LowDiskSpace { free_bytes });
        }
        Ok(())
    }
}

/// A leaf: its key in its parent, and its page.
type Child<'p> = (&'p [u8], u64);

impl Pass {
    /// Adds as many of `leaves` as one step may read.
    fn add(
        &mut self,
        pages: &Pages,
        table: &Table,
        leaves: &[Child<'_>],
        settings: &Settings,
    ) -> Result<(), Error> {
        let checksum_of = |page| table.recorded(page);
        // All leaves beyond the previous checkpoint are read, and in a store larger than memory they may not be cached.
        if self.previous.as_ref().is_none_or(Reader::is_exhausted) {
            pages.read_ahead_at(leaves.iter().map(|(_, page)| *page).collect(), LEAF_SPAN);
        }
        let mut bytes = 0;
        for &(key, page) in leaves {
            let mut summary =
                self.previous.as_mut().and_then(|previous| previous.find(key, page, &checksum_of));
            if summary.is_none() {
                // Verified again, because the summary outlives this process and would hide a corruption.
                let leaf = pages.page_to_replace(page)?;
                bytes += pages.offset(leaf.span());
                summary = if leaf.is_leaf() { Summary::of(&leaf, settings.abridge)? } else { None };
            }
            if let Some(summary) = summary {
                self.output.push(key, page, &summary, &checksum_of)?;
            }
            self.after = Some(key.to_vec());
            if bytes >= STEP_BYTES {
                break;
            }
        }
        Ok(())
    }
}

/// The first leaves of the directory's bucket whose keys are above `after`, as far as they have the same parent.
fn leaves_after<'v>(view: &'v View, after: Option<&[u8]>) -> crate::Result<Vec<Child<'v>>> {
    let state = view.state();
    let bucket = state.directory_bucket.map(|name| view.bucket(name)).transpose()?.flatten();
    let Some(Root::Tree(root)) = bucket.map(|bucket| bucket.value().root) else { return Ok(Vec::new()) };
    let root = state.pages.page(root)?;
    // All leaves have the same depth, so the first one shows it for the others, which are not read.
    let (mut height, mut page) = (0, root);
    while !page.is_leaf() && page.count() > 0 && height < HEIGHT_MAX {
        page = state.pages.page(page.child(0)?.1)?;
        height += 1;
    }
    leaves_below(&state.pages, &root, height, after)
}

fn leaves_below<'p>(
    pages: &'p Pages,
    branch: &Page<'p>,
    height: usize,
    after: Option<&[u8]>,
) -> crate::Result<Vec<Child<'p>>> {
    let mut leaves = Vec::new();
    if height == 0 || branch.is_leaf() {
        return Ok(leaves);
    }
    for index in after.map_or(Ok(0), |after| branch.child_for(after))?..branch.count() {
        let (key, child) = branch.child(index)?;
        if height > 1 {
            leaves = leaves_below(pages, &pages.page(child)?, height - 1, after)?;
            if !leaves.is_empty() {
                break;
            }
        } else if after.is_none_or(|after| key > after) {
            leaves.push((key, child));
        }
    }
    Ok(leaves)
}
