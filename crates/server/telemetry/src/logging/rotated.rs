//! A log file that is renamed and begun anew when it has reached its largest size, and what becomes of the old
//! ones.
//!
//! - A line is never lost because no new file can be begun: it goes to the old one, and the next line tries
//!   again.
//! - Old files are compressed and removed by a thread of their own. The one that writes a line may be the one
//!   that sends heartbeats.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File, Metadata, OpenOptions, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread;

use time::format_description::BorrowedFormatItem;
use time::macros::format_description;
use time::{OffsetDateTime, PrimitiveDateTime, UtcOffset};

use super::Rotation;
use crate::system::output::complain;

/// The time in the name of an old file, as Go's library writes it.
const STAMP: &[BorrowedFormatItem<'_>] =
    format_description!("[year]-[month]-[day]T[hour]-[minute]-[second].[subsecond digits:3]");
const PACKED: &str = ".gz";

/// The file that lines go to.
pub struct Rotated {
    pub(super) file: File,
    size: u64,
    old: OldFiles,
    /// Wakes the thread that looks after old files, if they are to be compressed or removed.
    keeper: Option<SyncSender<()>>,
    /// The last attempt to begin a new file failed, and that was said.
    is_stuck: bool,
    /// The file does not end with a newline, because of a crash or a failed write.
    has_partial_line: bool,
}

impl Rotated {
    /// Opens the file, or makes it with the folders above it. `local` is the offset of local time.
    pub(super) fn open(path: &Path, rotation: Rotation, local: UtcOffset) -> Result<Rotated, String> {
        Rotated::create(path, rotation, local).map_err(|error| {
            let path = path.display();
            format!("open sink \"{path}\": open {path}: {}", gotext::os_words(&error))
        })
    }

    /// Opens a file that only its owner may read, for [`Rotated::write_lines`].
    pub fn open_private(path: &Path, rotation: Rotation) -> io::Result<Rotated> {
        let mut rotated = Rotated::create(path, rotation, UtcOffset::UTC)?;
        let metadata = rotated.file.metadata()?;
        if metadata.is_file() && metadata.mode() & 0o777 != 0o600 {
            rotated.file.set_permissions(Permissions::from_mode(0o600))?;
        }
        if metadata.is_file() && rotated.size > 0 {
            let mut last = [0];
            File::open(path)?.read_exact_at(&mut last, rotated.size - 1)?;
            rotated.has_partial_line = last != *b"\n";
        }
        Ok(rotated)
    }

    fn create(path: &Path, rotation: Rotation, local: UtcOffset) -> io::Result<Rotated> {
        let file = open_for_append(path)?;
        let metadata = file.metadata()?;
        let size = metadata.len();
        // `/dev/null` is never full, and a new name would take it away from everybody else.
        // Neither may `/dev/stdout` be renamed, even if it stands for a regular file.
        let is_rotated =
            metadata.is_file() && !["/dev/stdout", "/dev/stderr"].iter().any(|name| path == Path::new(name));
        let max_bytes = if is_rotated { rotation.max_bytes } else { u64::MAX };
        let rotation = Rotation { max_bytes, ..rotation };
        let offset = if rotation.local_time { local } else { UtcOffset::UTC };
        let has_work = rotation.max_backups > 0 || rotation.max_age_days > 0 || rotation.compress;
        let old = OldFiles { path: path.to_path_buf(), rotation, offset };
        let keeper = if has_work { Some(old.clone().keep()?) } else { None };
        let rotated = Rotated { file, size, old, keeper, is_stuck: false, has_partial_line: false };
        rotated.look_after_old();
        Ok(rotated)
    }

    pub(super) fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.rotate_before(bytes);
        self.append(bytes)
    }

    /// Writes complete lines. After an error, a regular file has none of them.
    pub fn write_lines(&mut self, lines: &[u8]) -> io::Result<()> {
        let is_regular = self.follow_path()?;
        if self.has_partial_line {
            self.append(b"\n")?;
            self.has_partial_line = false;
        }
        self.rotate_before(lines);
        let written = self.append(lines);
        if written.is_err() {
            self.has_partial_line = !is_regular || self.file.set_len(self.size).is_err();
        }
        written
    }

    /// Makes a regular file durable.
    pub fn sync(&self) -> io::Result<()> {
        if self.file.metadata()?.is_file() { self.file.sync_data() } else { Ok(()) }
    }

    /// Notices that another program has moved, deleted or truncated the file. Returns whether it is a regular one.
    fn follow_path(&mut self) -> io::Result<bool> {
        let open = self.file.metadata()?;
        let is_same = |named: Metadata| (named.dev(), named.ino()) == (open.dev(), open.ino());
        self.size = open.len();
        if open.is_file() && !fs::metadata(&self.old.path).is_ok_and(is_same) {
            self.file = open_for_append(&self.old.path)?;
            (self.size, self.has_partial_line) = (self.file.metadata()?.len(), false);
        }
        Ok(open.is_file())
    }

    fn rotate_before(&mut self, bytes: &[u8]) {
        if self.size + bytes.len() as u64 > self.old.rotation.max_bytes && self.size > 0 {
            let begun = self.begin(OffsetDateTime::now_utc());
            if let Err(error) = &begun
                && !self.is_stuck
            {
                let path = self.old.path.display();
                complain(&format!("failed to rotate log file {path}: {error}\n"));
            }
            self.is_stuck = begun.is_err();
        }
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all(bytes)?;
        self.size += bytes.len() as u64;
        Ok(())
    }

    /// Renames the file and begins a new one. If that fails, the old one is as it was.
    fn begin(&mut self, mut now: OffsetDateTime) -> io::Result<()> {
        // Two rotations within a millisecond must not share a name.
        while self.old.name_at(now)?.try_exists()? {
            now += time::Duration::MILLISECOND;
        }
        let (path, backup) = (self.old.path.clone(), self.old.name_at(now)?);
        create_parent(&path)?;
        let metadata = self.file.metadata()?;
        let is_renamed = match fs::rename(&path, &backup) {
            // Somebody has moved or deleted it.
            Err(error) if error.kind() == ErrorKind::NotFound => false,
            renamed => renamed.map(|()| true)?,
        };
        match open_like(OpenOptions::new().append(true), &path, &metadata) {
            Ok(file) => self.file = file,
            Err(error) if is_renamed => return fs::rename(&backup, &path).and(Err(error)),
            Err(error) => return Err(error),
        }
        self.size = 0;
        self.look_after_old();
        Ok(())
    }

    /// Has old files compressed and removed, beside what else happens.
    fn look_after_old(&self) {
        if let Some(keeper) = &self.keeper {
            // Full means that the thread will look once more anyway.
            let _full = keeper.try_send(());
        }
    }
}

