//! Finds the file or directory that a command needs from the path that the user gave.
//!
//! Any of a data directory, its `member` directory, and the `snap` or `wal` directory in that is accepted. A file of
//! another kind gets an error that names the command that reads it.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use cli::Exit;
use gotext::for_shell;

use crate::database::exists;

/// The magic number of bbolt, and its offset in the first page.
const BOLT_MAGIC: [u8; 4] = 0xED0C_DAED_u32.to_le_bytes();
const BOLT_MAGIC_OFFSET: u64 = 16;
/// The start of a file that is encrypted with age.
const AGE_MAGIC: &[u8] = b"age-encryption.org/v1";

/// The kinds of files in a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileKind {
    /// `db`.
    Database,
    /// A `.wal` file.
    Segment,
    /// A `.snap` file.
    RaftSnapshot,
}

impl FileKind {
    /// `None` if the kind is unknown. Reading the file then reports what is wrong with it.
    fn of(file: &Path) -> Option<FileKind> {
        let mut magic = [0; 4];
        let is_read = file.is_file()
            && File::open(file).and_then(|file| file.read_exact_at(&mut magic, BOLT_MAGIC_OFFSET)).is_ok();
        if is_read && magic == BOLT_MAGIC {
            return Some(FileKind::Database);
        }
        // Only the names that etcd gives count, because users also call their backups `NAME.snap`.
        let name = file.file_name()?.to_str()?;
        (wal::segment::SegmentName::parse(name).map(|_| FileKind::Segment))
            .or_else(|| wal::snap::parse_file_name(name).map(|_| FileKind::RaftSnapshot))
    }

    fn description(self) -> &'static str {
        match self {
            FileKind::Database => "a database",
            FileKind::Segment => "a WAL segment",
            FileKind::RaftSnapshot => "a raft snapshot",
        }
    }

    fn subcommand(self) -> &'static str {
        match self {
            FileKind::Database => "db",
            FileKind::Segment => "wal",
            FileKind::RaftSnapshot => "snap",
        }
    }

    /// Fails if the file is known to be of another kind.
    fn require(self, file: &Path) -> Result<PathBuf, Exit> {
        reject_encrypted(file)?;
        match FileKind::of(file).filter(|found| *found != self) {
            None => Ok(file.to_owned()),
            Some(found) => Err(Exit::error(format!(
                "{} is {}, not {}; to read it, run: etcdutl inspect {} {}",
                file.display(),
                found.description(),
                self.description(),
                found.subcommand(),
                for_shell(&file.to_string_lossy())
            ))),
        }
    }
}

/// Fails for a file of an encrypted backup, which would otherwise be reported as corrupt.
pub fn reject_encrypted(file: &Path) -> Result<(), Exit> {
    let mut magic = [0; AGE_MAGIC.len()];
    // Reading the file later reports why it is unreadable.
    let is_read =
        file.is_file() && File::open(file).and_then(|file| file.read_exact_at(&mut magic, 0)).is_ok();
    if !is_read || magic != AGE_MAGIC {
        return Ok(());
    }
    Err(Exit::error(format!(
        "{} is encrypted with age. Decrypt it, and use the result: age --decrypt -i IDENTITY_FILE -o decrypted.db {}",
        file.display(),
        for_shell(&file.to_string_lossy())
    )))
}

/// The `member` directory that `dir` contains, is, or is directly in.
pub fn member_dir(dir: &Path) -> Option<PathBuf> {
    let is_member = |dir: &PathBuf| dir.join("snap").is_dir() || dir.join("wal").is_dir();
    let is_inside = dir.ends_with("snap") || dir.ends_with("wal");
    let parent = dir.parent().filter(|_| is_inside).map(Path::to_owned);
    [Some(dir.join("member")), Some(dir.to_owned()), parent].into_iter().flatten().find(is_member)
}

/// The database file that a path names or contains.
pub fn database(path: &Path) -> Result<PathBuf, Exit> {
    if !path.is_dir() {
        return FileKind::Database.require(path);
    }
    let file = member_dir(path).map_or_else(|| path.join("db"), |member| member.join("snap/db"));
    match file.try_exists() {
        Ok(false) => Err(Exit::error(format!(
            "{} is a directory that contains no database; give a snapshot file, or a data directory with the file \
             member/snap/db",
            path.display()
        ))),
        // Opening the file reports a missing permission.
        Ok(true) | Err(_) => Ok(file),
    }
}

/// The files of a kind that a path names or contains, oldest first. A directory may have none.
pub fn files(path: &Path, kind: FileKind) -> Result<Vec<PathBuf>, Exit> {
    exists(path)?;
    if !path.is_dir() {
        return Ok(vec![kind.require(path)?]);
    }
    // The directory and the extension are both named like the subcommand.
    let name = kind.subcommand();
    let dir = member_dir(path).map(|member| member.join(name)).filter(|dir| dir.is_dir());
    let dir = dir.as_deref().unwrap_or(path);
    let listed = std::fs::read_dir(dir).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    let mut files: Vec<PathBuf> = listed.map_err(|error| crate::target::failed("read", dir, &error))?;
    files.retain(|file| file.extension().is_some_and(|extension| extension == name));
    files.sort();
    Ok(files)
}

/// Finds relative directories in the container image, as the server does.
pub fn in_image(data_dir: &mut PathBuf, wal_dir: Option<&mut PathBuf>) {
    for unused in etcdserver::image::locate(&disk::os::OsDisk::new(), data_dir, wal_dir) {
        cli::err(&format!(
            "Warning: /{} also contains data; to use it, give its absolute path\n",
            unused.display()
        ));
    }
}

/// The data directory for the `--data-dir` of a command that changes the database.
pub fn data_dir(path: &Path) -> Result<PathBuf, Exit> {
    let mut located = path.to_owned();
    in_image(&mut located, None);
    let path = located.as_path();
    if path.is_file() {
        return Err(Exit::error(format!(
            "{} is a file; --data-dir must be the directory that contains member/snap/db",
            path.display()
        )));
    }
    let member = member_dir(path).filter(|member| member.ends_with("member"));
    let dir = member.as_deref().and_then(Path::parent).unwrap_or(path);
    let file = etcdserver::bootstrap::database_path(dir);
    // Opening it for writing would create a valid database without keys, which hides the loss from the next start.
    if file.metadata().is_ok_and(|found| found.len() == 0) {
        let remedy = etcdserver::remedy::check_and_repair(dir, None);
        return Err(Exit::error(format!("{} is empty. {remedy}", file.display())));
    }
    Ok(dir.to_owned())
}
