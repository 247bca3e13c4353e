//! The files of a data directory, held in memory so that each case can damage its own copy.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use api::etcdserverpb::InternalRaftRequest;
use api::raftpb::{Entry, EntryType};
use prost::Message;
use wal::decoder::{Decoder, Frame};
use wal::record::Kind;

pub(crate) const DB: &str = "snap/db";
/// The beginning of the names of the checksum files.
pub(crate) const CHECKSUMS: &str = "mainstay/checksums.";
pub(crate) const PAGE: usize = 4096;

/// A file without its trailing zeros, which make up most of a 64 MB segment.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Contents {
    pub(crate) bytes: Vec<u8>,
    pub(crate) len: u64,
}

impl Contents {
    fn read(path: &Path) -> Contents {
        const STEP: u64 = 64 * PAGE as u64;
        let file = fs::File::open(path).unwrap();
        let len = file.metadata().unwrap().len();
        let (mut bytes, mut chunk) = (Vec::new(), vec![0; STEP as usize]);
        for offset in (0..len).step_by(STEP as usize) {
            let chunk = &mut chunk[..(len - offset).min(STEP) as usize];
            file.read_exact_at(chunk, offset).unwrap();
            if !wal::is_zero(chunk) {
                bytes.resize(offset as usize, 0);
                bytes.extend_from_slice(chunk);
            }
        }
        let pages = bytes.chunks(PAGE).rposition(|page| !wal::is_zero(page)).map_or(0, |page| page + 1);
        bytes.truncate(pages * PAGE);
        Contents { bytes, len }
    }

    pub(crate) fn truncate(&mut self, len: usize) {
        self.bytes.truncate(len);
        self.len = len as u64;
    }

    /// Zeroes the database pages that contain `text`, and the revision of each such record. Zeros within a value alone
    /// would only change that value.
    pub(crate) fn zero_pages_with(&mut self, text: &str) {
        const RECORD_HEADER: usize = 48;
        for at in self.find(text).into_iter().flat_map(|at| [at - RECORD_HEADER, at]) {
            self.bytes[at / PAGE * PAGE..][..PAGE].fill(0);
        }
    }

    /// The offsets at which `text` occurs.
    pub(crate) fn find(&self, text: &str) -> Vec<usize> {
        memchr::memmem::find_iter(&self.bytes, text).collect()
    }
}

/// The files of a `member` directory, by their path in it.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Image(pub(crate) BTreeMap<String, Contents>);

impl Image {
    /// Leaves out the segments that a running member prepares in advance, which every start deletes.
    pub(crate) fn read(member: &Path) -> Image {
        let files = tree(member).into_iter().filter(|path| path.is_file());
        let files = files.filter(|path| path.extension().is_none_or(|extension| extension != "tmp"));
        let name = |path: &Path| path.strip_prefix(member).unwrap().display().to_string();
        Image(files.map(|path| (name(&path), Contents::read(&path))).collect())
    }

    /// Creates a data directory with sparse files.
    pub(crate) fn write(&self, data_dir: &Path) {
        let member = data_dir.join("member");
        let derived = self.0.keys().any(|name| name.starts_with("mainstay/")).then_some("mainstay");
        for dir in ["snap", "wal"].into_iter().chain(derived) {
            fs::DirBuilder::new().recursive(true).mode(0o700).create(member.join(dir)).unwrap();
        }
        for (name, contents) in &self.0 {
            let file = fs::File::options().write(true).create_new(true).mode(0o600).open(member.join(name));
            let file = file.unwrap();
            file.write_all_at(&contents.bytes, 0).unwrap();
            file.set_len(contents.len).unwrap();
        }
    }

    pub(crate) fn has_checksums(&self) -> bool {
        self.0.keys().any(|name| name.starts_with(CHECKSUMS))
    }

    /// The files with this suffix, oldest first.
    pub(crate) fn names(&self, suffix: &str) -> Vec<String> {
        self.0.keys().filter(|name| name.ends_with(suffix)).cloned().collect()
    }

    pub(crate) fn file(&mut self, name: &str) -> &mut Contents {
        self.0.get_mut(name).unwrap()
    }
}

/// A directory and everything in it.
pub(crate) fn tree(path: &Path) -> Vec<PathBuf> {
    let mut paths = vec![path.to_owned()];
    if path.is_dir() {
        paths.extend(fs::read_dir(path).unwrap().flat_map(|entry| tree(&entry.unwrap().path())));
    }
    paths
}

/// The user and group that own a file.
pub(crate) fn owner(path: &Path) -> (u32, u32) {
    let metadata = fs::metadata(path).unwrap();
    (metadata.uid(), metadata.gid())
}

/// An entry and its position in a segment.
#[derive(Clone, Debug)]
pub(crate) struct Located {
    pub(crate) index: u64,
    pub(crate) bytes: std::ops::Range<usize>,
    pub(crate) request: Option<InternalRaftRequest>,
}

impl Located {
    /// Each such request of the workload creates exactly one revision.
    pub(crate) fn changes_keys(&self) -> bool {
        self.request.as_ref().is_some_and(|request| {
            request.put.is_some() || request.delete_range.is_some() || request.lease_revoke.is_some()
        })
    }
}

/// The entries of an intact segment.
pub(crate) fn entries(segment: &Contents) -> Vec<Located> {
    let (mut decoder, mut found) = (Decoder::new(0, segment.bytes.len() as u64, true), Vec::new());
    loop {
        let start = decoder.offset() as usize;
        let rest = &segment.bytes[start..];
        let Frame::Whole { record, len } = decoder.frame(rest).unwrap() else { return found };
        let record = decoder.take(&rest[..len], record).unwrap();
        if record.kind == Kind::Entry {
            let entry = Entry::decode(record.data).unwrap();
            let is_normal = entry.r#type() == EntryType::EntryNormal;
            let request = InternalRaftRequest::decode(entry.data()).ok().filter(|_| is_normal);
            found.push(Located { index: entry.index(), bytes: start..start + len, request });
        }
    }
}
