//! Sending and receiving snapshots with their databases.

use std::path::PathBuf;
use std::task::Poll;

use api::raftpb::{Snapshot, SnapshotMetadata};
use bytes::{Bytes, BytesMut};
use hyper::body::Frame;
use tokio::sync::mpsc;

use super::*;

/// A body that a test writes.
struct Written(mpsc::Receiver<Result<Bytes, std::io::Error>>);

impl hyper::body::Body for Written {
    type Data = Bytes;
    type Error = std::io::Error;

    fn poll_frame(
        mut self: std::pin::Pin<&mut Self>,
        cx: &mut std::task::Context<'_>,
    ) -> std::task::Poll<Option<Result<Frame<Bytes>, std::io::Error>>> {
        self.0.poll_recv(cx).map(|piece| piece.map(|bytes| bytes.map(Frame::data)))
    }
}

/// A client that had stopped reading its snapshot let the database file grow for weeks, without a word in the log.
#[test]
fn the_log_tells_of_databases_that_are_still_being_sent() {
    let runtime = background();
    let said = Logger::texts_of(|logger| {
        let mut polls = 0;
        let sending = std::future::poll_fn(|_| {
            polls += 1;
            if polls > 2 { Poll::Ready(polls) } else { Poll::Pending }
        });
        let moment = Duration::from_millis(1);
        assert_eq!(runtime.block_on(snapshot::say_slow(logger, 5, moment, sending)), 3);
    });
    assert!(!said.is_empty() && said.iter().all(|text| text == "snapshotting taking too long to transfer"));
    assert_eq!(snapshot::usual_time(1 << 20), Duration::from_secs(30));
    assert_eq!(snapshot::usual_time(8 << 30), Duration::from_secs(81));
}

/// A former leader went on sending its database, over a slow link for hours. Its receiver had no use for it, and got
/// that of the next leader at the same time.
#[test]
fn a_member_that_no_longer_leads_stops_sending_its_database() {
    let (one, two) = (Node::new(1), Node::new(2));
    let silent = port(&one.runtime, |_| std::future::pending());
    one.transport.add_peer(2, vec![silent]);
    let disk: Arc<dyn disk::Disk> = Arc::new(disk::mem::MemDisk::new());
    let database = bolt::Db::open(&disk, &PathBuf::from("/db"), bolt::Options::default()).unwrap();
    let counts = one.counts.of(2);
    let is_sending = || counts.snapshots_sent.inflight.get() == 1;
    // The message is of the second term.
    one.transport.set_leading(2);
    one.transport.send_snapshot(one.message(&two, MessageType::MsgSnap, 0), database.reader().view());
    wait("it is being sent", is_sending);
    std::thread::sleep(Duration::from_millis(50));
    assert!(is_sending(), "as long as this member leads");
    one.transport.set_leading(0);
    wait("it has ended", || counts.snapshots_sent.failed.get() == 1);
    assert!(!is_sending());
    one.transport.stop();
    two.transport.stop();
}

const SNAP_DIR: &str = "/snap";

fn disk_with_snap_dir() -> (Arc<dyn disk::Disk>, PathBuf) {
    let disk: Arc<dyn disk::Disk> = Arc::new(disk::mem::MemDisk::new());
    let dir = PathBuf::from(SNAP_DIR);
    disk.create_dir_all(&dir, 0o700).unwrap();
    (disk, dir)
}

/// Gives `node` a snapshot request whose body consists of `pieces`.
fn deliver(
    node: &Node,
    disk: &Arc<dyn disk::Disk>,
    applied: u64,
    pieces: Vec<Result<Bytes, std::io::Error>>,
) -> Result<(), snapshot::Refusal> {
    let (tell, written) = mpsc::channel(pieces.len() + 1);
    pieces.into_iter().for_each(|piece| tell.try_send(piece).unwrap());
    drop(tell);
    let place = snapshot::Place {
        disk: disk.clone(),
        dir: SNAP_DIR.into(),
        log: "/wal".into(),
        applied,
        length: None,
    };
    node.runtime.block_on(snapshot::receive(node.transport.inner(), place, Body::new(Written(written))))
}

