//! Where backups are stored: in a folder, or in a bucket that speaks S3. In both, a file appears complete or
//! not at all.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use etcdutl::cli::{Exit, err};
use futures_util::TryStreamExt;
use object_store::local::LocalFileSystem;
use object_store::path::Path as Name;
use object_store::{ObjectStore, ObjectStoreExt, WriteMultipart};

use super::s3::{Settings, bucket_of};
use super::{Changes, Full, life_of};

/// Size of one part of a large upload.
const PART: usize = 8 << 20;
/// Parts that are uploaded at the same time.
const PARTS: usize = 4;
/// Whoever has not written to an unfinished file for this long has ended.
const UNFINISHED_WAIT: Duration = Duration::from_secs(600);

/// A place for files.
#[derive(Clone, Debug)]
pub(crate) struct Store {
    inner: Arc<dyn ObjectStore>,
    prefix: String,
    /// The folder, if the store is one.
    folder: Option<PathBuf>,
    shown: String,
}

impl Store {
    /// Opens `s3://BUCKET/PREFIX`, or a folder, which is created if it does not exist.
    pub(crate) fn open(place: &str, settings: &Settings) -> Result<Store, Exit> {
        if let Some(rest) = place.strip_prefix("s3://") {
            let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
            let bucket = bucket_of(bucket, settings)?;
            return Ok(Store {
                inner: Arc::new(bucket),
                prefix: prefix.trim_matches('/').into(),
                folder: None,
                shown: place.into(),
            });
        }
        if place.contains("://") {
            return Err(Exit::arguments(format!(
                "{place}: a backup goes to a folder or to s3://BUCKET/PREFIX"
            )));
        }
        let refused = |error: &dyn std::fmt::Display| Exit::error(format!("{place}: {error}"));
        std::fs::create_dir_all(place).map_err(|error| refused(&error))?;
        let folder = Path::new(place).canonicalize().map_err(|error| refused(&error))?;
        let inner = LocalFileSystem::new_with_prefix(&folder).map_err(|error| refused(&error))?;
        Ok(Store {
            inner: Arc::new(inner.with_fsync(true)),
            prefix: String::new(),
            folder: Some(folder),
            shown: place.into(),
        })
    }

    fn name(&self, file: &str) -> Name {
        if self.prefix.is_empty() { Name::from(file) } else { Name::from(format!("{}/{file}", self.prefix)) }
    }

    fn refused(&self, file: &str) -> impl Fn(object_store::Error) -> Exit {
        let at = format!("{}/{file}", self.shown.trim_end_matches('/'));
        move |error| Exit::error(format!("{at}: {}", root_of(&error)))
    }

    /// All files, as `DIRECTORY/FILE`.
    pub(crate) async fn list(&self) -> Result<Vec<String>, Exit> {
        if let Some(folder) = &self.folder {
            return files_in(folder).map_err(|error| Exit::error(format!("{}: {error}", self.shown)));
        }
        // The library writes some characters of a name in another way.
        let prefix = Name::from(self.prefix.as_str());
        let within = (!self.prefix.is_empty()).then_some(&prefix);
        let found: Vec<_> = self.inner.list(within).try_collect().await.map_err(self.refused(""))?;
        let begin: &str = prefix.as_ref();
        let relative =
            |name: &str| name.strip_prefix(begin).unwrap_or(name).trim_start_matches('/').to_owned();
        Ok(found.iter().map(|file| relative(file.location.as_ref())).collect())
    }

    /// Fails if the directory of a life that has files is gone from a folder, as it is while another file system is
    /// there.
    pub(crate) fn must_have(&self, life: &str) -> Result<(), Exit> {
        match &self.folder {
            Some(folder) if !folder.join(life).is_dir() => {
                let remedy = "mount its volume again, or start the backup again for a new one there";
                Err(Exit::error(format!("{}: the directory {life} is gone: {remedy}", self.shown)))
            }
            _ => Ok(()),
        }
    }

    pub(crate) async fn read(&self, file: &str) -> Result<Bytes, Exit> {
        let answer = self.inner.get(&self.name(file)).await.map_err(self.refused(file))?;
        answer.bytes().await.map_err(self.refused(file))
    }

    pub(crate) async fn write(&self, file: &str, bytes: Vec<u8>) -> Result<(), Exit> {
        self.inner.put(&self.name(file), bytes.into()).await.map(drop).map_err(self.refused(file))
    }

    pub(crate) async fn remove(&self, file: &str) -> Result<(), Exit> {
        match self.inner.delete(&self.name(file)).await {
            Err(object_store::Error::NotFound { .. }) => Ok(()),
            result => result.map_err(self.refused(file)),
        }
    }

    /// Removes what killed processes have left in a folder of files that they were writing. In a bucket, its own
    /// lifecycle rules do that.
    pub(crate) fn remove_unfinished(&self) -> std::io::Result<()> {
        let Some(folder) = &self.folder else { return Ok(()) };
        for (_, directory) in lives_in(folder)? {
            for file in directory.read_dir()? {
                let file = file?;
                if file.file_name().to_str().is_some_and(is_unfinished)
                    && file.metadata()?.modified()?.elapsed().is_ok_and(|age| age > UNFINISHED_WAIT)
                {
                    std::fs::remove_file(file.path())?;
                }
            }
        }
        Ok(())
    }

    /// Begins a file that is too large for memory.
    pub(crate) async fn begin(&self, file: &str) -> Result<Upload, Exit> {
        let upload = self.inner.put_multipart(&self.name(file)).await.map_err(self.refused(file))?;
        let writer = WriteMultipart::new_with_chunk_size(upload, PART);
        Ok(Upload { writer, store: self.clone(), file: file.into() })
    }

