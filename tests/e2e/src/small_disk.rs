//! A disk that is really full: a small file system of its own, which only root may mount.
//!
//! XFS and btrfs have a minimum size, so every file system on a loop device is created large, and a ballast file takes
//! the space that the test must not have. The image is kept in memory, which makes syncs cheap.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

use disk::os::OsDisk;
use disk::{Disk, OpenMode};

const IMAGE_BYTES: u64 = 1 << 30;
const MEGABYTE: u64 = 1 << 20;

/// A file system and its options.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileSystem {
    /// tmpfs with a size limit.
    Tmpfs,
    /// tmpfs with `size=0`, which reports no blocks at all.
    TmpfsUnlimited,
    /// ext4 without blocks reserved for root.
    Ext4,
    /// ext4 with half of its blocks reserved for root. Sizes refer to the other half.
    Ext4WithReserve,
    /// XFS.
    Xfs,
    /// btrfs with its defaults: every overwrite needs free space.
    Btrfs,
    /// btrfs mounted with `nodatacow`.
    BtrfsNoCow,
}

impl FileSystem {
    /// The command that formats an image; `None` for a file system in memory.
    fn mkfs(self) -> Option<&'static [&'static str]> {
        match self {
            FileSystem::Tmpfs | FileSystem::TmpfsUnlimited => None,
            FileSystem::Ext4 => Some(&["mkfs.ext4", "-q", "-m", "0"]),
            FileSystem::Ext4WithReserve => Some(&["mkfs.ext4", "-q", "-m", "50"]),
            FileSystem::Xfs => Some(&["mkfs.xfs", "-q"]),
            FileSystem::Btrfs | FileSystem::BtrfsNoCow => Some(&["mkfs.btrfs", "-q"]),
        }
    }
}

/// A mounted file system. It is unmounted when dropped, after the member on it.
pub struct Small {
    path: PathBuf,
    file_system: FileSystem,
    /// Mounts on `path`: a tmpfs, and above it the file system whose image it holds.
    mounts: usize,
    /// The image, whose name the second mount hides.
    image: Option<Box<dyn disk::File>>,
}

impl Small {
    /// Mounts a file system with this much free space.
    ///
    /// If that is not possible, prints that the test is skipped and returns `None`. In CI (`CI=true`) it panics.
    pub fn mount(file_system: FileSystem, path: PathBuf, megabytes: u64) -> Option<Small> {
        std::fs::create_dir_all(&path).expect("scratch is writable");
        let mut small = Small { path, file_system, mounts: 0, image: None };
        if let Err(why) = small.format_and_mount() {
            harness::skip(&format!("cannot mount {file_system:?}, which requires root: {why}"));
            return None;
        }
        small.leave(megabytes);
        Some(small)
    }

    fn format_and_mount(&mut self) -> Result<(), String> {
        run(Command::new("mount").args(["-t", "tmpfs", "-o", self.tmpfs_size(), "none"]).arg(&self.path))?;
        self.mounts += 1;
        let Some(mkfs) = self.file_system.mkfs() else { return Ok(()) };
        let image = self.path.join("image");
        std::fs::File::create(&image).and_then(|file| file.set_len(IMAGE_BYTES)).expect("tmpfs is writable");
        run(Command::new(mkfs[0]).args(&mkfs[1..]).arg(&image))?;
        self.image = Some(OsDisk.open(&image, OpenMode::ReadWrite, 0).expect("it was just created"));
        let options = if self.file_system == FileSystem::BtrfsNoCow { "loop,nodatacow" } else { "loop" };
        run(Command::new("mount").args(["-o", options]).arg(&image).arg(&self.path))?;
        self.mounts += 1;
        Ok(())
    }

