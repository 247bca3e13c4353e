//! Reads the file, and notices when it changes.
//!
//! Each poll opens the path again and compares the content. That covers writes in place, renames, and the swap of a
//! symbolic link with which Kubernetes updates a ConfigMap.

use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};

use crate::error::FileError;
use crate::rules::Rules;

/// Also the size limit of a ConfigMap.
pub(crate) const FILE_BYTES_MAX: u64 = 1 << 20;

/// The content of the file, or the description of the error that reading it caused.
type Observation = Result<Vec<u8>, String>;

/// A file of limits.
pub struct Source {
    path: PathBuf,
    /// What the previous poll found.
    previous: Observation,
    /// What was last returned to the caller.
    reported: Observation,
}

impl Source {
    /// Reads the file for the first time.
    pub fn open(path: &Path) -> Result<(Source, Rules), FileError> {
        let content = read(path)?;
        let rules = Rules::parse(&content)?;
        Ok((Source { path: path.to_owned(), previous: Ok(content.clone()), reported: Ok(content) }, rules))
    }

    /// The path of the file.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns each change once, when two polls in a row have found the same. The first part of a file that is still
    /// being written can be valid by itself.
    pub fn poll(&mut self) -> Option<Result<Rules, FileError>> {
        let content = read(&self.path);
        let observation = content.as_ref().map(Vec::clone).map_err(FileError::to_string);
        if observation != self.previous {
            self.previous = observation;
            return None;
        }
        if observation == self.reported {
            return None;
        }
        self.reported = observation;
        Some(content.and_then(|content| Rules::parse(&content)))
    }
}

fn read(path: &Path) -> Result<Vec<u8>, FileError> {
    // Opening a named pipe would block.
    if !fs::metadata(path).map_err(FileError::Io)?.is_file() {
        return Err(FileError::NotRegular);
    }
    let mut content = Vec::new();
    let file = File::open(path).map_err(FileError::Io)?;
    file.take(FILE_BYTES_MAX + 1).read_to_end(&mut content).map_err(FileError::Io)?;
    if content.len() as u64 > FILE_BYTES_MAX { Err(FileError::TooLarge) } else { Ok(content) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_is_reported_once_after_the_file_has_settled() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("limits.yaml");
        let write =
            |keys: &str| fs::write(&path, format!("prefixes:\n- name: a\n  prefix: a\n  max-keys: {keys}"));
        write("5").unwrap();
        let (mut source, _) = Source::open(&path).unwrap();
        assert!(source.poll().is_none());
        for partial in ["1", "10", "1000"] {
            write(partial).unwrap();
            assert!(source.poll().is_none());
        }
        assert_eq!(source.poll().unwrap().unwrap().prefixes[0].max_keys, Some(1000));
        assert!(source.poll().is_none());
        fs::remove_file(&path).unwrap();
        assert!(source.poll().is_none());
        assert!(matches!(source.poll(), Some(Err(FileError::Io(_)))));
        assert!(source.poll().is_none());
        write(&" ".repeat(1 << 20)).unwrap();
        assert!(matches!(Source::open(&path), Err(FileError::TooLarge)));
        assert!(matches!(Source::open(dir.path()), Err(FileError::NotRegular)));
    }
}
