//! Rehearses the start of a member with the server's own code.

use std::sync::Arc;

use cli::Exit;
use cli::progress::Busy;
use disk::Disk;
use etcdserver::apply::{Applier, Settings};
use etcdserver::bootstrap::{self, StorageOptions};
use etcdserver::membership::Member;
use etcdserver::raft::Node;
use etcdserver::{Config, Now};

use super::overlay::Overlay;

/// What a start would do.
pub(super) enum Start {
    Succeeds {
        /// The index of the last entry that the member would have.
        last_index: u64,
        /// The index of the snapshot at which it would open the WAL.
        snapshot_index: u64,
        members: Vec<Member>,
    },
    Fails(Failure),
}

/// Why a start would fail, with the server's message.
pub(super) enum Failure {
    /// The database is older than the entries from which the WAL continues.
    DatabaseBehind,
    Wal(String),
    Database(String),
}

/// Fails if the start would fail for a reason that is no fault of the files, such as a newer storage version.
pub(super) fn rehearse(config: &Config) -> Result<Start, Exit> {
    let _shown = Busy::new("rehearsing a start");
    let disk: Arc<dyn Disk> = Arc::new(Overlay::new());
    let recovered = match bootstrap::bootstrap(&disk, config, &StorageOptions::default()) {
        Ok(recovered) => recovered,
        Err(error) if error.is_data_fault() => return Ok(Start::Fails(failure(&error))),
        Err(error) => return Err(Exit::error(error)),
    };
    let last_index = recovered.start.log_start.0 + recovered.start.entries.len() as u64;
    let snapshot_index = recovered.report.snapshot_index;
    let members = recovered.cluster.members().cloned().collect();
    if let Err(error) = Node::new(config, recovered.start, Now::default()) {
        return Ok(Start::Fails(Failure::Wal(error.to_string())));
    }
    Ok(match Applier::new(Settings::new(config), recovered.store, recovered.attachments, recovered.cluster) {
        Ok(_) => Start::Succeeds { last_index, snapshot_index, members },
        Err(error) => Start::Fails(Failure::Database(error.to_string())),
    })
}

fn failure(error: &bootstrap::Error) -> Failure {
    use bootstrap::Error;
    match error.cause() {
        Error::SnapshotDatabase { .. } | Error::SnapshotMismatch { .. } | Error::DatabaseMissing(_) => {
            Failure::DatabaseBehind
        }
        Error::Database(_)
        | Error::Store(_)
        | Error::Membership(_)
        | Error::Record { .. }
        | Error::ForeignDatabase(_)
        | Error::MembersMismatch { .. } => Failure::Database(error.to_string()),
        _ => Failure::Wal(error.to_string()),
    }
}
