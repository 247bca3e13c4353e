//! The kinds of damage, and what remains recoverable after them. This is worked out from the positions of the
//! damaged bytes, independently of `etcdutl`.

use std::collections::BTreeSet;
use std::fmt;

use super::fixture::{Fixture, MARKED_KEY, Origin, SHORT_SEGMENT_BYTES, applied_index};
use super::image::{CHECKSUMS, Contents, DB, Image, Located, PAGE};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Target {
    Database,
    /// Counted from the newest, which is 0.
    Segment(usize),
    AllSegments,
    NewestSnap,
    AllSnaps,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Harm {
    Missing,
    Empty,
    Truncated,
    Zeroed,
    ZeroedPage,
    /// One bit of a stored value.
    Flipped,
    /// One bit of the structure: the newest meta page of the database, or the length of a WAL record.
    FlippedHeader,
    Older,
    /// The database from before the first new segment.
    Oldest,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Damage(pub(crate) Target, pub(crate) Harm);

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}:{:?}", self.0, self.1)
    }
}

impl Damage {
    /// Every damage that applies to the files of a fixture.
    pub(crate) fn all(fixture: &Fixture) -> Vec<Damage> {
        use Harm::{Empty, Flipped, FlippedHeader, Missing, Older, Oldest, Truncated, Zeroed, ZeroedPage};
        let common = [Missing, Empty, Truncated, Zeroed, Flipped, Older];
        let mut all = Vec::new();
        let mut add =
            |target, more: &[Harm]| all.extend(common.iter().chain(more).map(|harm| Damage(target, *harm)));
        add(Target::Database, &[ZeroedPage, FlippedHeader, Oldest]);
        let segments = fixture.image.names(".wal").len();
        (0..segments).for_each(|nth| add(Target::Segment(nth), &[ZeroedPage, FlippedHeader]));
        if fixture.image.names(".snap").len() > 1 {
            add(Target::NewestSnap, &[]);
            add(Target::AllSnaps, &[]);
        }
        all.extend((segments > 1).then_some(Damage(Target::AllSegments, Missing)));
        all
    }

    pub(crate) fn files(self, image: &Image) -> Vec<String> {
        match self.0 {
            Target::Database => vec![DB.to_owned()],
            Target::Segment(nth) => image.names(".wal").into_iter().rev().skip(nth).take(1).collect(),
            Target::AllSegments => image.names(".wal"),
            Target::NewestSnap => image.names(".snap").pop().into_iter().collect(),
            Target::AllSnaps => image.names(".snap"),
        }
    }
}

/// A damaged directory, and what is left in it.
pub(crate) struct Damaged<'a> {
    pub(crate) fixture: &'a Fixture,
    pub(crate) damages: Vec<Damage>,
    pub(crate) image: Image,
    /// The entries in front of the damage in each segment.
    readable: BTreeSet<u64>,
    /// The consistent index of the database, if its structure is valid.
    pub(crate) database_index: Option<u64>,
}