    /// The file itself if the store is a folder, else a copy of it at `copy`.
    pub(crate) async fn local(&self, file: &str, copy: &Path) -> Result<Local, Exit> {
        if let Some(folder) = &self.folder {
            return Ok(Local { path: folder.join(file), is_copy: false });
        }
        let written = |error: std::io::Error| Exit::error(format!("{}: {error}", copy.display()));
        let mut target = std::fs::File::create(copy).map_err(written)?;
        let local = Local { path: copy.to_owned(), is_copy: true };
        self.pieces(file, |piece| target.write_all(&piece).map_err(written)).await?;
        Ok(local)
    }

    /// Reads a file that is too large for memory.
    pub(crate) async fn pieces(
        &self,
        file: &str,
        mut take: impl FnMut(Bytes) -> Result<(), Exit>,
    ) -> Result<(), Exit> {
        let answer = self.inner.get(&self.name(file)).await.map_err(self.refused(file))?;
        let mut pieces = answer.into_stream();
        while let Some(piece) = pieces.try_next().await.map_err(self.refused(file))? {
            take(piece)?;
        }
        Ok(())
    }
}

/// A file of a backup on this machine. A copy is removed when it is dropped, however that comes about.
pub(crate) struct Local {
    pub(crate) path: PathBuf,
    is_copy: bool,
}

impl Drop for Local {
    fn drop(&mut self) {
        if self.is_copy
            && let Err(error) = std::fs::remove_file(&self.path)
        {
            err(&format!("{} is left behind: {error}\n", self.path.display()));
        }
    }
}

/// A file that is being uploaded. If it is dropped before `finish`, it never appears.
pub(crate) struct Upload {
    writer: WriteMultipart,
    store: Store,
    file: String,
}

impl Upload {
    pub(crate) async fn write(&mut self, bytes: &[u8]) -> Result<(), Exit> {
        self.writer.wait_for_capacity(PARTS).await.map_err(self.store.refused(&self.file))?;
        self.writer.write(bytes);
        Ok(())
    }

    pub(crate) async fn finish(self) -> Result<(), Exit> {
        let refused = self.store.refused(&self.file);
        self.writer.finish().await.map(drop).map_err(refused)
    }

    pub(crate) async fn abort(self) {
        // If the abort fails, the uploaded parts stay until the bucket's own lifecycle rules remove them.
        drop(self.writer.abort().await);
    }
}

/// The directories of lives in a folder, and their names. Others are none of the backup's: a volume may have a
/// `lost+found`, which only its owner can read. A folder that was removed is made again with the next file.
fn lives_in(folder: &Path) -> std::io::Result<Vec<(String, PathBuf)>> {
    let mut found = Vec::new();
    if !folder.exists() {
        return Ok(found);
    }
    for entry in folder.read_dir()? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if life_of(&name).is_some() && entry.path().is_dir() {
            found.push((name, entry.path()));
        }
    }
    Ok(found)
}

fn files_in(folder: &Path) -> std::io::Result<Vec<String>> {
    let mut files = Vec::new();
    for (life, directory) in lives_in(folder)? {
        for file in directory.read_dir()? {
            files.push(format!("{life}/{}", file?.file_name().to_string_lossy()));
        }
    }
    Ok(files)
}

/// Whether a file of a backup is still being written: until it is whole, the library calls it `FILE#1` (or 2,
/// and so on) and does not list it.
fn is_unfinished(name: &str) -> bool {
    name.rsplit_once('#').is_some_and(|(file, nth)| {
        nth.parse::<u32>().is_ok() && (Full::parse(file).is_some() || Changes::parse(file).is_some())
    })
}

/// The innermost cause of an error says the most.
pub(super) fn root_of(error: &dyn std::error::Error) -> String {
    let mut last = error;
    while let Some(source) = last.source() {
        last = source;
    }
    last.to_string()
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::time::SystemTime;

    use super::*;

    fn store(folder: &Path) -> Store {
        Store::open(folder.to_str().unwrap(), &Settings::default()).unwrap()
    }

    /// A backup on a volume of its own failed at `lost+found`, unless root made it.
    #[tokio::test]
    async fn a_folder_may_hold_what_is_not_of_the_backup() {
        let folder = tempfile::tempdir().unwrap();
        let store = store(folder.path());
        let (life, file) = ("1798001012000-cdf818194e3a8c32", "full-4711-1798001013000.db");
        assert!(store.must_have(life).is_err());
        store.write(&format!("{life}/{file}"), vec![1]).await.unwrap();
        store.must_have(life).unwrap();
        // Reading this one fails.
        std::os::unix::fs::symlink("loop", folder.path().join("loop")).unwrap();
        assert_eq!(store.list().await.unwrap(), [format!("{life}/{file}")]);
    }

    /// Each can be as large as the database. Another process may be writing one just now.
    #[test]
    fn files_that_nobody_finishes_are_removed() {
        let folder = tempfile::tempdir().unwrap();
        let store = store(folder.path());
        let life = folder.path().join("1798001012000-cdf818194e3a8c32");
        std::fs::create_dir(&life).unwrap();
        let names = ["full-4711-1798001013000.db", "full-4712-1798001014000.db#1", "notes#1"];
        for name in names {
            let file = File::create(life.join(name)).unwrap();
            file.set_modified(SystemTime::now() - UNFINISHED_WAIT * 2).unwrap();
        }
        File::create(life.join("full-4713-1798001015000.db#1")).unwrap();
        store.remove_unfinished().unwrap();
        let files = life.read_dir().unwrap().map(|file| file.unwrap().file_name().into_string().unwrap());
        let mut left: Vec<String> = files.collect();
        left.sort();
        assert_eq!(left, ["full-4711-1798001013000.db", "full-4713-1798001015000.db#1", "notes#1"]);
    }
}
