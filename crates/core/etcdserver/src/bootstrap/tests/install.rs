//! A member replaces its database with the one that came with a snapshot.

use super::*;

const ID: u64 = 0x5267_fd4a_e6eb_ae02;

/// A database was received with a snapshot that has this voter, and a power cut came before it was installed.
fn received(voter: u64) -> Arc<dyn Disk> {
    let from = unpack("datadir-single-3.7.1");
    let disk = MemDisk::new();
    let mut machine = start(&disk, &named("server"));
    let snap = Path::new("/data/member/snap");
    let received = from.open(&snap.join("db"), OpenMode::Read, 0).unwrap();
    let mut bytes = vec![0; received.len().unwrap() as usize];
    received.read_exact_at(&mut bytes, 0).unwrap();
    let mut arriving = wal::snap::ReceivedDb::create(&disk, snap).unwrap();
    arriving.write(&bytes).unwrap();
    arriving.finish(35).unwrap();
    let mut contents = crate::snapshot::contents(machine.applier.cluster(), 35, 2);
    let voters = raftpb::ConfState { voters: vec![voter], ..raftpb::ConfState::default() };
    contents.metadata.as_mut().unwrap().conf_state = Some(voters);
    let append = crate::effect::Append {
        ready: Some(9),
        snapshot: Some(contents),
        entries: vec![],
        hard_state: Some(raftpb::HardState { term: Some(2), vote: Some(0), commit: Some(35) }),
        must_sync: true,
    };
    crate::snapshot::append(&disk, snap, &mut machine.wal, &append).unwrap();
    drop(machine);
    Arc::new(disk.snapshot_after_crash(5))
}

#[test]
fn a_received_database_replaces_the_old_one_at_the_next_start() {
    let disk = received(ID);
    let recovered = bootstrap(&disk, &config(), &options()).unwrap();
    assert_eq!(recovered.report.swapped_database, Some(35));
    assert_eq!(recovered.report.current_revision, 12);
    assert_eq!((recovered.start.log_start, recovered.start.applied), ((35, 2), 35));
    assert!(disk.metadata(&config().snap_dir().join("0000000000000023.snap.db")).unwrap().is_none());
}

/// A member ended while it changed to the database of its leader, because a tool that waited for the old one had
/// locked the new one first.
#[test]
fn a_received_database_can_be_opened_once_others_have_let_it_go() {
    let disk = received(ID);
    let (old, _) = open_and_read(&disk, &config().db_path(), &options().db).unwrap();
    let snapshot = crate::install::exchange(&*disk, &config(), old, 35).unwrap();
    let tool = disk.open(&config().db_path(), OpenMode::Read, 0).unwrap();
    assert!(tool.try_lock(LockKind::SharedFlock).unwrap());
    let open = || crate::install::open(&disk, &config(), &options().db, &snapshot, &Cluster::new(1, ID));
    assert!(matches!(open().unwrap_err(), Error::Database(bolt::Error::Locked { .. })));
    drop(tool);
    assert_eq!(open().unwrap().1.applier.applied().0, 35);
}

#[test]
fn a_received_database_with_other_voters_than_its_snapshot_is_refused() {
    let disk = received(9);
    let (old, _) = open_and_read(&disk, &config().db_path(), &options().db).unwrap();
    let before = Cluster::new(1, 2);
    let why = crate::install::install(&disk, &config(), &options().db, old, 35, &before).unwrap_err();
    let text = "database file does not match with snapshot (index 35): its voters are {5267fd4ae6ebae02} and its \
                learners {}, those of the snapshot are {9} and {}";
    assert_eq!(why.to_string(), text);
    // The file is in its place now, and not accepted by the next start either.
    let why = bootstrap(&disk, &config(), &options()).unwrap_err();
    assert_eq!(why.to_string(), text);
}

/// In Go's records a learner whose URLs were updated is a voter, and members from before a restore may have come
/// back. Raft goes by the snapshot.
#[test]
fn members_follow_the_voters_of_a_snapshot_that_knows_them_all() {
    let member = |id, is_learner| Member {
        id,
        is_learner,
        peer_urls: vec![format!("http://host-{id}:2380")],
        ..Member::default()
    };
    let disk: Arc<dyn Disk> = Arc::new(MemDisk::new());
    let Recovered { mut store, .. } = bootstrap(&disk, &config(), &options()).unwrap();
    let mut cluster = Cluster::new(1, 2);
    let members = (1..=3).map(|id| (id, member(id, false))).collect();
    cluster.reconcile(&crate::membership::V2Membership { members, ..Default::default() });
    let state = raftpb::ConfState { voters: vec![1], learners: vec![2], ..raftpb::ConfState::default() };
    reconcile::follow_snapshot(&mut store, &mut cluster, 7, &state).unwrap();
    let members: Vec<_> = cluster.members().cloned().collect();
    assert_eq!(members, [member(1, false), member(2, true)]);
    let stored = store.side(mvcc::schema::Bucket::Members, b"2").unwrap();
    assert!(String::from_utf8_lossy(&stored).contains("\"isLearner\":true"));
    let unknown = raftpb::ConfState { voters: vec![1, 9], ..raftpb::ConfState::default() };
    assert!(reconcile::follow_snapshot(&mut store, &mut cluster, 7, &unknown).is_err());
    assert_eq!(cluster.members().count(), 2);
}

/// etcd issue 20793: in the database of a leader of 3.5.0 to 3.5.19, members that were promoted are still
/// learners. That of 3.4 has no term. Both are in the snapshot that comes with it.
#[test]
fn issue_20793_a_received_database_is_corrected_by_its_snapshot() {
    for (name, at) in [("datadir-learner-by-snapshot-3.5.1", (5421, 3)), ("datadir-single-3.4.23", (35, 2))] {
        let disk: Arc<dyn Disk> = Arc::new(unpack(name));
        let Recovered { db, cluster, .. } = bootstrap(&disk, &config(), &options()).unwrap();
        db.close().unwrap();
        // The file is still as Go wrote it. Now it counts as sent by a leader with the right members.
        let (snap, path) = (config().snap_dir(), config().db_path());
        disk.rename(&path, &snap.join(wal::snap::db_file_name(at.0))).unwrap();
        wal::snap::save(&*disk, &snap, &crate::snapshot::contents(&cluster, at.0, at.1)).unwrap();
        let (old, _) = open_and_read(&disk, &path, &options().db).unwrap();
        let (_db, installed) =
            crate::install::install(&disk, &config(), &options().db, old, at.0, &cluster).unwrap();
        assert_eq!(installed.applier.applied(), at, "{name}");
        assert_eq!(**installed.applier.cluster(), cluster, "{name}");
        let store = installed.applier.store();
        let stored = Cluster::from_store(store, cluster.id(), cluster.local_id());
        assert_eq!(stored, Ok(cluster), "{name}: and this goes into the file");
    }
}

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
