//! `member/mainstay/rejoin`: a member has given up its id, and has not started under a new one yet.
//!
//! The file is written before the old files are moved, so that the empty directory is never mistaken for that of a
//! new member, and removed once a WAL opens under another id.

use std::path::PathBuf;

use api::etcdserverpb::Metadata;
use disk::Disk;
use mvcc::schema::{self, Bucket};
use prost::Message;
use serde::{Deserialize, Serialize};

use super::protocol::{Peer, overlap};
use etcdserver::membership::{Cluster, Member, V2Membership};
use etcdserver::repair::archive::Archive;
use etcdserver::{Config, Now, derived};

/// The state of a data directory with which a member cannot start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Directory {
    /// Nothing shows that a member has run here.
    Empty,
    /// It holds files of a member that cannot continue with them.
    Unusable(Record),
    /// It holds no data, but the record of an unfinished rejoin.
    Cleared(Record),
}

impl Directory {
    /// Examines a directory before it is opened. `None` if it has a WAL whose id has not been given up.
    pub fn inspect(disk: &dyn Disk, config: &Config) -> Result<Option<Directory>, wal::Error> {
        let record = Record::load(disk, config)?;
        if wal::exists(disk, &config.wal_path())? {
            let is_given_up = |record: &Record| {
                record.member_id.is_some() && record.member_id == wal_metadata(disk, config).node_id
            };
            return Ok(record.filter(is_given_up).map(Directory::Unusable));
        }
        Ok(Some(match record {
            _ if has_applied_entries(disk, config)? => Directory::corrupt(disk, config)?,
            Some(record) => Directory::Cleared(record),
            None => Directory::Empty,
        }))
    }

    /// Describes a directory that has failed to open. Whatever cannot be read stays unknown.
    pub fn corrupt(disk: &dyn Disk, config: &Config) -> disk::Result<Directory> {
        let (metadata, saved) = (wal_metadata(disk, config), Record::load(disk, config)?.unwrap_or_default());
        let members = members_in_database(disk, config).or_else(|| members_in_snapshot(disk, config));
        let members = members.unwrap_or_default();
        let own = members.iter().find(|member| overlap(&member.peer_urls, &config.advertise_peer_urls));
        Ok(Directory::Unusable(Record {
            cluster_id: metadata.cluster_id.or(saved.cluster_id),
            member_id: metadata.node_id.or(saved.member_id).or(own.map(|member| member.id)),
            peer_urls: members
                .into_iter()
                .flat_map(|member| member.peer_urls)
                .chain(saved.peer_urls)
                .collect(),
            stays_learner: saved.stays_learner,
        }))
    }
}

/// What is known about a member that has run in this directory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// Its cluster.
    pub cluster_id: Option<u64>,
    /// Its old id.
    pub member_id: Option<u64>,
    /// The peer URLs of the members.
    pub peer_urls: Vec<String>,
    /// Whether it was a learner that only an operator may promote. After its removal, the cluster no longer knows.
    #[serde(default)]
    pub stays_learner: bool,
}

impl Record {
    /// Where the file is.
    #[must_use]
    pub fn path(config: &Config) -> PathBuf {
        config.derived_dir().join("rejoin")
    }

    /// The record of a running member.
    #[must_use]
    pub fn of(cluster: &Cluster) -> Record {
        Record {
            cluster_id: Some(cluster.id()),
            member_id: Some(cluster.local_id()),
            peer_urls: cluster.members().flat_map(|member| member.peer_urls.clone()).collect(),
            stays_learner: cluster.local().is_some_and(|member| Peer::from(member).stays_learner()),
        }
    }

    /// Reads the file. One that is corrupt or unreadable still shows that the member has joined before.
    fn load(disk: &dyn Disk, config: &Config) -> disk::Result<Option<Record>> {
        derived::load(disk, &Record::path(config))
    }

    /// Writes the file durably. From now on, a start with autopilot does not use the old id.
    pub fn save(&self, disk: &dyn Disk, config: &Config) -> disk::Result<()> {
        derived::store(disk, &Record::path(config), self)
    }

    /// Saves the record, and moves the WAL and the database aside. Returns the directories that hold them now.
    pub fn give_up(&self, disk: &dyn Disk, config: &Config, now: Now) -> disk::Result<Vec<PathBuf>> {
        self.save(disk, config)?;
        // The checksums go first, so that they are never taken for those of the next database.
        let mut paths = [&config.checksum_paths()[..], &[config.snap_dir()]].concat();
        let mut moved = Vec::new();
        match &config.wal_dir {
            // It may be a mount point, which cannot be renamed.
            Some(dir) if disk.metadata(dir)?.is_some() => {
                let names = disk.read_dir(dir)?.into_iter().filter(|name| name.contains(".wal"));
                let segments: Vec<PathBuf> = names.map(|name| dir.join(name)).collect();
                if !segments.is_empty() {
                    moved.push(Archive::in_wal_dir(disk, dir).store(now, &segments)?);
                }
            }
            Some(_) => {}
            None => paths.insert(0, config.wal_path()),
        }
        if paths
            .iter()
            .try_fold(false, |found, path| Ok::<_, disk::Error>(found || disk.metadata(path)?.is_some()))?
        {
            moved.push(Archive::of(disk, config).store(now, &paths)?);
        }
        Ok(moved)
    }

    /// Removes the file, if there is one.
    pub fn remove(disk: &dyn Disk, config: &Config) -> disk::Result<()> {
        derived::remove(disk, &Record::path(config))
    }
}

/// The ids in the WAL. They are checksummed, and readable even if later records are corrupt.
fn wal_metadata(disk: &dyn Disk, config: &Config) -> Metadata {
    let report = wal::verify(disk, &config.wal_path()).ok();
    report.and_then(|report| Metadata::decode(report.metadata).ok()).unwrap_or_default()
}

/// Whether a directory without a WAL holds more than an interrupted first start leaves.
fn has_applied_entries(disk: &dyn Disk, config: &Config) -> disk::Result<bool> {
    if disk.metadata(&config.snap_dir())?.is_none() {
        return Ok(false);
    }
    let index = bolt::read_value(disk, &config.db_path(), Bucket::Meta.name(), schema::CONSISTENT_INDEX);
    Ok(index.is_ok_and(|index| index.as_deref().and_then(schema::read_u64).is_some_and(|index| index > 0))
        || disk.read_dir(&config.snap_dir())?.iter().any(|name| wal::snap::index_of(name).is_some()))
}

fn members_in_database(disk: &dyn Disk, config: &Config) -> Option<Vec<Member>> {
    let file = bolt::salvage::Salvage::open(disk, &config.db_path()).ok()?;
    let records = file.buckets().remove(Bucket::Members.name())?.entries;
    let members: Vec<Member> = records.values().filter_map(|json| Member::from_json(json).ok()).collect();
    (!members.is_empty()).then_some(members)
}

fn members_in_snapshot(disk: &dyn Disk, config: &Config) -> Option<Vec<Member>> {
    let dir = config.snap_dir();
    let newest =
        disk.read_dir(&dir).ok()?.into_iter().rfind(|name| wal::snap::parse_file_name(name).is_some())?;
    let snapshot = wal::snap::load(disk, &dir.join(newest)).ok()?;
    Some(V2Membership::parse(snapshot.data()).ok()?.members.into_values().collect())
}