/// The old files of a log: those that have its name with a time in it, before the extension.
#[derive(Clone)]
struct OldFiles {
    /// The file that lines go to.
    path: PathBuf,
    rotation: Rotation,
    /// That of the times in names.
    offset: UtcOffset,
}

struct OldFile {
    /// When it was full.
    at: OffsetDateTime,
    path: PathBuf,
}

impl OldFiles {
    /// Starts the thread that looks after them whenever it is woken.
    fn keep(self) -> io::Result<SyncSender<()>> {
        let (wake, woken) = sync_channel(1);
        let work = move || {
            for () in woken {
                if let Err(error) = self.tidy(OffsetDateTime::now_utc()) {
                    complain(&format!(
                        "failed to compress or remove the rotated files of {}: {error}\n",
                        self.path.display()
                    ));
                }
            }
        };
        thread::Builder::new().name("old-logs".into()).spawn(work)?;
        Ok(wake)
    }

    /// The name without its extension, and the extension with its dot.
    fn name_parts(&self) -> (String, String) {
        let name = self.path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
        match name.rsplit_once('.') {
            Some((stem, extension)) => (stem.to_string(), format!(".{extension}")),
            None => (name, String::new()),
        }
    }

    /// Where a file that is full now is moved to.
    fn name_at(&self, now: OffsetDateTime) -> io::Result<PathBuf> {
        let (stem, extension) = self.name_parts();
        let stamp = now.to_offset(self.offset).format(STAMP).map_err(io::Error::other)?;
        Ok(self.path.with_file_name(format!("{stem}-{stamp}{extension}")))
    }

    /// All old files, the newest first. Other files are left alone, however similar their names are.
    fn list(&self) -> io::Result<Vec<OldFile>> {
        let (stem, extension) = self.name_parts();
        let (before, packed) = (format!("{stem}-"), format!("{extension}{PACKED}"));
        let mut files = Vec::new();
        for entry in fs::read_dir(folder_of(&self.path))? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            let read = |after: &str| {
                let stamp = name.strip_prefix(&before)?.strip_suffix(after)?;
                PrimitiveDateTime::parse(stamp, STAMP).ok()
            };
            if let Some(at) = read(&extension).or_else(|| read(&packed))
                && entry.file_type()?.is_file()
            {
                files.push(OldFile { at: at.assume_offset(self.offset), path: entry.path() });
            }
        }
        files.sort_by_key(|file| std::cmp::Reverse(file.at));
        Ok(files)
    }

    /// Removes files that are too many or too old, and compresses the others. One that fails does not keep
    /// the others from their turn; the first error is returned.
    fn tidy(&self, now: OffsetDateTime) -> io::Result<()> {
        let Rotation { max_backups, max_age_days, compress, .. } = self.rotation;
        // A file may be there twice, if compressing it was cut short.
        let mut seen = BTreeSet::new();
        let (mut kept, mut result) = (Vec::new(), Ok(()));
        for file in self.list()? {
            seen.insert(file.at);
            let days = u64::try_from((now - file.at).whole_days()).unwrap_or(0);
            let is_beyond = max_backups > 0 && seen.len() as u64 > max_backups;
            if is_beyond || (max_age_days > 0 && days >= max_age_days) {
                result = result.and(fs::remove_file(&file.path));
            } else {
                kept.push(file.path);
            }
        }
        for path in kept {
            if compress && !path.to_string_lossy().ends_with(PACKED) {
                result = result.and(pack(&path));
            }
        }
        result
    }
}

