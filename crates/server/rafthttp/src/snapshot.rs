//! Sends databases between members: `POST /raft/snapshot` with a message and its length, followed by the
//! database file.
//!
//! Neither side holds more than a few pieces of the file. The receiver writes it under a preliminary name.
//! Only a file that has arrived in full, and is as new as the message says, gets its final name, durably, before
//! raft is told of the snapshot.

use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use ::transport::http::client;
use ::transport::http::response::field;
use api::raftpb::{Message, MessageType};
use axum::body::Body;
use axum::http::{HeaderValue, Method, StatusCode, header};
use bytes::{Bytes, BytesMut};
use disk::Disk;
use gotext::quantity;
use http_body_util::BodyExt;
use hyper::body::{Frame, SizeHint};
use mvcc::schema::{self, Bucket};
use prost::Message as _;
use snapcopy::WriteBack;
use telemetry::logging::{Field, Logger};
use tokio::sync::mpsc;
use wal::snap::ReceivedDb;

use super::codec::{self, snapshot_head};
use super::peer::Peer;
use super::pipeline;
use super::transport::{Inner, kind_name};

/// Bytes of the file in one piece.
const PIECE: usize = 256 << 10;
/// Most pieces that wait between the file and the connection.
pub(super) const PIECES: usize = 4;
/// Largest length that the message at the head may claim, as in etcd.
const HEAD_MAX: u64 = 64 << 20;
/// Most received databases that may wait to be installed; none of them is removed before. A member that is
/// busy for long, or whose log has no room, is sent another one from time to time.
pub(super) const RECEIVED_MAX: usize = 16;
/// Longest time that a sender or receiver may make no progress: its disk may be busy.
pub(super) const STALL: Duration = Duration::from_secs(60);
/// Longest wait for the answer, in addition to the time that the database needs. The receiver syncs the file
/// before it answers.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(600);
/// Longest wait for the body of the answer, as in etcd, and its most bytes.
const ANSWER_BODY_TIMEOUT: Duration = Duration::from_secs(5);
const ANSWER_MAX: usize = 64 << 10;
/// How many bytes of a database are sent in a second, and the shortest time that is worth a log line, as in etcd.
const USUAL_RATE: u64 = 100 << 20;
const USUAL_TIME_MIN: Duration = Duration::from_secs(30);

/// The body of a request whose pieces another thread reads.
pub(super) struct Pieces {
    pub(super) pieces: mpsc::Receiver<Result<Bytes, std::io::Error>>,
    /// Bytes that are still to come. Their number is sent first, so that a receiver without room need not
    /// take any of them.
    pub(super) left: u64,
}

impl hyper::body::Body for Pieces {
    type Data = Bytes;
    type Error = std::io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, std::io::Error>>> {
        let piece = std::task::ready!(self.pieces.poll_recv(cx));
        if let Some(Ok(bytes)) = &piece {
            self.left = self.left.saturating_sub(bytes.len() as u64);
        }
        Poll::Ready(piece.map(|bytes| bytes.map(Frame::data)))
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.left)
    }
}

/// How long it usually takes at most to send a database.
pub fn usual_time(bytes: u64) -> Duration {
    Duration::from_secs(bytes / USUAL_RATE).max(USUAL_TIME_MIN)
}

/// Waits until a database is sent, and logs after each `usual` time that it still is. Until then the file keeps every
/// page that the receiver has not got, and grows with each write.
pub async fn say_slow<T>(
    logger: &Logger,
    bytes: u64,
    usual: Duration,
    sending: impl Future<Output = T>,
) -> T {
    let start = Instant::now();
    tokio::pin!(sending);
    loop {
        match tokio::time::timeout(usual, &mut sending).await {
            Ok(sent) => return sent,
            Err(_) => logger.warn(
                "snapshotting taking too long to transfer",
                &[
                    ("taking", start.elapsed().into()),
                    ("bytes", bytes.into()),
                    ("size", quantity::bytes(bytes).into()),
                ],
            ),
        }
    }
}

