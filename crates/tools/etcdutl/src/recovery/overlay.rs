//! A disk on which a start can be rehearsed: it shows the real files and never changes them.
//!
//! New and small files live in memory. Writes to other files are discarded, and only their length is tracked. That
//! is enough for a start, which rewrites a meta page with the same bytes and zeroes the unused end of the WAL.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use disk::mem::MemDisk;
use disk::os::OsDisk;
use disk::{Disk, Error, File, LockKind, Mapping, Metadata, OpenMode, Result};

/// A database of up to this size may be unfinished, in which case a start creates it anew.
const SMALL_FILE: u64 = 64 << 10;

/// Where the contents of a name are.
#[derive(Clone, Debug)]
enum Node {
    Real(PathBuf),
    Memory(PathBuf),
    Removed,
}

#[derive(Debug, Default)]
struct Changes {
    files: BTreeMap<PathBuf, Node>,
    directories: BTreeSet<PathBuf>,
    created: u64,
}

#[derive(Debug)]
pub(super) struct Overlay {
    real: OsDisk,
    memory: MemDisk,
    changes: Mutex<Changes>,
}

impl Overlay {
    pub(super) fn new() -> Overlay {
        Overlay { real: OsDisk::new(), memory: MemDisk::new(), changes: Mutex::default() }
    }

    fn changes(&self) -> MutexGuard<'_, Changes> {
        self.changes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn node(&self, path: &Path) -> Node {
        self.changes().files.get(path).cloned().unwrap_or_else(|| Node::Real(path.to_owned()))
    }

    fn create(&self, path: &Path, contents: &[u8]) -> Result<Box<dyn File>> {
        let mut changes = self.changes();
        changes.created += 1;
        let name =
            PathBuf::from(format!("/{}-{}", changes.created, path.file_name().unwrap_or_default().display()));
        let file = self.memory.open(&name, OpenMode::CreateNew, 0o600)?;
        file.write_all_at(contents, 0)?;
        changes.files.insert(path.to_owned(), Node::Memory(name));
        Ok(file)
    }
}

impl Disk for Overlay {
    fn open(&self, path: &Path, how: OpenMode, mode: u32) -> Result<Box<dyn File>> {
        let exists = self.metadata(path)?.is_some();
        match (self.node(path), how) {
            (_, OpenMode::Read | OpenMode::ReadWrite) if !exists => {
                Err(Error::new("open", path, ErrorKind::NotFound.into()))
            }
            (Node::Memory(name), _) => self.memory.open(&name, how, mode),
            (Node::Real(source), OpenMode::Read | OpenMode::ReadWrite | OpenMode::Create) if exists => {
                let file = self.real.open(&source, OpenMode::Read, 0)?;
                let len = file.len()?;
                if how == OpenMode::Create && len <= SMALL_FILE {
                    let mut contents = vec![0; len as usize];
                    if disk::read_skipping_unreadable(&*file, &mut contents, 0)?.is_empty() {
                        return self.create(path, &contents);
                    }
                }
                Ok(Box::new(Unwritten { file, readable: len.into(), len: len.into() }))
            }
            _ => self.create(path, &[]),
        }
    }

    fn create_dir_all(&self, path: &Path, _mode: u32) -> Result<()> {
        self.changes().directories.extend(path.ancestors().map(Path::to_owned));
        Ok(())
    }

    fn read_dir(&self, path: &Path) -> Result<Vec<String>> {
        let changes = self.changes();
        let mut names: BTreeSet<String> = match self.real.read_dir(path) {
            Err(error) if error.kind() == ErrorKind::NotFound && changes.directories.contains(path) => {
                <_>::default()
            }
            names => names?.into_iter().collect(),
        };
        for (file, node) in changes.files.iter().filter(|(file, _)| file.parent() == Some(path)) {
            let name = file.file_name().unwrap_or_default().to_string_lossy().into_owned();
            if matches!(node, Node::Removed) {
                names.remove(&name)
            } else {
                names.insert(name)
            };
        }
        Ok(names.into_iter().collect())
    }

    fn metadata(&self, path: &Path) -> Result<Option<Metadata>> {
        match self.node(path) {
            _ if self.changes().directories.contains(path) => {
                Ok(Some(Metadata { len: 0, is_dir: true, mode: 0o700 }))
            }
            Node::Real(source) => self.real.metadata(&source),
            Node::Memory(name) => self.memory.metadata(&name),
            Node::Removed => Ok(None),
        }
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<()> {
        let node = self.node(from);
        self.changes().files.extend([(from.to_owned(), Node::Removed), (to.to_owned(), node)]);
        Ok(())
    }

    fn remove_file(&self, path: &Path) -> Result<()> {
        self.changes().files.insert(path.to_owned(), Node::Removed);
        Ok(())
    }

    fn remove_dir_all(&self, path: &Path) -> Result<()> {
        self.remove_file(path)
    }

    fn sync_dir(&self, _path: &Path) -> Result<()> {
        Ok(())
    }

    fn free_bytes(&self, _path: &Path) -> Result<u64> {
        Ok(u64::MAX)
    }
}

/// A real file that accepts writes and discards them.
#[derive(Debug)]
struct Unwritten {
    file: Box<dyn File>,
    /// The shortest length that it has had. Beyond that it reads as zeros.
    readable: AtomicU64,
    len: AtomicU64,
}

impl File for Unwritten {
    fn path(&self) -> &Path {
        self.file.path()
    }

    fn len(&self) -> Result<u64> {
        Ok(self.len.load(Ordering::Relaxed))
    }

    fn read_at(&self, buf: &mut [u8], offset: u64) -> Result<usize> {
        let up_to = |end: u64| end.saturating_sub(offset).min(buf.len() as u64) as usize;
        let (real, all) = (up_to(self.readable.load(Ordering::Relaxed)), up_to(self.len()?));
        self.file.read_exact_at(&mut buf[..real], offset)?;
        buf[real..all].fill(0);
        Ok(all)
    }

    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> Result<()> {
        if self.read_at(buf, offset)? < buf.len() {
            return Err(Error::new("read", self.path(), ErrorKind::UnexpectedEof.into()));
        }
        Ok(())
    }

    fn write_all_at(&self, buf: &[u8], offset: u64) -> Result<()> {
        self.allocate(offset, buf.len() as u64)
    }

    fn sync_data(&self) -> Result<()> {
        Ok(())
    }

    fn sync_all(&self) -> Result<()> {
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<()> {
        self.readable.fetch_min(len, Ordering::Relaxed);
        self.len.store(len, Ordering::Relaxed);
        Ok(())
    }

    fn allocate(&self, offset: u64, len: u64) -> Result<()> {
        self.len.fetch_max(offset + len, Ordering::Relaxed);
        Ok(())
    }

    fn start_write_back(&self, _offset: u64, _len: u64) -> Result<()> {
        Ok(())
    }

    fn allocated_bytes(&self) -> Result<u64> {
        self.len()
    }

    /// The caller holds the real locks.
    fn try_lock(&self, _kind: LockKind) -> Result<bool> {
        Ok(true)
    }

    fn map(&self, reserve: u64) -> Result<Arc<dyn Mapping>> {
        self.file.map(reserve)
    }
}
