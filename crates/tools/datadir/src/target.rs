//! The directories that a restore makes. They must be free before, and are removed again if it fails.
//!
//! While the database is copied, which can take long, the data directory contains the marker
//! `member/restoring`. It tells the next restore that this one was killed, so that the next one may start
//! over. The marker is locked as long as this one runs, removed before the log is written, and counts only if
//! there is no log. So neither another restore under way nor anything that a member has ever written to is
//! taken for leftovers.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{ErrorKind, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use cli::Exit;
use etcdserver::Config;

use crate::database::disk;
use crate::log::{Value, info, line};
use crate::ownership::{Owner, set_owner_recursively};

const DIR_MODE: u32 = 0o700;
/// The directory that a new file system contains.
const LOST_AND_FOUND: &str = "lost+found";

/// Directories that are being made.
pub struct Target<'a> {
    config: &'a Config,
    /// Whether the directories existed before. If so, they are not removed.
    had_data_dir: bool,
    had_wal_dir: bool,
    /// The data and WAL directories, or their outermost parents that did not exist before.
    new_trees: [PathBuf; 2],
    /// The marker. It is locked until it is dropped.
    _mark: Option<File>,
}

impl Target<'_> {
    /// Takes note of the directories as they are, and creates nothing.
    pub fn new(config: &Config) -> Target<'_> {
        Target {
            config,
            had_data_dir: config.data_dir.exists(),
            had_wal_dir: config.wal_path().exists(),
            new_trees: [outermost_new(&config.data_dir), outermost_new(&config.wal_path())],
            _mark: None,
        }
    }

    /// Creates the directories and the marker.
    ///
    /// # Errors
    /// They cannot be created.
    pub fn begin(config: &Config) -> Result<Target<'_>, Exit> {
        let mut target = Target::new(config);
        disk::create_dir_durable(&*disk(), &config.snap_dir(), DIR_MODE)
            .map_err(|error| target.fail(Exit::error(error)))?;
        let path = mark(config);
        let marked = File::options().write(true).create_new(true).open(&path).and_then(|mut file| {
            file.lock()?;
            file.write_all(std::path::absolute(config.wal_path())?.as_os_str().as_bytes())?;
            Ok(file)
        });
        match marked {
            Ok(file) => target._mark = Some(file),
            // Another restore has begun since the directory was found free. Its files are left alone.
            Err(error) if error.kind() == ErrorKind::AlreadyExists => return Err(in_use(config)),
            Err(error) => return Err(target.fail(failed("write", &path, &error))),
        }
        Ok(target)
    }

    /// Removes the marker once the database is complete. The rest of the restore takes little time.
    ///
    /// # Errors
    /// The mark cannot be removed.
    pub fn has_database(&self) -> Result<(), Exit> {
        let mark = mark(self.config);
        fs::remove_file(&mark).map_err(|error| failed("remove", &mark, &error))
    }

    /// Gives what root has restored to the user who owns the data directory or its parent. With the packages, that is
    /// the service user, who could not read it otherwise. A failure is only a warning, because the data is complete.
    pub fn set_owner(&self) {
        let is_root = |owner: &Owner| owner.uid == 0;
        if !Owner::of(&self.config.member_dir()).is_ok_and(|creator| is_root(&creator)) {
            return;
        }
        let data = &self.new_trees[0];
        let mut owners = [data.clone(), data.join("..")].into_iter().filter_map(|dir| Owner::of(&dir).ok());
        let Some(owner) = owners.find(|owner| !is_root(owner)) else { return };
        let shown = format!("{}:{}", owner.uid, owner.gid);
        let set = |tree: &PathBuf| set_owner_recursively(&fs::canonicalize(tree)?, owner);
        let mut fields = vec![("owner", Value::Text(&shown))];
        match self.new_trees.iter().try_for_each(set) {
            Ok(()) => info("etcdutl/target.rs", "changed the owner of the restored files", &fields),
            Err(error) => {
                let error = gotext::os_words(&error);
                fields.push(("error", Value::Text(&error)));
                let text = "cannot change the owner of the restored files; the member's user must be able to write them";
                line("warn", "etcdutl/target.rs", text, &fields);
            }
        }
    }

    /// Removes what was made. Returns `why`, which also says if something could not be removed.
    pub fn fail(&self, why: Exit) -> Exit {
        let done = remove_log(&self.config.wal_path(), self.had_wal_dir)
            .and_then(|()| remove(&self.config.member_dir()))
            .and_then(|()| if self.had_data_dir { Ok(()) } else { remove(&self.config.data_dir) });
        match (done, why) {
            (Err(left), Exit { code, message: Some(text) }) => {
                let left = left.message.unwrap_or_default();
                Exit { code, message: Some(format!("{text}; what was made is left behind: {left}")) }
            }
            (_, why) => why,
        }
    }
}

/// An operation on a file that the system refused, in Go's words.
pub fn failed(doing: &str, path: &Path, error: &std::io::Error) -> Exit {
    Exit::error(format!("{doing} {}: {}", path.display(), gotext::os_words(error)))
}

/// [`failed`] for an error that names its operation and its file.
#[expect(clippy::needless_pass_by_value, reason = "it is passed to `map_err`")]
pub(crate) fn disk_failed(error: disk::Error) -> Exit {
    failed(error.operation, &error.path, &error.source)
}

/// The outermost directory that creating `dir` will create, or `dir` itself if it exists.
fn outermost_new(dir: &Path) -> PathBuf {
    let new = dir.ancestors().take_while(|dir| dir.file_name().is_some() && !dir.exists());
    new.last().unwrap_or(dir).to_owned()
}