/// Sends a database, and tells the member thread whether that succeeded. Ends when this member no longer leads.
pub(super) async fn send(inner: Arc<Inner>, peer: Arc<Peer>, message: Message, database: bolt::View) {
    let start = Instant::now();
    let metadata = message.snapshot.as_ref().and_then(|snapshot| snapshot.metadata.as_ref());
    let index = metadata.map_or(0, api::raftpb::SnapshotMetadata::index);
    let size = database.stream_len();
    let bytes = message.encoded_len() as u64 + size;
    let mut fields: Vec<Field<'static>> = vec![
        ("snapshot-index", index.into()),
        ("remote-peer-id", peer.field()),
        ("bytes", bytes.into()),
        ("size", quantity::bytes(bytes).into()),
    ];
    let ends = [("from", inner.field()), ("to", peer.field())];
    let merged = [&ends, &fields[2..]].concat();
    inner.logger.info("sending merged snapshot", &merged);
    inner.logger.info("sending database snapshot", &fields);
    let counts = &peer.counts.snapshots_sent;
    counts.inflight.add(1);
    let posted = post(&inner, &peer, &message, database);
    let mut is_void = false;
    let sent = tokio::select! {
        () = peer.stopped() => Err("context canceled".to_string()),
        // Its receiver takes nothing from a former leader, and gets the database of the next one.
        () = inner.deposed(message.term()) => {
            is_void = true;
            Err("this member is no longer the leader".to_string())
        }
        sent = say_slow(&inner.logger, size, usual_time(size), posted) => sent,
    };
    counts.inflight.add(-1);
    counts.ended(sent.is_ok(), start.elapsed());
    match sent {
        Ok(()) => {
            peer.activate(&inner);
            peer.counts.sent_bytes.add(bytes);
            inner.logger.info("sent database snapshot", &fields);
            inner.snapshot_done(peer.id, true);
        }
        Err(why) => {
            fields.push(("error", (&why).into()));
            inner.logger.warn("failed to send database snapshot", &fields);
            peer.counts.sent_failures.add(1);
            // If this member leads again by now, raft waits for the end of another one.
            if !is_void {
                peer.request_failed(&inner, "sendMsgSnap", "post", &why);
                inner.unreachable(peer.id);
                inner.snapshot_done(peer.id, false);
            }
        }
    }
    inner.logger.info("sent merged snapshot", &[&merged[..], &[("took", start.elapsed().into())]].concat());
}

async fn post(
    inner: &Arc<Inner>,
    peer: &Peer,
    message: &Message,
    database: bolt::View,
) -> Result<(), String> {
    let url = peer.urls.lock().pick().ok_or("the peer has no address")?;
    let (tell, pieces) = mpsc::channel(PIECES);
    let timeout = ANSWER_TIMEOUT + pipeline::time_for(database.stream_len());
    let mut head = BytesMut::new();
    codec::put_message(message, &mut head);
    let head = head.freeze();
    let left = head.len() as u64 + database.stream_len();
    let logger = inner.logger.clone();
    // This ends when the receiver of the channel has been dropped.
    drop(tokio::task::spawn_blocking(move || {
        let (sent, result) = read(&database, head, &tell);
        let size = ("size", quantity::bytes(sent).into());
        match result {
            Ok(()) => logger.info("sent database snapshot to writer", &[("bytes", sent.into()), size]),
            Err(why) => {
                logger.warn("failed to send database snapshot to writer", &[size, ("error", why.into())]);
            }
        }
    }));
    let mut request =
        client::request(Method::POST, &url, "/raft/snapshot", Body::new(Pieces { pieces, left }));
    inner.identity.sign(request.headers_mut());
    request.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
    let answered = async {
        let response = inner.dialer.patient(STALL).request(&url, request, timeout).await?;
        let (head, body) = response.into_parts();
        let text = client::whole(body, ANSWER_MAX, ANSWER_BODY_TIMEOUT).await?;
        let cluster = field(&head.headers, "x-etcd-cluster-id");
        pipeline::check(inner, peer, (&url, "/raft/snapshot"), head.status, cluster, &text)
    };
    let answered = answered.await;
    if answered.is_err() {
        peer.urls.lock().unreachable(&url);
    }
    answered
}