/// Replaces a file by a compressed one.
fn pack(path: &Path) -> io::Result<()> {
    let mut source = File::open(path)?;
    let mut packed = path.as_os_str().to_owned();
    packed.push(PACKED);
    let packed = PathBuf::from(packed);
    let target = open_like(OpenOptions::new().write(true).truncate(true), &packed, &source.metadata()?)?;
    let mut encoder = flate2::write::GzEncoder::new(target, flate2::Compression::default());
    match io::copy(&mut source, &mut encoder).and_then(|_| encoder.finish()) {
        Ok(_) => fs::remove_file(path),
        Err(error) => fs::remove_file(&packed).and(Err(error)),
    }
}

/// Opens a file, or makes it with the rights and the owner of another one, so that whoever could read that
/// one can read this.
fn open_like(options: &mut OpenOptions, path: &Path, other: &Metadata) -> io::Result<File> {
    let file = options.create(true).mode(other.mode() & 0o7777).open(path)?;
    // Only root may give a file away. For others it is theirs, and the log goes on.
    let _refused = std::os::unix::fs::fchown(&file, Some(other.uid()), Some(other.gid()));
    Ok(file)
}

fn create_parent(path: &Path) -> io::Result<()> {
    match DirBuilder::new().recursive(true).mode(0o755).create(folder_of(path)) {
        // "File exists" would seem to be about the log file.
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Err(ErrorKind::NotADirectory.into()),
        result => result,
    }
}

fn open_for_append(path: &Path) -> io::Result<File> {
    create_parent(path)?;
    // A standard stream cannot be opened by name if it is a socket, as under systemd, or a pipe of another user.
    OpenOptions::new().append(true).create(true).mode(0o600).open(path).or_else(|error| match path.to_str() {
        Some("/dev/stdout" | "/dev/fd/1" | "/proc/self/fd/1") => {
            io::stdout().as_fd().try_clone_to_owned().map(File::from)
        }
        Some("/dev/stderr" | "/dev/fd/2" | "/proc/self/fd/2") => {
            io::stderr().as_fd().try_clone_to_owned().map(File::from)
        }
        _ => Err(error),
    })
}

