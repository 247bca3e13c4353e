//! A member's disk: a FUSE file system that passes requests to a directory in memory, and injects faults.
//!
//! It works for any binary, and an unreadable block reaches a memory mapping as SIGBUS, as on a real device.
//! Preallocation and syncs cost nothing.
//!
//! This process serves the file system, so it must only ever touch the backing directory, never the mount point.

mod fuse;

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

const BLOCK: u64 = 4096;
/// A network volume with 1,000 IOPS.
const COLD_READ: Duration = Duration::from_millis(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DiskFault {
    /// Files cannot be created or grow, and their sparse ends cannot be written.
    Full,
    /// Syncs do not return.
    Hung,
    /// Syncs fail with EIO.
    Failing,
}

#[derive(Default)]
struct Faults {
    current: Option<DiskFault>,
    sync_delay: Duration,
    /// The inode whose reads take [`COLD_READ`].
    cold_file: Option<u64>,
    /// The ids of hung requests, and when they arrived. There is at most one for each thread of the member.
    held: Vec<(u64, Instant)>,
    /// Inode and block numbers. As with a bad sector, a write makes the block readable again.
    bad_blocks: BTreeSet<(u64, u64)>,
}

pub(crate) struct Volume {
    /// Where members and tools see the files.
    pub(crate) mount_point: PathBuf,
    /// Where the drill sees them.
    pub(crate) backing: PathBuf,
    /// `None` for an ordinary directory, which injects no faults.
    device: Option<Arc<File>>,
    faults: Arc<Mutex<Faults>>,
}

/// Runs a command that must succeed.
pub(crate) fn run(command: &mut Command) -> io::Result<()> {
    let output = command.output()?;
    let error =
        || io::Error::other(format!("{command:?}: {}", String::from_utf8_lossy(&output.stderr).trim()));
    output.status.success().then_some(()).ok_or_else(error)
}

impl Volume {
    pub(crate) fn mount(mount_point: PathBuf) -> io::Result<Volume> {
        let backing = mount_point.with_extension("backing");
        std::fs::create_dir(&mount_point)?;
        std::fs::create_dir(&backing)?;
        let device = File::options().read(true).write(true).open("/dev/fuse");
        let device = Arc::new(device.map_err(|error| io::Error::other(format!("/dev/fuse: {error}")))?);
        let options = "fd=0,rootmode=40000,user_id=0,group_id=0";
        let arguments =
            ["--internal-only", "--no-mtab", "--no-canonicalize", "-t", "fuse", "-o", options, "drill"];
        run(Command::new("mount").args(arguments).arg(&mount_point).stdin(device.try_clone()?))?;
        let faults = Arc::<Mutex<Faults>>::default();
        let server = fuse::Server::new(device.clone(), File::open(&backing)?, faults.clone());
        std::thread::spawn(move || server.run().expect("the volume stays mounted"));
        // The kernel rejects notifications until the FUSE handshake is complete. A request waits for that.
        mount_point.metadata()?;
        Ok(Volume { mount_point, backing, device: Some(device), faults })
    }

    /// An ordinary directory, which has real syncs and costs less CPU time under heavy load.
    pub(crate) fn directory(path: PathBuf) -> Volume {
        Volume { mount_point: path.clone(), backing: path, device: None, faults: Arc::default() }
    }

    fn notify(&self, send: impl FnOnce(&File) -> io::Result<()>) -> io::Result<()> {
        self.device.as_deref().map_or(Ok(()), send)
    }

    pub(crate) fn fault(&self) -> Option<DiskFault> {
        self.faults.lock().current
    }

    /// Replaces the current fault, and lets hung syncs return.
    pub(crate) fn set_fault(&self, fault: Option<DiskFault>) -> io::Result<()> {
        let mut faults = self.faults.lock();
        faults.current = fault;
        faults.held.drain(..).try_for_each(|(id, _)| self.notify(|device| fuse::send(device, id, 0, &[])))
    }

    pub(crate) fn delay_syncs(&self, delay: Duration) {
        self.faults.lock().sync_delay = delay;
    }

    /// How long the oldest sync has been waiting.
    pub(crate) fn hung_for(&self) -> Option<Duration> {
        self.faults.lock().held.first().map(|(_, since)| since.elapsed())
    }

    pub(crate) fn make_unreadable(&self, file: &Path, offset: u64) -> io::Result<()> {
        self.faults.lock().bad_blocks.insert((file.metadata()?.ino(), offset / BLOCK));
        Ok(())
    }

    /// Drops the cached names below a top-level directory, so that moved and removed backing files show.
    pub(crate) fn refresh(&self, dir: &str) -> io::Result<()> {
        self.notify(|device| fuse::invalidate_tree(device, dir))
    }

    /// Evicts a file from the page cache, and makes reading it as slow as on a real device.
    pub(crate) fn make_cold(&self, file: &Path) -> io::Result<()> {
        self.faults.lock().cold_file = Some(file.metadata()?.ino());
        self.evict(file)
    }

    /// Deletes a backing path through the mount point, so that open files lose their links as on any file system.
    pub(crate) fn delete(&self, path: &Path) -> io::Result<()> {
        let path = self.mount_point.join(path.strip_prefix(&self.backing).map_err(io::Error::other)?);
        let delete = || run(Command::new("rm").arg("-rf").arg(&path));
        // The member may create a file meanwhile.
        delete().or_else(|_| delete()).or_else(|_| delete())
    }

    /// Evicts a file from the page cache, so that a change to its backing file shows.
    pub(crate) fn evict(&self, file: &Path) -> io::Result<()> {
        self.notify(|device| fuse::invalidate(device, file.metadata()?.ino()))
    }
}