/// Sends the head, and then the file piece by piece, as fast as the connection takes them. Returns how many
/// bytes of the file were sent.
pub(super) fn read(
    database: &bolt::View,
    head: Bytes,
    tell: &mpsc::Sender<Result<Bytes, std::io::Error>>,
) -> (u64, Result<(), String>) {
    let closed = |_| "io: read/write on closed pipe".to_string();
    let mut sent = tell.blocking_send(Ok(head)).map_err(closed);
    let mut offset = 0;
    while sent.is_ok() && offset < database.stream_len() {
        let mut piece = vec![0; PIECE];
        sent = match database.read_chunk(offset, &mut piece) {
            Ok(len) => {
                piece.truncate(len);
                let sent = tell.blocking_send(Ok(piece.into())).map_err(closed);
                offset += if sent.is_ok() { len as u64 } else { 0 };
                sent
            }
            Err(error) => {
                let why = error.to_string();
                // The connection breaks with this error, unless it is gone already.
                let _gone = tell.blocking_send(Err(std::io::Error::other(why.clone())));
                Err(why)
            }
        };
    }
    (offset, sent)
}

/// Why a snapshot was not taken: the answer to its sender.
pub type Refusal = (StatusCode, String);

/// Where received databases go.
#[derive(Clone)]
pub struct Place {
    pub disk: Arc<dyn Disk>,
    pub dir: PathBuf,
    /// The directory of this member's log.
    pub log: PathBuf,
    /// The last entry that this member has applied.
    pub applied: u64,
    /// How many bytes follow, if the sender says so. Members running etcd do not.
    pub length: Option<u64>,
}

impl Place {
    /// The length of the database, if it does not fit beside the present one.
    fn too_long(&self) -> Option<u64> {
        // If the file system cannot report its free space, writing the database will show whether it fits.
        let free = self.disk.free_bytes(&self.dir);
        self.length.filter(|length| free.is_ok_and(|free| free <= *length))
    }
}

/// Takes a snapshot from the body of a request: saves the database, then hands the message to the member
/// thread.
pub async fn receive(inner: &Inner, place: Place, mut body: Body) -> Result<(), Refusal> {
    let start = Instant::now();
    let mut buffer = BytesMut::new();
    let message = match head(&mut body, &mut buffer).await {
        Ok(message) => message,
        Err(why) => {
            let nobody = ("remote-snapshot-sender-id", "0".into());
            let fields = [("local-member-id", inner.field()), nobody, ("error", (&why).into())];
            inner.logger.warn("failed to decode Raft message", &fields);
            inner.counts.of(0).snapshots_received.failed.add(1);
            return Err((StatusCode::BAD_REQUEST, format!("failed to decode raft message ({why})\n")));
        }
    };
    let counts = inner.counts.of(message.from());
    let received = &counts.snapshots_received;
    let sender = api::ids::hex(message.from()).to_string();
    let who = [("local-member-id", inner.field()), ("remote-snapshot-sender-id", (&sender).into())];
    if message.r#type.unwrap_or(0) != MessageType::MsgSnap as i32 {
        let mut fields = who.to_vec();
        fields.push(("message-type", kind_name(&message).into()));
        inner.logger.warn("unexpected Raft message type", &fields);
        received.failed.add(1);
        return Err((StatusCode::BAD_REQUEST, "wrong raft message type\n".into()));
    }
    received.inflight.add(1);
    let taken = take(inner, place, &who, message, (body, buffer), start).await;
    received.inflight.add(-1);
    received.ended(taken.is_ok(), start.elapsed());
    taken
}

