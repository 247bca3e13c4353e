//! The part of the FUSE protocol (7.31, `linux/fuse.h`) that etcd needs, for little-endian machines.
//!
//! A node id is the inode number of the backing file, which tmpfs does not reuse. The kernel handles locks itself.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File, Metadata, Permissions};
use std::io::{self, IoSlice, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, DirEntryExt, FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;

use super::{BLOCK, COLD_READ, DiskFault, Faults};

const LOOKUP: u32 = 1;
const FORGET: u32 = 2;
const GETATTR: u32 = 3;
const SETATTR: u32 = 4;
const MKDIR: u32 = 9;
const UNLINK: u32 = 10;
const RMDIR: u32 = 11;
const RENAME: u32 = 12;
const OPEN: u32 = 14;
const READ: u32 = 15;
const WRITE: u32 = 16;
const STATFS: u32 = 17;
const RELEASE: u32 = 18;
const FSYNC: u32 = 20;
const INIT: u32 = 26;
const OPENDIR: u32 = 27;
const READDIR: u32 = 28;
const RELEASEDIR: u32 = 29;
const FSYNCDIR: u32 = 30;
const CREATE: u32 = 35;
const INTERRUPT: u32 = 36;
const BATCH_FORGET: u32 = 42;
const FALLOCATE: u32 = 43;

const NOTIFY_INVAL_INODE: i32 = 2;
const NOTIFY_INVAL_ENTRY: i32 = 3;
const BIG_WRITES: u32 = 1 << 5;
const MAX_PAGES: u32 = 1 << 22;
const INIT_EXT: u32 = 1 << 30;
/// In the second word of flags, since Linux 6.6.
const DIRECT_IO_ALLOW_MMAP: u32 = 1 << 4;
const FOPEN_DIRECT_IO: u64 = 1;
const FOPEN_KEEP_CACHE: u64 = 1 << 1;
const FATTR_MODE: u32 = 1;
const FATTR_SIZE: u32 = 1 << 3;

const ROOT: u64 = 1;
const REQUEST_HEADER: usize = 40;
const REQUEST_PAGES_MAX: u32 = 256;
const WRITE_MAX: u32 = 128 << 10;
const CAPACITY_BLOCKS: u64 = 8 << 20;
/// Names and attributes stay cached until they are invalidated, because each request is slow on a busy machine.
const CACHE_SECONDS: u64 = 3600;
/// Only WAL segments are this large. Without the page cache, reading their unused space takes far fewer requests.
const UNCACHED_BYTES: u64 = 32 << 20;

struct Node {
    file: File,
    lookups: u64,
    /// Where the sparse end of the file begins. Upstream etcd extends its database without allocating space.
    allocated: Cell<u64>,
}

pub(super) struct Server {
    device: Arc<File>,
    faults: Arc<Mutex<Faults>>,
    nodes: BTreeMap<u64, Node>,
    /// The encoded entries of each open directory, by the id of the request that opened it.
    listings: BTreeMap<u64, Vec<Vec<u8>>>,
    can_map_uncached: bool,
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(*bytes[at..].first_chunk().expect("the kernel sends complete requests"))
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(*bytes[at..].first_chunk().expect("the kernel sends complete requests"))
}

/// Most structures of the protocol are 64-bit fields followed by 32-bit ones.
fn encode(wide: &[u64], narrow: &[u32]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(128);
    wide.iter().for_each(|field| bytes.extend_from_slice(&field.to_le_bytes()));
    narrow.iter().for_each(|field| bytes.extend_from_slice(&field.to_le_bytes()));
    bytes
}

/// `fuse_attr`.
fn attributes(of: &Metadata, node: &Node) -> Vec<u8> {
    let (seconds, nanos) = (of.mtime() as u64, of.mtime_nsec() as u32);
    encode(
        &[of.ino(), of.len(), of.len().min(node.allocated.get()).div_ceil(512), seconds, seconds, seconds],
        &[nanos, nanos, nanos, of.mode(), of.nlink() as u32, 0, 0, 0, BLOCK as u32, 0],
    )
}

fn first_name(bytes: &[u8]) -> &OsStr {
    OsStr::from_bytes(bytes.split(|byte| *byte == 0).next().unwrap_or_default())
}

fn errno<T>(code: i32) -> io::Result<T> {
    Err(io::Error::from_raw_os_error(code))
}

pub(super) fn send(mut device: &File, id: u64, code: i32, body: &[u8]) -> io::Result<()> {
    let header = encode(&[], &[16 + body.len() as u32, code as u32, id as u32, (id >> 32) as u32]);
    match device.write_vectored(&[IoSlice::new(&header), IoSlice::new(body)]) {
        // The kernel no longer knows the request or the inode.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result.map(drop),
    }
}

pub(super) fn invalidate(device: &File, inode: u64) -> io::Result<()> {
    send(device, 0, NOTIFY_INVAL_INODE, &encode(&[inode, 0, 0], &[]))
}

pub(super) fn invalidate_tree(device: &File, name: &str) -> io::Result<()> {
    let body = [&encode(&[ROOT], &[name.len() as u32, 0]), name.as_bytes(), b"\0"].concat();
    send(device, 0, NOTIFY_INVAL_ENTRY, &body)
}

impl Server {
    pub(super) fn new(device: Arc<File>, root: File, faults: Arc<Mutex<Faults>>) -> Server {
        let nodes = BTreeMap::from([(ROOT, Node { file: root, lookups: 1, allocated: Cell::new(0) })]);
        Server { device, faults, nodes, listings: BTreeMap::new(), can_map_uncached: false }
    }

    pub(super) fn run(mut self) -> io::Result<()> {
        let mut buffer = vec![0; 2 * WRITE_MAX as usize];
        loop {
            let len = self.device.read(&mut buffer)?;
            let (opcode, id, node) = (u32_at(&buffer, 4), u64_at(&buffer, 8), u64_at(&buffer, 16));
            let body = &buffer[REQUEST_HEADER..len];
            match opcode {
                // As on a real disk, a signal does not end a sync.
                INTERRUPT => {}
                FORGET => self.forget(node, u64_at(body, 0)),
                BATCH_FORGET => {
                    body[8..].chunks(16).for_each(|one| self.forget(u64_at(one, 0), u64_at(one, 8)));
                }
                FSYNC | FSYNCDIR => self.sync(id)?,
                _ => match self.respond(opcode, id, node, body) {
                    Ok(response) => send(&self.device, id, 0, &response)?,
                    Err(error) => send(&self.device, id, -error.raw_os_error().ok_or(error)?, &[])?,
                },
            }
        }
    }

    fn sync(&self, id: u64) -> io::Result<()> {
        let mut faults = self.faults.lock();
        match faults.current {
            Some(DiskFault::Hung) => faults.held.push((id, Instant::now())),
            Some(DiskFault::Failing) => send(&self.device, id, -libc::EIO, &[])?,
            _ if faults.sync_delay.is_zero() => send(&self.device, id, 0, &[])?,
            Some(DiskFault::Full) | None => {
                // There is at most one such thread for each thread of the member.
                let (device, delay) = (self.device.clone(), faults.sync_delay);
                std::thread::spawn(move || {
                    std::thread::sleep(delay);
                    send(&device, id, 0, &[]).expect("the volume stays mounted");
                });
            }
        }
        Ok(())
    }

    fn respond(&mut self, opcode: u32, id: u64, node: u64, body: &[u8]) -> io::Result<Vec<u8>> {
        let empty = |()| Vec::new();
        match opcode {
            INIT => Ok(self.init(body)),
            LOOKUP => self.look_up(node, body),
            GETATTR => self.stat(node),
            SETATTR => self.set_attributes(node, body),
            MKDIR | CREATE if self.is_full() => errno(libc::ENOSPC),
            MKDIR => {
                fs::DirBuilder::new().mode(u32_at(body, 0)).create(self.path(node, &body[8..]))?;
                self.look_up(node, &body[8..])
            }
            CREATE => {
                File::options()
                    .append(true)
                    .create(true)
                    .mode(u32_at(body, 4))
                    .open(self.path(node, &body[16..]))?;
                Ok([self.look_up(node, &body[16..])?, encode(&[0, FOPEN_KEEP_CACHE], &[])].concat())
            }
            UNLINK => fs::remove_file(self.path(node, body)).map(empty),
            RMDIR => fs::remove_dir(self.path(node, body)).map(empty),
            RENAME => {
                let (old, new) = body[8..].split_at(first_name(&body[8..]).len() + 1);
                fs::rename(self.path(node, old), self.path(u64_at(body, 0), new)).map(empty)
            }
            OPEN if self.can_map_uncached && self.nodes[&node].file.metadata()?.len() >= UNCACHED_BYTES => {
                Ok(encode(&[0, FOPEN_DIRECT_IO], &[]))
            }
            OPEN => Ok(encode(&[0, FOPEN_KEEP_CACHE], &[])),
            READ => self.read(node, u64_at(body, 8), u32_at(body, 16)),
            WRITE => self.write(node, u64_at(body, 8), &body[40..]),
            FALLOCATE => match u32_at(body, 24) as i32 {
                0 => self.allocate(node, u64_at(body, 8) + u64_at(body, 16)).map(empty),
                _ => errno(libc::EOPNOTSUPP),
            },
            STATFS => {
                let free = if self.is_full() { 0 } else { CAPACITY_BLOCKS / 2 };
                let sizes = [BLOCK as u32, 255, BLOCK as u32, 0, 0, 0, 0, 0, 0, 0];
                Ok(encode(&[CAPACITY_BLOCKS, free, free, CAPACITY_BLOCKS, CAPACITY_BLOCKS], &sizes))
            }
            OPENDIR => self.open_directory(node, id),
            // Sixteen entries with etcd's file names fit into the smallest buffer, which is one page.
            READDIR => {
                let rest = &self.listings[&u64_at(body, 0)][u64_at(body, 8) as usize..];
                Ok(rest[..rest.len().min(16)].concat())
            }
            RELEASE | RELEASEDIR => {
                self.listings.remove(&u64_at(body, 0));
                Ok(Vec::new())
            }
            _ => errno(libc::ENOSYS),
        }
    }

    fn init(&mut self, body: &[u8]) -> Vec<u8> {
        let (read_ahead, flags) = (u32_at(body, 8), u32_at(body, 12) & (BIG_WRITES | MAX_PAGES | INIT_EXT));
        let more_flags = if flags & INIT_EXT == 0 { 0 } else { u32_at(body, 16) & DIRECT_IO_ALLOW_MMAP };
        self.can_map_uncached = more_flags != 0;
        encode(&[], &[7, 31, read_ahead, flags, 0, WRITE_MAX, 1, REQUEST_PAGES_MAX, more_flags])
    }

    fn is_full(&self) -> bool {
        self.faults.lock().current == Some(DiskFault::Full)
    }

    fn path(&self, parent: u64, name: &[u8]) -> PathBuf {
        PathBuf::from(format!("/proc/self/fd/{}", self.nodes[&parent].file.as_raw_fd()))
            .join(first_name(name))
    }

    fn look_up(&mut self, parent: u64, name: &[u8]) -> io::Result<Vec<u8>> {
        let path = self.path(parent, name);
        let file = File::options().read(true).write(!path.is_dir()).open(path)?;
        let metadata = file.metadata()?;
        let allocated = Cell::new(metadata.len());
        let node = self.nodes.entry(metadata.ino()).or_insert(Node { file, lookups: 0, allocated });
        node.lookups += 1;
        Ok([encode(&[metadata.ino(), 0, CACHE_SECONDS, CACHE_SECONDS, 0], &[]), attributes(&metadata, node)]
            .concat())
    }

    fn forget(&mut self, id: u64, lookups: u64) {
        let node = self.nodes.get_mut(&id).expect("the kernel forgets only what it has looked up");
        node.lookups -= lookups;
        if node.lookups == 0 {
            self.nodes.remove(&id);
        }
    }

    fn stat(&self, node: u64) -> io::Result<Vec<u8>> {
        let node = &self.nodes[&node];
        Ok([encode(&[CACHE_SECONDS, 0], &[]), attributes(&node.file.metadata()?, node)].concat())
    }

    fn set_attributes(&self, node: u64, body: &[u8]) -> io::Result<Vec<u8>> {
        let (file, valid) = (&self.nodes[&node].file, u32_at(body, 0));
        if valid & FATTR_SIZE != 0 {
            self.grow(node, u64_at(body, 16))?;
            file.set_len(u64_at(body, 16))?;
            self.nodes[&node].allocated.update(|allocated| allocated.min(u64_at(body, 16)));
        }
        if valid & FATTR_MODE != 0 {
            file.set_permissions(Permissions::from_mode(u32_at(body, 68)))?;
        }
        self.stat(node)
    }

    fn grow(&self, node: u64, len: u64) -> io::Result<()> {
        let file = &self.nodes[&node].file;
        if len <= file.metadata()?.len() {
            return Ok(());
        }
        if self.is_full() { errno(libc::ENOSPC) } else { file.set_len(len) }
    }

    fn allocate(&self, node: u64, end: u64) -> io::Result<()> {
        let allocated = &self.nodes[&node].allocated;
        if end > allocated.get() && self.is_full() {
            return errno(libc::ENOSPC);
        }
        allocated.set(allocated.get().max(end));
        self.grow(node, end)
    }

    fn read(&self, node: u64, offset: u64, len: u32) -> io::Result<Vec<u8>> {
        let blocks = (node, offset / BLOCK)..(node, (offset + u64::from(len)).div_ceil(BLOCK));
        if self.faults.lock().bad_blocks.range(blocks).next().is_some() {
            return errno(libc::EIO);
        }
        if self.faults.lock().cold_file == Some(node) {
            std::thread::sleep(COLD_READ);
        }
        let mut bytes = vec![0; len as usize];
        let len = self.nodes[&node].file.read_at(&mut bytes, offset)?;
        bytes.truncate(len);
        Ok(bytes)
    }

    fn write(&self, node: u64, offset: u64, bytes: &[u8]) -> io::Result<Vec<u8>> {
        let end = offset + bytes.len() as u64;
        self.allocate(node, end)?;
        self.nodes[&node].file.write_all_at(bytes, offset)?;
        let rewritten = (node, offset.div_ceil(BLOCK))..(node, end / BLOCK);
        self.faults.lock().bad_blocks.retain(|block| !rewritten.contains(block));
        Ok(encode(&[], &[bytes.len() as u32, 0]))
    }

    fn open_directory(&mut self, node: u64, handle: u64) -> io::Result<Vec<u8>> {
        let mut listing = Vec::new();
        for (entry, next) in fs::read_dir(self.path(node, b""))?.zip(1..) {
            let entry = entry?;
            let kind = if entry.file_type()?.is_dir() { libc::DT_DIR } else { libc::DT_REG };
            let mut bytes = encode(&[entry.ino(), next], &[entry.file_name().len() as u32, kind.into()]);
            bytes.extend_from_slice(entry.file_name().as_bytes());
            bytes.resize(bytes.len().next_multiple_of(8), 0);
            listing.push(bytes);
        }
        self.listings.insert(handle, listing);
        Ok(encode(&[handle, 0], &[]))
    }
}