impl Damaged<'_> {
    pub(crate) fn new<'a>(fixture: &'a Fixture, damages: &[Damage]) -> Damaged<'a> {
        let mut image = fixture.image.clone();
        let present = image.names(".wal");
        let mut readable: BTreeSet<u64> =
            present.iter().flat_map(|name| &fixture.entries[name]).map(|entry| entry.index).collect();
        for damage in damages {
            for name in damage.files(&fixture.image) {
                let (file, harm) = (image.file(&name), damage.1);
                let intact_bytes = match (harm, damage.0) {
                    (Harm::Missing, _) => image.0.remove(&name).map_or(0, |_| 0),
                    (Harm::Empty, _) => {
                        file.truncate(0);
                        0
                    }
                    (Harm::Zeroed, _) => {
                        file.bytes.clear();
                        0
                    }
                    (_, Target::Database) => harm_database(fixture, file, harm),
                    (_, Target::Segment(_) | Target::AllSegments) => {
                        harm_segment(&fixture.entries[&name], file, harm)
                    }
                    (_, Target::NewestSnap | Target::AllSnaps) => harm_snap(fixture, file, harm),
                };
                for entry in fixture.entries.get(&name).into_iter().flatten() {
                    if entry.bytes.end > intact_bytes {
                        readable.remove(&entry.index);
                    }
                }
            }
        }
        let is_zeroed = damages.contains(&Damage(Target::Database, Harm::ZeroedPage));
        let database = image.0.get(DB).filter(|_| !is_zeroed);
        let database_index = database.and_then(|file| applied_index(&file.bytes, file.len));
        Damaged { fixture, damages: damages.to_vec(), image, readable, database_index }
    }

    pub(crate) fn has(&self, target: Target, harm: Harm) -> bool {
        self.damages.contains(&Damage(target, harm))
    }

    /// The last entry that the readable entries lead to from a database with this consistent index.
    pub(crate) fn reach(&self, from: u64) -> u64 {
        (from..).find(|index| !self.readable.contains(&(index + 1))).unwrap()
    }

    /// The newest revision that can be recovered exactly, if there is one.
    pub(crate) fn recoverable_revision(&self) -> Option<i64> {
        let from_nothing = (self.fixture.origin != Origin::Restored).then_some(0);
        let reached = [self.database_index, from_nothing].into_iter().flatten().map(|from| self.reach(from));
        reached.max().filter(|index| *index > 0).map(|index| self.fixture.revision_at(index))
    }

    /// Whether the WAL is undamaged and leads from a trustworthy state to the last entry, which proves that nothing
    /// is lost. A database with a flipped bit is not trustworthy: nothing rules out a second one.
    pub(crate) fn is_provably_complete(&self) -> bool {
        let is_in_wal = |damage: &Damage| matches!(damage.0, Target::Segment(_) | Target::AllSegments);
        let database = self.database_index.filter(|_| !self.has(Target::Database, Harm::Flipped));
        let from_nothing = (self.fixture.origin != Origin::Restored).then_some(0);
        let mut bases = [database, from_nothing].into_iter().flatten();
        !self.damages.iter().any(is_in_wal) && bases.any(|from| self.reach(from) == self.fixture.last_index())
    }

    /// Whether the flipped bit in the database cannot be corrected, because the WAL no longer has this value. Without
    /// checksums it cannot even be noticed.
    pub(crate) fn hides_flipped_value(&self) -> bool {
        let revision = self.fixture.final_keys()[MARKED_KEY].mod_revision;
        self.has(Target::Database, Harm::Flipped) && !self.logged_revisions().contains(&revision)
    }

    /// Whether the files are what a healthy member could have left earlier, so that nothing reveals the loss.
    pub(crate) fn looks_like_an_earlier_state(&self) -> bool {
        let end = self.readable.last().copied().unwrap_or(0);
        self.has(Target::Segment(0), Harm::Older) && !self.proves_entries_after(end)
    }

    /// Whether the end of the WAL resembles a write that a power failure interrupted, which a start discards.
    pub(crate) fn looks_like_a_torn_write(&self) -> bool {
        let end = self.readable.last().copied().unwrap_or(0);
        self.has(Target::Segment(0), Harm::Truncated) && !self.proves_entries_after(end)
    }

    fn proves_entries_after(&self, index: u64) -> bool {
        let snap_index = |name: &String| wal::snap::index_of(name.strip_prefix("snap/")?);
        self.image.0.keys().filter_map(snap_index).chain(self.database_index).any(|known| known > index)
    }

    /// Whether no trace of a member is left, so that the directory is a new one to any server.
    pub(crate) fn is_blank(&self) -> bool {
        self.image.0.iter().all(|(name, file)| (name == DB && file.len == 0) || name.starts_with(CHECKSUMS))
    }

    /// Whether the users are still in the database, or in the entries that created them.
    pub(crate) fn keeps_users(&self) -> bool {
        self.recoverable_revision().is_some() || self.has(Target::Database, Harm::ZeroedPage)
    }

    /// The keys whose final value is in a readable entry or an undamaged part of the database. A put with a lease
    /// also depends on the entry that granted it, and is left out.
    pub(crate) fn surviving_keys(&self) -> Vec<&String> {
        let logged = self.logged_revisions();
        let keys = self.fixture.final_keys().iter();
        let keys = keys.filter(|(_, version)| version.lease == 0 && logged.contains(&version.mod_revision));
        keys.map(|(key, _)| key).chain(self.keys_in_undamaged_pages()).collect()
    }

    fn logged_revisions(&self) -> BTreeSet<i64> {
        let entries = self.fixture.entries.values().flatten();
        let readable = entries.filter(|entry| entry.changes_keys() && self.readable.contains(&entry.index));
        readable.map(|entry| self.fixture.revision_at(entry.index)).collect()
    }

    fn keys_in_undamaged_pages(&self) -> Vec<&String> {
        // A leaf spans up to four pages, and is unreadable without the first.
        const LEAF: usize = 4 * PAGE;
        if !self.has(Target::Database, Harm::ZeroedPage) {
            return Vec::new();
        }
        let file = &self.fixture.image.0[DB];
        let zeroed = file.find(&marker(self.fixture));
        let is_far = |at: &usize| zeroed.iter().all(|hole| hole.abs_diff(*at) > LEAF + PAGE);
        let stored = self.fixture.revision_at(applied_index(&file.bytes, file.len).unwrap());
        let keys = self.fixture.final_keys().iter().filter(|(key, version)| {
            version.mod_revision <= stored
                && file.find(&format!("<{key}@{}>", version.mod_revision)).iter().all(is_far)
        });
        keys.map(|(key, _)| key).collect()
    }
}