/// A leader was replaced while it sent its database, and raft did not take it. The file stayed, and the databases of
/// later leaders found no room beside it. Restarts did not help.
#[test]
fn a_database_that_raft_did_not_take_makes_room_for_the_next() {
    let one = Node::new(1);
    let (disk, dir) = disk_with_snap_dir();
    // An earlier process has left two databases. The log names the snapshot of one of them.
    let options = wal::Options { segment_bytes: 4096, sync: true };
    let mut log = wal::Wal::create_with(&disk, &PathBuf::from("/wal"), b"", options).unwrap();
    let conf_state = Some(api::raftpb::ConfState::default());
    log.save_snapshot(&api::walpb::Snapshot { index: Some(3), term: Some(1), conf_state }).unwrap();
    for index in [3, 4] {
        wal::snap::ReceivedDb::create(&*disk, &dir).unwrap().finish(index).unwrap();
    }
    let there_after = |index: u64, applied: u64| {
        let bytes = snapshot_body(&snapshot_message(index), b"pages");
        deliver(&one, &disk, applied, vec![Ok(bytes)]).unwrap();
        wal::snap::received_dbs(&*disk, &dir).unwrap()
    };
    assert_eq!(there_after(5, 0), [3, 5]);
    one.transport.snapshot_decided(5, false);
    assert_eq!(there_after(6, 0), [3, 6]);
    one.transport.snapshot_decided(6, true);
    assert_eq!(there_after(7, 0), [3, 6, 7], "it is still to be installed");
    assert_eq!(there_after(8, 6), [3, 7, 8], "raft may take the one before");
    one.transport.stop();
}

/// At most sixteen received databases may wait to be installed. Those that arrived only in part do not count.
#[test]
fn received_snapshots_wait_in_limited_number() {
    let one = Node::new(1);
    let (disk, _) = disk_with_snap_dir();
    let send = |index: u64, applied: u64, is_whole: bool| {
        let bytes = snapshot_body(&snapshot_message(index), b"pages");
        let mut pieces = vec![Ok(bytes)];
        if !is_whole {
            pieces.push(Err(std::io::ErrorKind::ConnectionReset.into()));
        }
        deliver(&one, &disk, applied, pieces)
    };
    for index in 1..=20 {
        send(index, 0, false).unwrap_err();
    }
    for index in 1..=16 {
        send(index, 0, true).unwrap();
    }
    let (status, why) = send(17, 0, true).unwrap_err();
    assert_eq!(status, StatusCode::INTERNAL_SERVER_ERROR);
    assert_eq!(
        why,
        "failed to save KV snapshot (16 received snapshots are already waiting to be installed)\n"
    );
    send(16, 0, true).expect("one of them may come again");
    send(17, 1, true).expect("one of them is installed");
    one.transport.stop();
}

/// A leader's message about its snapshot.
fn snapshot_message(index: u64) -> Message {
    let metadata = SnapshotMetadata { index: Some(index), term: Some(3), ..SnapshotMetadata::default() };
    Message {
        r#type: Some(MessageType::MsgSnap as i32),
        from: Some(2),
        to: Some(1),
        term: Some(3),
        snapshot: Some(Snapshot { data: None, metadata: Some(metadata) }),
        ..Message::default()
    }
}

/// What a leader sends: that message, then the database.
fn snapshot_body(message: &Message, pages: &[u8]) -> Bytes {
    let mut bytes = BytesMut::new();
    codec::put_message(message, &mut bytes);
    bytes.extend_from_slice(pages);
    bytes.freeze()
}

