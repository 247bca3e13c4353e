//! A running member replaces its database with the one that came with a snapshot.

use super::*;

const ID: u64 = 0x5267_fd4a_e6eb_ae02;

#[test]
fn the_old_database_stays_if_a_file_of_the_snapshot_is_missing() {
    let missing = [
        (wal::snap::db_file_name(35), "failed to find database snapshot file"),
        (wal::snap::file_name(2, 35), "does not contain a snapshot at index 35"),
    ];
    for (name, text) in missing {
        let disk = received(ID);
        disk.remove_file(&config().snap_dir().join(name)).unwrap();
        let open = || open_and_read(&disk, &config().db_path(), &options().db).unwrap().0;
        let old = open();
        let before = applied(&old);
        let why = crate::install::exchange(&*disk, &config(), old, 35).unwrap_err().to_string();
        assert!(why.contains(text), "{why}");
        assert!(before < 35 && applied(&open()) == before);
    }
}

fn applied(db: &bolt::Db) -> u64 {
    mvcc::Store::restore(db.reader().view()).unwrap().1.consistent_index
}

#[test]
fn a_received_database_that_is_older_than_its_snapshot_is_refused() {
    let disk = received(ID);
    let (old, _) = open_and_read(&disk, &config().db_path(), &options().db).unwrap();
    let mut snapshot = crate::install::exchange(&*disk, &config(), old, 35).unwrap();
    snapshot.metadata.as_mut().unwrap().index = Some(36);
    let why = crate::install::open(&disk, &config(), &options().db, &snapshot, &Cluster::new(1, ID));
    assert!(matches!(why, Err(Error::SnapshotMismatch { consistent: 35, snapshot: 36, .. })));
}