/// Handles what follows the head.
async fn take(
    inner: &Inner,
    place: Place,
    who: &[Field<'static>],
    message: Message,
    rest: (Body, BytesMut),
    start: Instant,
) -> Result<(), Refusal> {
    let metadata = message.snapshot.as_ref().and_then(|snapshot| snapshot.metadata.as_ref());
    let index = metadata.map_or(0, api::raftpb::SnapshotMetadata::index);
    let size = message.encoded_len() as u64;
    let mut fields = who.to_vec();
    fields.push(("incoming-snapshot-index", index.into()));
    let mut begun = fields.clone();
    begun.push(("incoming-snapshot-message-size-bytes", size.into()));
    begun.push(("incoming-snapshot-message-size", quantity::bytes(size).into()));
    inner.logger.info("receiving database snapshot", &begun);
    if let Err(why) = inner.check(&message) {
        fields.push(("error", why.to_string().into()));
        inner.logger.warn("failed to process Raft message", &fields);
        return Err((StatusCode::INTERNAL_SERVER_ERROR, format!("failed to process raft message ({why})\n")));
    }
    let saved = match index {
        0 => Err("the snapshot has no index".to_string()),
        _ => match inner.snapshots_in.try_acquire() {
            Ok(_permit) => save_if_it_fits(inner, place, index, rest).await,
            Err(_) => Err("too many concurrent snapshot transfers".to_string()),
        },
    };
    let bytes = match saved {
        Ok(bytes) => bytes,
        Err(why) => {
            fields.push(("error", (&why).into()));
            inner.logger.warn("failed to save incoming database snapshot", &fields);
            return Err((StatusCode::INTERNAL_SERVER_ERROR, format!("failed to save KV snapshot ({why})\n")));
        }
    };
    let took = quantity::duration(start.elapsed());
    fields.push(("incoming-snapshot-size-bytes", bytes.into()));
    fields.push(("incoming-snapshot-size", quantity::bytes(bytes).into()));
    fields.push(("download-took", took.into()));
    inner.logger.info("received and saved database snapshot", &fields);
    inner.counts.of(message.from()).received_bytes.add(size + bytes);
    inner.snapshot_received(message);
    Ok(())
}

async fn save_if_it_fits(
    inner: &Inner,
    place: Place,
    index: u64,
    rest: (Body, BytesMut),
) -> Result<u64, String> {
    if !inner.received.begin(&place, index, &inner.logger).await {
        return Err(format!("{RECEIVED_MAX} received snapshots are already waiting to be installed"));
    }
    let saved = match place.too_long() {
        Some(length) => {
            inner.no_room_for(length);
            Err("no space left on device".to_string())
        }
        None => save(inner, place, index, rest).await,
    };
    if saved.is_err() {
        inner.received.decided(index, false);
    }
    saved
}

/// Reads up to the end of the head; what lies beyond it stays in the buffer.
async fn head(body: &mut Body, buffer: &mut BytesMut) -> Result<Message, String> {
    loop {
        if let Some(message) = snapshot_head(buffer, HEAD_MAX).map_err(|malformed| malformed.to_string())? {
            return Ok(message);
        }
        match next(body).await {
            Ok(Some(bytes)) => buffer.extend_from_slice(&bytes),
            _ if buffer.is_empty() => return Err("EOF".into()),
            _ => return Err("unexpected EOF".into()),
        }
    }
}

/// The next bytes; `None` at the proper end.
pub(super) async fn next(body: &mut Body) -> Result<Option<Bytes>, String> {
    loop {
        match tokio::time::timeout(STALL, body.frame()).await {
            Err(_) => return Err("i/o timeout".into()),
            Ok(None) => return Ok(None),
            Ok(Some(Err(_))) => return Err("unexpected EOF".into()),
            Ok(Some(Ok(frame))) => {
                if let Ok(bytes) = frame.into_data() {
                    return Ok(Some(bytes));
                }
            }
        }
    }
}

/// A part of the file on its way to the thread that writes it. A file without [`Part::End`] is incomplete and
/// is dropped.
enum Part {
    Bytes(Bytes),
    End,
}

async fn save(
    inner: &Inner,
    place: Place,
    index: u64,
    (mut body, buffer): (Body, BytesMut),
) -> Result<u64, String> {
    let (tell, parts) = mpsc::channel(PIECES);
    let (logger, counts) = (inner.logger.clone(), inner.counts.clone());
    let needed_bytes = place.disk.free_bytes(&place.dir).unwrap_or(0).max(place.length.unwrap_or(0));
    let writer = tokio::task::spawn_blocking(move || {
        let start = Instant::now();
        let (path, bytes, fsync) = write(&place, index, parts)?;
        counts.db_fsync.observe(fsync);
        counts.db_save.observe(start.elapsed());
        let path = path.display().to_string();
        let fields =
            [("path", path.into()), ("bytes", bytes.into()), ("size", quantity::bytes(bytes).into())];
        logger.info("saved database snapshot to disk", &fields);
        Ok(bytes)
    });
    let mut piece = Some(buffer.freeze());
    let mut broken = None;
    while let Some(bytes) = piece.take() {
        if tell.send(Part::Bytes(bytes)).await.is_err() {
            break;
        }
        match next(&mut body).await {
            Ok(more) => piece = more,
            Err(why) => broken = Some(why),
        }
    }
    if broken.is_none() {
        // This fails only if the writer has failed, which returns its own error.
        let _gone = tell.send(Part::End).await;
    }
    drop(tell);
    let written = writer.await.map_err(|_| "the snapshot writer stopped unexpectedly".to_string())?;
    let written = written.map_err(|error| match error {
        FillError::Transfer(why) => why,
        FillError::Disk(error) => {
            // Upstream etcd announces no length, so only the attempt shows that its database needs more than is free.
            if error.is_no_space() {
                inner.no_room_for(needed_bytes);
            }
            error.to_string()
        }
    });
    broken.map_or(written, Err)
}

/// Writes the parts that arrive. Returns the path, the length, and how long the sync took.
fn write(
    place: &Place,
    index: u64,
    mut parts: mpsc::Receiver<Part>,
) -> Result<(PathBuf, u64, Duration), FillError> {
    let mut file = ReceivedDb::create(&*place.disk, &place.dir).map_err(FillError::Disk)?;
    let next = || match parts.blocking_recv() {
        Some(Part::Bytes(bytes)) => Ok(Some(bytes)),
        Some(Part::End) => Ok(None),
        None => Err("unexpected EOF".into()),
    };
    fill(&mut file, next)?;
    check_index(&*place.disk, file.path(), index).map_err(FillError::Transfer)?;
    let (bytes, start) = (file.len(), Instant::now());
    let path = file.finish(index).map_err(FillError::Disk)?;
    Ok((path, bytes, start.elapsed()))
}

/// Why a database was not received.
#[derive(Debug)]
pub enum FillError {
    /// The connection failed, or has delivered another database.
    Transfer(String),
    /// The file cannot be written.
    Disk(wal::Error),
}

/// Writes the pieces of a database until `next` returns `None`. The device gets them meanwhile.
pub fn fill(
    file: &mut ReceivedDb<'_>,
    mut next: impl FnMut() -> Result<Option<Bytes>, String>,
) -> Result<(), FillError> {
    let failed = |error: disk::Error| FillError::Disk(error.into());
    let mut write_back = WriteBack::start(file.file()).map_err(failed)?;
    while let Some(bytes) = next().map_err(FillError::Transfer)? {
        file.write(&bytes).map_err(FillError::Disk)?;
        write_back.advance_to(file.len()).map_err(failed)?;
    }
    write_back.finish().map_err(failed)
}

/// Refuses a database that is not that of its snapshot. Its sender tries again a little later.
///
/// After a start, etcd goes through the entries since its last snapshot, although its database holds them. If it
/// leads by then, it sends that database under the index of the entry that it has just reached. The receiver's log
/// would begin there and lack what its database has applied, and the member could not go on. With 3.5.3 and 3.5.4
/// the database can also seem older than its snapshot, because they do not count every last entry.
fn check_index(disk: &dyn Disk, path: &Path, index: u64) -> Result<(), String> {
    let value = bolt::read_value(disk, path, Bucket::Meta.name(), schema::CONSISTENT_INDEX);
    match value.ok().flatten().and_then(|value| schema::read_u64(&value)) {
        Some(at) if at != index => {
            Err(format!("the database is at index {at}, but its snapshot is at index {index}"))
        }
        _ => Ok(()),
    }
}
