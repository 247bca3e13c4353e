//! Directories of etcd 3.5 to which data of v2 clients is added. `tests/e2e/tests/v2_data.rs` uses real servers.

use api::etcdserverpb::Request;

use super::*;
use crate::bootstrap::founding::encode;
use crate::bootstrap::last_writer::MARKER_NAME;
use crate::bootstrap::v2_data::find;

const FIXTURE: &str = "datadir-v2wal-3.5.30";

fn emulating() -> Config {
    let version = api::version::RELEASES.into_iter().find(|release| release.minor == 5).unwrap();
    Config { version, ..config() }
}

fn append_request(disk: &MemDisk, method: &str, path: &str) {
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    let (mut wal, replay) =
        Wal::open_with(&disk, &config().wal_path(), &walpb::Snapshot::default(), options().wal).unwrap();
    let request =
        Request { id: Some(1), method: Some(method.into()), path: Some(path.into()), ..Request::default() };
    let last = replay.entries.last().unwrap();
    let data = Some(request.encode_to_vec().into());
    let entry = raftpb::Entry { index: Some(last.index() + 1), term: last.term, r#type: None, data };
    wal.append(&[encode(&entry)], None, true).unwrap();
}

fn is_rejected(disk: &MemDisk) -> bool {
    match Machine::start(disk, &emulating(), 1) {
        Err(Broken::Bootstrap(Error::V2Data(_))) => true,
        started => started.map(|_| false).unwrap(),
    }
}

#[test]
fn only_requests_that_change_client_data_prevent_a_start() {
    for (method, path, is_data) in [
        ("PUT", "/1/key", true),
        ("POST", "/1/queue", true),
        ("DELETE", "/1/key", true),
        ("PUT", "/2/users/root", true),
        ("QGET", "/1/key", false),
        ("SYNC", "", false),
    ] {
        let disk = unpack(FIXTURE);
        append_request(&disk, method, path);
        assert_eq!(is_rejected(&disk), is_data, "{method} {path}");
    }
}

#[test]
fn a_lost_database_is_not_rebuilt_over_v2_data() {
    let disk = unpack(FIXTURE);
    append_request(&disk, "PUT", "/1/key");
    disk.remove_file(&config().db_path()).unwrap();
    assert!(is_rejected(&disk));
    assert!(disk.metadata(&config().db_path()).unwrap().is_none());
}

#[test]
fn either_trace_of_mainstay_lets_a_member_start() {
    for (checksums, has_marker) in [(true, true), (true, false), (false, true), (false, false)] {
        let disk = unpack(FIXTURE);
        start(&disk, &Config { checksums, ..emulating() }).commit().unwrap();
        let disk = disk.snapshot_after_crash(1);
        append_request(&disk, "PUT", "/1/key");
        if !has_marker {
            disk.remove_file(&config().member_dir().join(MARKER_NAME)).unwrap();
        }
        assert_eq!(is_rejected(&disk), !checksums && !has_marker, "{checksums} {has_marker}");
    }
}

#[test]
fn the_newest_recorded_snapshot_file_decides() {
    let disk = unpack("datadir-learner-by-snapshot-3.5.1");
    let dir = config().snap_dir();
    let newest = wal::snap::load_newest(&disk, &dir, None).unwrap().unwrap();
    let store = |json: &'static str| raftpb::Snapshot { data: Some(json.into()), ..newest.clone() };
    let path = wal::snap::save(&disk, &dir, &store(r#"{"Root":{"Children":{"1":{"Children":{"k":{}}}}}}"#));
    let mut unrecorded = store("{}");
    unrecorded.metadata.as_mut().unwrap().index = Some(1 << 40);
    wal::snap::save(&disk, &dir, &unrecorded).unwrap();
    assert_eq!(find(&disk, &config()).unwrap().unwrap().snapshot, Some(path.unwrap()));
}