fn folder_of(path: &Path) -> &Path {
    path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use time::macros::datetime;

    use super::*;

    const ROTATION: Rotation =
        Rotation { max_bytes: 100, max_age_days: 0, max_backups: 0, local_time: false, compress: false };

    fn open(path: &Path) -> Rotated {
        Rotated::open(path, ROTATION, UtcOffset::UTC).unwrap()
    }

    fn names(folder: &Path) -> Vec<String> {
        let mut names: Vec<String> = fs::read_dir(folder)
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        names
    }

    #[test]
    fn a_full_file_is_renamed_and_left_to_the_other_thread() {
        let dir = tempfile::tempdir().unwrap();
        let mut rotated = open(&dir.path().join("logs/e.log"));
        let (wake, woken) = sync_channel(1);
        rotated.old.rotation.compress = true;
        rotated.keeper = Some(wake);
        fs::set_permissions(
            dir.path().join("logs/e.log"),
            std::os::unix::fs::PermissionsExt::from_mode(0o640),
        )
        .unwrap();
        rotated.write(&[b'a'; 60]).unwrap();
        assert!(woken.try_recv().is_err(), "nothing is old yet");
        rotated.write(&[b'b'; 60]).unwrap();
        assert!(woken.try_recv().is_ok());
        let found = names(&dir.path().join("logs"));
        assert!(found.len() == 2 && found[0].starts_with("e-20") && found[0].ends_with(".log"), "{found:?}");
        assert_eq!(fs::read(dir.path().join("logs").join(&found[0])).unwrap(), [b'a'; 60]);
        assert_eq!(fs::read(dir.path().join("logs/e.log")).unwrap(), [b'b'; 60]);
        assert_eq!(fs::metadata(dir.path().join("logs/e.log")).unwrap().mode() & 0o777, 0o640);
    }

    #[test]
    fn rotations_in_the_same_millisecond_keep_both_files() {
        let dir = tempfile::tempdir().unwrap();
        let mut rotated = open(&dir.path().join("e.log"));
        (0..2).for_each(|_| rotated.begin(datetime!(2024-01-09 12:00 UTC)).unwrap());
        let expected = ["e-2024-01-09T12-00-00.000.log", "e-2024-01-09T12-00-00.001.log", "e.log"];
        assert_eq!(names(dir.path()), expected);
    }

    /// The log went silent until a restart when its file had been deleted or moved by hand.
    #[test]
    fn a_file_that_was_deleted_is_begun_anew() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("e.log");
        let mut rotated = open(&path);
        rotated.write(&[b'a'; 60]).unwrap();
        fs::remove_file(&path).unwrap();
        rotated.write(&[b'b'; 60]).unwrap();
        rotated.write(&[b'c'; 20]).unwrap();
        assert_eq!(fs::read(&path).unwrap(), [[b'b'; 20], [b'b'; 20], [b'b'; 20], [b'c'; 20]].concat());
        assert_eq!(names(dir.path()), ["e.log"]);
    }

    /// As root, a server with `--log-outputs=/dev/null --enable-log-rotation` renamed the device after 100 MB.
    #[test]
    fn a_device_is_not_rotated() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("e.log");
        std::os::unix::fs::symlink("/dev/null", &path).unwrap();
        let mut rotated = open(&path);
        rotated.write(&[b'a'; 60]).unwrap();
        rotated.write(&[b'b'; 60]).unwrap();
        assert_eq!((names(dir.path()), fs::read(&path).unwrap()), (vec!["e.log".to_string()], Vec::new()));
    }

    #[test]
    fn lines_go_to_the_old_file_while_no_new_one_can_be_begun() {
        let dir = tempfile::tempdir().unwrap();
        let (folder, kept) = (dir.path().join("logs"), dir.path().join("kept"));
        let mut rotated = open(&folder.join("e.log"));
        rotated.write(&[b'a'; 60]).unwrap();
        fs::hard_link(folder.join("e.log"), &kept).unwrap();
        fs::remove_dir_all(&folder).unwrap();
        fs::write(&folder, "in the way").unwrap();
        rotated.write(&[b'b'; 60]).unwrap();
        rotated.write(&[b'c'; 60]).unwrap();
        assert_eq!(fs::read(&kept).unwrap(), [[b'a'; 60], [b'b'; 60], [b'c'; 60]].concat());
        fs::remove_file(&folder).unwrap();
        rotated.write(&[b'd'; 60]).unwrap();
        assert_eq!(fs::read(folder.join("e.log")).unwrap(), [b'd'; 60]);
    }

    #[test]
    fn old_files_are_packed_and_removed_and_others_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        let mut old = open(&dir.path().join("e.log")).old;
        let file = |name: &str| fs::write(dir.path().join(name), name).unwrap();
        let folder = |name: &str| fs::create_dir(dir.path().join(name)).unwrap();
        file("e-2024-notes.txt");
        file("e-2024-01-02T03-04-05.678.log.bak");
        file("e-2024-13-02T03-04-05.678.log");
        folder("e-2020-01-01T00-00-00.000.log");
        file("e-2024-01-01T00-00-00.000.log.gz");
        file("e-2024-01-05T00-00-00.000.log");
        file("e-2024-01-06T00-00-00.000.log");
        // Packing this one fails.
        file("e-2024-01-07T00-00-00.000.log");
        folder("e-2024-01-07T00-00-00.000.log.gz");
        file("e-2024-01-08T00-00-00.000.log");
        old.rotation = Rotation { max_backups: 3, compress: true, ..ROTATION };
        let now = datetime!(2024-01-09 12:00 UTC);
        assert!(old.tidy(now).is_err());
        let left = [
            "e-2020-01-01T00-00-00.000.log",
            "e-2024-01-02T03-04-05.678.log.bak",
            "e-2024-01-06T00-00-00.000.log.gz",
            "e-2024-01-07T00-00-00.000.log",
            "e-2024-01-07T00-00-00.000.log.gz",
            "e-2024-01-08T00-00-00.000.log.gz",
            "e-2024-13-02T03-04-05.678.log",
            "e-2024-notes.txt",
            "e.log",
        ];
        assert_eq!(names(dir.path()), left);
        let packed = File::open(dir.path().join("e-2024-01-08T00-00-00.000.log.gz")).unwrap();
        let text = io::read_to_string(flate2::read::GzDecoder::new(packed)).unwrap();
        assert_eq!(text, "e-2024-01-08T00-00-00.000.log");
        old.rotation = Rotation { max_age_days: 2, ..ROTATION };
        old.tidy(now).unwrap();
        assert_eq!(old.list().unwrap().len(), 1, "by the time in the name");
        old.rotation = Rotation { max_age_days: u64::MAX, ..ROTATION };
        old.tidy(now).unwrap();
        assert_eq!(old.list().unwrap().len(), 1);
    }
}