/// The beginning of the marked key's value.
fn marker(fixture: &Fixture) -> String {
    format!("<{MARKED_KEY}@{}>", fixture.final_keys()[MARKED_KEY].mod_revision)
}

// Each of the following returns how many bytes at the start of a segment are still intact.

fn harm_database(fixture: &Fixture, file: &mut Contents, harm: Harm) -> usize {
    const TXID: std::ops::Range<usize> = 64..72;
    // Freed pages can hold stale copies, so every occurrence is damaged.
    let marked = file.find(&marker(fixture));
    assert!(!marked.is_empty());
    match harm {
        Harm::Truncated => file.truncate(file.bytes.len() / 2),
        Harm::ZeroedPage => file.zero_pages_with(&marker(fixture)),
        Harm::Flipped => marked.iter().for_each(|at| file.bytes[at + 100] ^= 1),
        Harm::FlippedHeader => {
            let txid = |page: &usize| u64::from_le_bytes(file.bytes[page * PAGE..][TXID].try_into().unwrap());
            let newest = [0, 1].into_iter().max_by_key(txid).unwrap();
            file.bytes[newest * PAGE + TXID.start] ^= 4;
        }
        Harm::Older => *file = fixture.older_databases[2].clone(),
        Harm::Oldest => *file = fixture.older_databases[0].clone(),
        Harm::Missing | Harm::Empty | Harm::Zeroed => unreachable!("the same for all files"),
    }
    0
}

fn harm_segment(entries: &[Located], file: &mut Contents, harm: Harm) -> usize {
    let puts: Vec<&Located> = entries.iter().filter(|entry| entry.bytes.len() > 900).collect();
    let victim = puts[puts.len() * 3 / 4].bytes.clone();
    let inside = victim.end - 100;
    match harm {
        Harm::Truncated => file.truncate(inside),
        Harm::Flipped => file.bytes[inside] ^= 1,
        Harm::FlippedHeader => file.bytes[victim.start + 4] ^= 1,
        // An earlier copy of a segment has the same beginning, followed by zeros.
        Harm::Older => {
            file.bytes.truncate(victim.start);
            file.bytes.resize(victim.start.next_multiple_of(PAGE), 0);
            file.len = file.len.max(SHORT_SEGMENT_BYTES);
        }
        Harm::ZeroedPage => {
            let page = victim.start / PAGE * PAGE;
            file.bytes[page..page + PAGE].fill(0);
            return page;
        }
        Harm::Missing | Harm::Empty | Harm::Zeroed | Harm::Oldest => unreachable!("handled elsewhere"),
    }
    victim.start
}

fn harm_snap(fixture: &Fixture, file: &mut Contents, harm: Harm) -> usize {
    let middle = file.bytes.len() / 2;
    match harm {
        Harm::Truncated => file.truncate(middle),
        Harm::Flipped => file.bytes[middle] ^= 1,
        Harm::Older => *file = fixture.image.0[&fixture.image.names(".snap")[0]].clone(),
        _ => unreachable!("not applied to .snap files"),
    }
    0
}