/// A leader of etcd that had just started sent its database under the index of an older entry. The member that took it
/// ended at once, and could not start again.
#[test]
fn a_database_that_is_not_that_of_its_snapshot_is_refused() {
    let one = Node::new(1);
    let (disk, dir) = disk_with_snap_dir();
    let mut database = bolt::Db::open(&disk, &PathBuf::from("/db"), bolt::Options::default()).unwrap();
    let mut batch = bolt::Batch::default();
    let meta = batch.bucket(b"meta");
    meta.create = true;
    let index = Bytes::copy_from_slice(&8_u64.to_be_bytes());
    meta.changes = vec![(Bytes::from_static(b"consistent_index"), bolt::Op::Put(index))];
    database.commit(&batch).unwrap();
    let mut pages = vec![0; database.reader().view().stream_len() as usize];
    assert_eq!(database.reader().view().read_chunk(0, &mut pages).unwrap(), pages.len());
    let send = |index: u64| {
        let bytes = snapshot_body(&snapshot_message(index), &pages);
        deliver(&one, &disk, 0, vec![Ok(bytes)])
    };
    for (index, why) in [
        (5, "failed to save KV snapshot (the database is at index 8, but its snapshot is at index 5)\n"),
        (9, "failed to save KV snapshot (the database is at index 8, but its snapshot is at index 9)\n"),
    ] {
        assert_eq!(send(index).unwrap_err(), (StatusCode::INTERNAL_SERVER_ERROR, why.to_owned()));
    }
    assert!(disk.read_dir(&dir).unwrap().is_empty(), "nothing is left");
    send(8).unwrap();
    assert_eq!(disk.read_dir(&dir).unwrap(), ["0000000000000008.snap.db"]);
    one.transport.stop();
}

#[test]
fn a_snapshot_counts_only_when_it_came_in_full() {
    let one = Node::new(1);
    let (disk, dir) = disk_with_snap_dir();
    let message = snapshot_message(0x9e);
    let bytes = snapshot_body(&message, &[b'd'; 1000]);
    let send = |pieces| deliver(&one, &disk, 0, pieces);
    let cut = || Err(std::io::ErrorKind::ConnectionReset.into());
    for at in [0, 3, 8, 20, bytes.len() - 1000, bytes.len() - 1, bytes.len()] {
        let refused = send(vec![Ok(bytes.slice(..at)), cut()]).unwrap_err();
        let in_head = at < bytes.len() - 1000;
        assert_eq!(
            refused.0,
            if in_head { StatusCode::BAD_REQUEST } else { StatusCode::INTERNAL_SERVER_ERROR },
            "{at}: {}",
            refused.1
        );
        assert!(disk.read_dir(&dir).unwrap().is_empty(), "cut at {at}: nothing is left");
    }
    assert_eq!(one.counts.of(2).snapshots_received.failed.get(), 3);
    send(bytes.chunks(100).map(|piece| Ok(Bytes::copy_from_slice(piece))).collect()).unwrap();
    assert_eq!(disk.read_dir(&dir).unwrap(), ["000000000000009e.snap.db"]);
    assert!(matches!(&one.inputs(1)[..], [PeerEvent::SnapshotReceived(received)] if *received == message));
    let mut other = BytesMut::new();
    codec::put_message(&Message { r#type: Some(8), ..message.clone() }, &mut other);
    assert_eq!(
        send(vec![Ok(other.freeze())]).unwrap_err(),
        (StatusCode::BAD_REQUEST, "wrong raft message type\n".into())
    );
    let mut elsewhere = BytesMut::new();
    codec::put_message(&Message { to: Some(9), ..message }, &mut elsewhere);
    assert_eq!(send(vec![Ok(elsewhere.freeze())]).unwrap_err().0, StatusCode::INTERNAL_SERVER_ERROR);
    assert_eq!(disk.read_dir(&dir).unwrap().len(), 1);
    one.transport.stop();
}

/// Raft believed in such a snapshot, and the member could neither go on without its database nor start again.
#[test]
fn a_snapshot_without_its_database_is_dropped() {
    let (one, two) = (Node::new(1), Node::new(2));
    for (kind, index) in [(MessageType::MsgSnap, 5), (MessageType::MsgVote, 6)] {
        one.transport.accept(two.message(&one, kind, index), 1).unwrap();
    }
    assert_eq!(one.messages(1)[0].index(), 6);
    one.transport.stop();
    two.transport.stop();
}
