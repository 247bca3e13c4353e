//! Corrupts a member's files, as a failing disk would.

use std::io::ErrorKind::NotFound;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use harness::{Member, PATIENCE};
use rand::Rng;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;

const PAGE: usize = 4096;
const BRANCH_PAGE: u8 = 1;
const LEAF_PAGE: u8 = 2;
/// The size of a page's header and its first element.
const PAGE_HEAD: usize = 32;

/// Flips a bit in every copy of a value in the database file. If the member runs, this waits until the file has one.
pub fn flip_stored_value(member: &Member, value: &str) {
    let path = member.data_dir().join("member/snap/db");
    let file = std::fs::File::options().write(true).open(&path).expect("the database exists");
    let deadline = Instant::now() + PATIENCE;
    loop {
        let bytes = std::fs::read(&path).expect("the database can be read");
        let copies = offsets_of(&bytes, value);
        for at in &copies {
            file.write_all_at(&[value.as_bytes()[0] ^ 1], *at).expect("it is writable");
        }
        if !copies.is_empty() {
            return;
        }
        assert!(Instant::now() < deadline, "the value is not in {}", path.display());
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// The offset of every copy of a value in a database.
pub fn offsets_of(database: &[u8], value: &str) -> Vec<u64> {
    let used = database.chunks(PAGE).rposition(|page| page != [0; PAGE]).map_or(0, |last| (last + 1) * PAGE);
    let windows = database[..used].windows(value.len()).zip(0..);
    windows.filter(|(found, _)| *found == value.as_bytes()).map(|(_, at)| at).collect()
}

/// A way in which a disk corrupts or loses files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Damage {
    /// A bit flips anywhere in a page of the database.
    BitFlip,
    /// A bit flips in the header of a leaf page.
    LeafHeader,
    /// A bit flips in the header of a branch page.
    BranchHeader,
    /// A page of the database is zeroed.
    ZeroedPage,
    /// A page of the database overwrites another one.
    MisdirectedWrite,
    /// The end of the database is lost.
    Truncated,
    /// The database is deleted.
    LostDatabase,
    /// A bit flips in the WAL.
    WalBitFlip,
    /// The data directory is deleted.
    LostDirectory,
}

impl Damage {
    /// Every kind.
    pub const ALL: [Damage; 9] = [
        Damage::BitFlip,
        Damage::LeafHeader,
        Damage::BranchHeader,
        Damage::ZeroedPage,
        Damage::MisdirectedWrite,
        Damage::Truncated,
        Damage::LostDatabase,
        Damage::WalBitFlip,
        Damage::LostDirectory,
    ];

    /// Whether the files keep their names and sizes, and only pages of the database change.
    pub fn is_within_pages(self) -> bool {
        self < Damage::Truncated
    }

    /// Whether the member keeps its WAL, and therefore its id.
    pub fn spares_wal(self) -> bool {
        !matches!(self, Damage::WalBitFlip | Damage::LostDirectory)
    }

    /// Damages a data directory at a random place, which may turn out to be unused.
    ///
    /// # Errors
    /// If a file cannot be read or changed.
    pub fn inflict(self, data_dir: &Path, random: &mut SmallRng) -> std::io::Result<()> {
        let path = match self {
            Damage::LostDirectory => return std::fs::remove_dir_all(data_dir),
            Damage::LostDatabase => return std::fs::remove_file(data_dir.join("member/snap/db")),
            Damage::WalBitFlip => last_segment(&data_dir.join("member/wal"))?,
            _ => data_dir.join("member/snap/db"),
        };
        self.inflict_on_file(&path, random)
    }

    /// Like [`Damage::inflict`], for the kinds that change the contents of this database or WAL segment.
    ///
    /// # Errors
    /// If the file cannot be read or changed. `NotFound` also means that it has no suitable page.
    pub fn inflict_on_file(self, path: &Path, random: &mut SmallRng) -> std::io::Result<()> {
        let (bytes, file) = (std::fs::read(path)?, std::fs::File::options().write(true).open(path)?);
        // Both files end with reserved space.
        let used = 1 + bytes.chunks_exact(PAGE).rposition(|page| page != [0; PAGE]).ok_or(NotFound)?;
        let page = PAGE * random.random_range(0..used);
        let flipped = match self {
            Damage::ZeroedPage => return file.write_all_at(&[0; PAGE], page as u64),
            Damage::MisdirectedWrite => {
                return file
                    .write_all_at(&bytes[page..][..PAGE], (PAGE * random.random_range(0..used)) as u64);
            }
            Damage::Truncated => return file.set_len(page as u64),
            Damage::LeafHeader => {
                page_of_type(&bytes, LEAF_PAGE, random)? + random.random_range(0..PAGE_HEAD)
            }
            Damage::BranchHeader => {
                page_of_type(&bytes, BRANCH_PAGE, random)? + random.random_range(0..PAGE_HEAD)
            }
            _ => page + random.random_range(0..PAGE),
        };
        file.write_all_at(&[bytes[flipped] ^ (1 << random.random_range(0..8))], flipped as u64)
    }
}

/// The offset of a random page of this type.
fn page_of_type(database: &[u8], page_type: u8, random: &mut SmallRng) -> std::io::Result<usize> {
    let is_wanted =
        |(id, page): &(usize, &[u8])| page[..8] == (*id as u64).to_le_bytes() && page[8] == page_type;
    let pages: Vec<usize> =
        database.chunks_exact(PAGE).enumerate().filter(is_wanted).map(|(id, _)| id).collect();
    Ok(PAGE * pages.choose(random).ok_or(NotFound)?)
}

/// The newest segment in a WAL directory.
///
/// # Errors
/// If there is none.
pub fn last_segment(wal_dir: &Path) -> std::io::Result<PathBuf> {
    let paths: Vec<PathBuf> =
        wal_dir.read_dir()?.map(|entry| Ok(entry?.path())).collect::<std::io::Result<_>>()?;
    let segments =
        paths.into_iter().filter(|path| path.extension().is_some_and(|extension| extension == "wal"));
    segments.max().ok_or_else(|| NotFound.into())
}