fn mark(config: &Config) -> PathBuf {
    config.member_dir().join("restoring")
}

/// Removes a directory with all it holds, if it is there.
fn remove(dir: &Path) -> Result<(), Exit> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(failed("remove", dir, &error)),
        _ => Ok(()),
    }
}

/// Removes a log, and its directory unless that was there before.
fn remove_log(dir: &Path, had_dir: bool) -> Result<(), Exit> {
    if !had_dir {
        return remove(dir);
    }
    for name in names(dir).unwrap_or_default().iter().filter(|name| *name != LOST_AND_FOUND) {
        let path = dir.join(name);
        fs::remove_file(&path).map_err(|error| failed("remove", &path, &error))?;
    }
    Ok(())
}

fn names(dir: &Path) -> std::io::Result<Vec<String>> {
    fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
}

/// Whether a killed restore into these directories has left its files behind. They may be named in another way now,
/// and from another working directory.
fn has_leftovers(config: &Config) -> Result<bool, Exit> {
    let Ok(mut file) = File::options().read(true).write(true).open(mark(config)) else { return Ok(false) };
    let mut wal_dir = Vec::new();
    let is_left = file.try_lock().is_ok()
        && file.read_to_end(&mut wal_dir).is_ok()
        && std::path::absolute(config.wal_path())
            .is_ok_and(|dir| dir == Path::new(OsStr::from_bytes(&wal_dir)));
    Ok(is_left && !wal::exists(&*disk(), &config.wal_path()).map_err(Exit::error)?)
}

fn in_use(config: &Config) -> Exit {
    let shown = config.data_dir.display().to_string();
    Exit::error(format!("data-dir {shown:?} not empty or could not be read"))
}

/// Makes sure that the directories of the member are free. Removes what a killed restore has left.
///
/// # Errors
/// A directory is in use. The text is etcd's.
pub fn check_free(config: &Config) -> Result<(), Exit> {
    if has_leftovers(config)? {
        remove(&config.member_dir())?;
    }
    let is_free = match names(&config.data_dir) {
        Ok(names) => names.iter().all(|name| name == LOST_AND_FOUND),
        Err(error) => error.kind() == ErrorKind::NotFound,
    };
    if !is_free {
        return Err(in_use(config));
    }
    let wal = config.wal_path();
    if wal.exists() && !is_new_file_system(&wal) {
        return Err(Exit::error(format!("wal-dir {:?} exists", wal.display().to_string())));
    }
    Ok(())
}

/// Whether a directory is a file system of its own that nobody has used yet.
fn is_new_file_system(dir: &Path) -> bool {
    let device = |dir: &Path| fs::metadata(dir).map(|found| found.dev()).ok();
    match names(dir) {
        Ok(names) if names.is_empty() => device(dir) != device(&dir.join("..")),
        Ok(names) => names == [LOST_AND_FOUND],
        Err(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: a second restore into the same directory removed the files of the first one while that was
    /// still copying.
    #[test]
    fn only_a_killed_restore_leaves_something_that_can_go() {
        let scratch = tempfile::tempdir().unwrap();
        let config = Config { data_dir: scratch.path().join("data"), ..Config::default() };
        let running = Target::begin(&config).unwrap();
        assert!(check_free(&config).is_err());
        assert!(mark(&config).exists());
        drop(running);
        check_free(&config).unwrap();
        assert!(!config.member_dir().exists());
    }

    #[test]
    fn a_failed_restore_leaves_the_directories_as_it_found_them() {
        let scratch = tempfile::tempdir().unwrap();
        let (data_dir, wal_dir) = (scratch.path().join("data"), scratch.path().join("wal"));
        fs::create_dir_all(wal_dir.join(LOST_AND_FOUND)).unwrap();
        let config = Config { data_dir, wal_dir: Some(wal_dir.clone()), ..Config::default() };
        let target = Target::begin(&config).unwrap();
        fs::write(wal_dir.join("0.wal"), "").unwrap();
        assert_eq!(target.fail(Exit::error("full")).message.as_deref(), Some("full"));
        assert_eq!(names(&wal_dir).unwrap(), [LOST_AND_FOUND]);
        assert!(!config.data_dir.exists());
    }

    #[test]
    fn a_second_restore_leaves_the_files_of_the_first_alone() {
        let scratch = tempfile::tempdir().unwrap();
        let config = Config { data_dir: scratch.path().join("data"), ..Config::default() };
        let _first = Target::begin(&config).unwrap();
        fs::write(config.db_path(), "").unwrap();
        assert!(Target::begin(&config).is_err());
        assert!(config.db_path().exists() && mark(&config).exists());
    }

    /// The next try was refused if it gave the same directory by its full path.
    #[test]
    fn what_a_killed_restore_has_left_is_known_by_any_name() {
        let scratch = tempfile::tempdir().unwrap();
        let with_log_in = |dir: PathBuf| {
            let data_dir = scratch.path().join("data");
            Config { data_dir, wal_dir: Some(dir), ..Config::default() }
        };
        let here = std::env::current_dir().unwrap();
        let killed = with_log_in("no-such-log".into());
        drop(Target::begin(&killed).unwrap());
        assert!(check_free(&with_log_in("another-log".into())).is_err());
        check_free(&with_log_in(here.join("no-such-log/"))).unwrap();
        assert!(!killed.member_dir().exists());
    }
}