    fn tmpfs_size(&self) -> &'static str {
        if self.file_system == FileSystem::TmpfsUnlimited { "size=0" } else { "size=2g" }
    }

    /// The mount point.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Makes `link` a symbolic link to a new data directory on this file system. A member's log messages go to a
    /// file beside its data directory, and so they stay off the full disk.
    pub fn link_data_dir(&self, link: &Path) {
        let data = self.path.join("data");
        std::fs::create_dir_all(&data).expect("there is space");
        std::os::unix::fs::symlink(data, link).expect("scratch is writable");
    }

    /// Grows or shrinks the file system, so that this many megabytes are free.
    pub fn leave(&self, megabytes: u64) {
        let wanted = megabytes * MEGABYTE;
        match self.file_system {
            FileSystem::TmpfsUnlimited => {}
            FileSystem::Tmpfs => {
                let size = format!("remount,size={}", self.df("used") + wanted);
                run(Command::new("mount").args(["-o", &size]).arg(&self.path)).expect("it is mounted");
            }
            _ => self.adjust_ballast(wanted),
        }
    }

    fn adjust_ballast(&self, wanted: u64) {
        let ballast =
            OsDisk.open(&self.path.join("ballast"), OpenMode::Create, 0o600).expect("it can be opened");
        if self.df("avail") < wanted {
            // btrfs frees an extent only when all of it is unused, so the ballast cannot shrink gradually.
            ballast.set_len(0).expect("it is open");
        }
        let excess = self.df("avail").saturating_sub(wanted);
        ballast.allocate(ballast.len().expect("it is open"), excess).expect("the space is free");
        self.sync();
    }

    /// Takes all free space with a new file, and returns its path.
    pub fn fill_up(&self) -> PathBuf {
        let path = self.path.join("filler");
        let mut file = std::fs::File::create(&path).expect("there is space");
        // A file system may release space that it had set aside once it has written everything back.
        for _ in 0..2 {
            for block in [&[1; 1 << 16][..], &[1; 1024]] {
                while file.write_all(block).is_ok() {}
            }
            self.sync();
        }
        path
    }

    /// Changes every block of the device that contains `text`, and drops `file` from the page cache. btrfs then returns
    /// EIO for those blocks, as any file system does for a bad sector.
    pub fn make_unreadable(&self, file: &Path, text: &str) {
        self.sync();
        let (image, mut block) = (self.image.as_ref().expect("it is on a device"), [0; 4096]);
        for offset in (0..IMAGE_BYTES).step_by(block.len()) {
            image.read_exact_at(&mut block, offset).expect("tmpfs is readable");
            if block != [0; 4096] && String::from_utf8_lossy(&block).contains(text) {
                image.write_all_at(&[!block[0]], offset).expect("tmpfs is writable");
            }
        }
        run(Command::new("dd").args([&format!("if={}", file.display()), "iflag=nocache", "count=0"]))
            .expect("dd runs");
        assert!(std::fs::read(file).is_err(), "{} is still readable", file.display());
    }

    /// Removes a file, and waits until its space is free.
    pub fn remove(&self, path: &Path) {
        std::fs::remove_file(path).expect("the test created it");
        self.sync();
    }

    fn sync(&self) {
        if self.file_system == FileSystem::Tmpfs {
            // A member that has just started may be allocating its next WAL segment, and releases that space if it
            // fails. Changing the file's times waits for the allocation, which holds the inode lock.
            let touch = ["-ignore_readdir_race", "-name", "[01].tmp", "-exec", "touch", "-c", "{}", "+"];
            run(Command::new("find").arg(&self.path).args(touch)).expect("it is mounted");
        }
        run(Command::new("sync").arg("--file-system").arg(&self.path)).expect("it is mounted");
    }

    /// A column of `df`, in bytes.
    fn df(&self, column: &str) -> u64 {
        self.sync();
        let table = run(Command::new("df").args([&format!("--output={column}"), "-B1"]).arg(&self.path));
        table.expect("df runs").lines().last().and_then(|line| line.trim().parse().ok()).expect("a number")
    }
}

impl Drop for Small {
    fn drop(&mut self) {
        for _ in 0..self.mounts {
            // If it is still in use, it is unmounted once nobody uses it.
            drop(Command::new("umount").arg("--lazy").arg(&self.path).status());
        }
    }
}

/// The standard output of a command, or why it failed.
fn run(command: &mut Command) -> Result<String, String> {
    let output = command.output().map_err(|error| format!("{command:?}: {error}"))?;
    if !output.status.success() {
        return Err(format!("{command:?}: {}", String::from_utf8_lossy(&output.stderr).trim()));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
