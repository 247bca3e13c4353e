//! Parsers of what clients, other members and name servers send.

use api::etcdserverpb as pb;
use api::raftpb::{Entry, Message as RaftMessage, MessageType};
use bytes::{Bytes, BytesMut};
use etcdserver::apply::request::{DeleteRange, Envelope, Put, Range, Txn};
use grpc::{Connection, Kind, Metadata, Method, Plain, PlainRequest, Replies, Settings, Sink};
use prost::Message;

use crate::srv;

/// The codec of streams between members. It is part of the crate `etcd`, which is a program and cannot be a
/// dependency.
#[path = "../../../crates/server/rafthttp/src/codec.rs"]
#[allow(dead_code, unreachable_pub, reason = "the members' own use of it is elsewhere")]
mod codec;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// A server that answers everything at once.
struct Server;

impl Sink for Server {
    fn method(&mut self, path: &[u8]) -> Option<Method> {
        let kind = match path {
            b"/t.T/Unary" => Kind::Unary,
            b"/t.T/List" => Kind::ServerStream,
            b"/t.T/Bidi" => Kind::BidiStream,
            _ => return None,
        };
        Some(Method { id: 1, kind })
    }

    fn has_service(&mut self, service: &[u8]) -> bool {
        service == b"t.T"
    }

    fn on_unary(&mut self, replies: &mut Replies, call: u32, _: u16, _: &Metadata, message: &[u8]) {
        replies.reply(call, |out| out.extend_from_slice(message));
    }

    fn on_open(&mut self, _: &mut Replies, _: u32, _: u16, _: &Metadata) {}

    fn on_message(&mut self, replies: &mut Replies, call: u32, _: u16, message: &[u8]) {
        replies.send(call, |out| out.extend_from_slice(message));
    }

    fn on_half_close(&mut self, replies: &mut Replies, call: u32) {
        replies.finish(call, 0, "");
    }

    fn on_cancelled(&mut self, replies: &mut Replies, call: u32) {
        assert!(!replies.is_open(call), "a call that was cancelled takes no answer");
    }

    fn on_plain(&mut self, replies: &mut Replies, call: u32, request: &PlainRequest<'_>) {
        replies.plain_reply(call, 200, &[("x", "y")], Bytes::copy_from_slice(request.body));
    }
}

fn serve(bytes: &[u8]) {
    let mut connection = Connection::new(Settings { plain: Plain::Also, ..Settings::default() }, 1_000);
    let mut at = 0;
    // The bytes arrive in pieces of growing length.
    for nth in 1.. {
        let end = (at + 16 * nth).min(bytes.len());
        match connection.receive(1_000 + nth as u64, &bytes[at..end], &mut Server) {
            Ok(used) if end == bytes.len() && used == 0 => break,
            Ok(used) => at += used,
            Err(_) => break,
        }
        if at == bytes.len() {
            break;
        }
        connection.compress();
        connection.output().take_all();
    }
}

/// HTTP/2: everything that a client sends after the preface.
pub(crate) fn http2(input: &[u8]) {
    serve(&[PREFACE, input].concat());
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let mut out = (payload.len() as u32).to_be_bytes()[1..].to_vec();
    out.extend([kind, flags]);
    out.extend(stream.to_be_bytes());
    out.extend(payload);
    out
}

/// The header block of a call of `/t.T/Unary`: `POST` and `http` from the static table, then literals without
/// Huffman coding.
fn head() -> Vec<u8> {
    let mut block = vec![0x83, 0x86];
    for (name, value) in [
        (":path", "/t.T/Unary"),
        (":authority", "x"),
        ("content-type", "application/grpc"),
        ("te", "trailers"),
        ("grpc-timeout", "5S"),
    ] {
        block.push(0x40);
        for text in [name, value] {
            block.push(text.len() as u8);
            block.extend(text.as_bytes());
        }
    }
    block
}

pub(crate) fn http2_seeds() -> Vec<Vec<u8>> {
    let call = [
        frame(4, 0, 0, &[0, 3, 0, 0, 0, 100]),
        frame(1, 4, 1, &head()),
        frame(0, 1, 1, &[0, 0, 0, 0, 2, b'h', b'i']),
        frame(8, 0, 0, &[0, 1, 0, 0]),
        frame(6, 0, 0, &[1; 8]),
        frame(3, 0, 1, &[0, 0, 0, 8]),
        frame(7, 0, 0, &[0; 8]),
    ];
    vec![call.concat()]
}

/// Header compression. The input is a series of header blocks, each after its length. They share one dynamic
/// table.
pub(crate) fn hpack(input: &[u8]) {
    let mut bytes = [PREFACE, &frame(4, 0, 0, &[])].concat();
    let (mut rest, mut stream) = (input, 1);
    while let [len, after @ ..] = rest {
        let (block, next) = after.split_at(usize::from(*len).min(after.len()));
        bytes.extend(frame(1, 5, stream, block));
        (rest, stream) = (next, stream + 2);
    }
    serve(&bytes);
}

pub(crate) fn hpack_seeds() -> Vec<Vec<u8>> {
    let head = head();
    let again =
        [0x83, 0x86, 0xc2, 0xc1, 0xc0, 0xbf, 0xbe, 0x20, 0x3f, 0x61, 0x82, 0x41, 0x83, 0xf1, 0xe3, 0xc2];
    vec![[&[head.len() as u8][..], &head, &[again.len() as u8], &again].concat()]
}

/// Both kinds of streams between members, and the head of a snapshot. It must not matter whether a stream
/// arrives as a whole or in two parts.
pub(crate) fn peer(input: &[u8]) {
    let read = |mut decoder: codec::Decoder, pieces: &[&[u8]]| {
        let mut messages = Vec::new();
        for piece in pieces {
            decoder.feed(piece);
            loop {
                match decoder.next() {
                    Ok(Some(message)) => messages.push(message),
                    Ok(None) => break,
                    Err(_) => return messages,
                }
            }
        }
        messages
    };
    let parts = input.split_at(input.len() / 2);
    let parts = [parts.0, parts.1];
    assert_eq!(read(codec::Decoder::message(), &[input]), read(codec::Decoder::message(), &parts));
    assert_eq!(read(codec::Decoder::append(1, 2), &[input]), read(codec::Decoder::append(1, 2), &parts));
    drop(codec::snapshot_head(&mut BytesMut::from(input), 64 << 20));
}

pub(crate) fn peer_seeds() -> Vec<Vec<u8>> {
    let entry = Entry { index: Some(4), term: Some(2), data: Some("data".into()), ..Entry::default() };
    let message = RaftMessage {
        r#type: Some(MessageType::MsgApp as i32),
        to: Some(1),
        from: Some(2),
        term: Some(2),
        log_term: Some(2),
        index: Some(3),
        entries: vec![entry.clone()],
        commit: Some(3),
        ..RaftMessage::default()
    };
    let framed = |bytes: Vec<u8>| [&(bytes.len() as u64).to_be_bytes()[..], &bytes].concat();
    let full = framed(message.encode_to_vec());
    let short =
        [&[1][..], &1_u64.to_be_bytes(), &framed(entry.encode_to_vec()), &4_u64.to_be_bytes()].concat();
    vec![full.clone(), [&[0, 2][..], &full, &short, &[0]].concat()]
}

/// The answer of a name server to a question for SRV records.
pub(crate) fn dns(input: &[u8]) {
    for record in srv::read(input).into_iter().flatten() {
        assert!(record.target.len() <= 3 * 256, "a name has an end");
    }
}

pub(crate) fn dns_seeds() -> Vec<Vec<u8>> {
    let mut answer = srv::question();
    // The question becomes an answer: without its additional record, and with one SRV record.
    answer.truncate(answer.len() - 11);
    answer[2..4].copy_from_slice(&0x8180_u16.to_be_bytes());
    answer[6..8].copy_from_slice(&1_u16.to_be_bytes());
    answer[10..12].copy_from_slice(&0_u16.to_be_bytes());
    answer.extend([0xc0, 12, 0, 33, 0, 1, 0, 0, 0, 60, 0, 10, 0, 1, 0, 2, 9, 75, 1, b'a', 0xc0, 12]);
    vec![answer]
}

/// Requests. The parser that reads them in place must agree with the decoded message.
pub(crate) fn request(input: &[u8]) {
    let _read = Envelope::parse(input);
    if let Ok(message) = pb::PutRequest::decode(input) {
        let put = Put::parse(input).expect("it is a message");
        assert_eq!((put.key, put.value, put.lease), (&message.key[..], &message.value[..], message.lease));
        assert_eq!(
            (put.prev_kv, put.ignore_value, put.ignore_lease),
            (message.prev_kv, message.ignore_value, message.ignore_lease)
        );
    }
    if let Ok(message) = pb::RangeRequest::decode(input) {
        let range = Range::parse(input).expect("it is a message");
        assert_eq!((range.key, range.end), (&message.key[..], &message.range_end[..]));
        assert_eq!((range.limit, range.revision), (message.limit, message.revision));
        assert_eq!((range.order, range.target), (message.sort_order, message.sort_target));
    }
    if let Ok(message) = pb::DeleteRangeRequest::decode(input) {
        let delete = DeleteRange::parse(input).expect("it is a message");
        assert_eq!((delete.key, delete.end), (&message.key[..], &message.range_end[..]));
    }
    if let Ok(message) = pb::TxnRequest::decode(input) {
        let txn = Txn::parse(input).expect("it is a message");
        assert_eq!(
            (txn.compares.len(), txn.success.len(), txn.failure.len()),
            (message.compare.len(), message.success.len(), message.failure.len())
        );
        let _cost = (etcdserver::apply::quota::txn_cost(&txn), txn.is_serializable());
    }
}

pub(crate) fn request_seeds() -> Vec<Vec<u8>> {
    let put =
        pb::PutRequest { key: "k".into(), value: "v".into(), lease: 5, prev_kv: true, ..Default::default() };
    let range = pb::RangeRequest { key: "a".into(), range_end: "b".into(), limit: 5, ..Default::default() };
    let operation = |request| pb::RequestOp { request: Some(request) };
    let txn = pb::TxnRequest {
        compare: vec![pb::Compare { key: "k".into(), ..Default::default() }],
        success: vec![operation(pb::request_op::Request::RequestPut(put.clone()))],
        failure: vec![operation(pb::request_op::Request::RequestRange(range.clone()))],
    };
    let header = Some(pb::RequestHeader { id: 9, username: "root".into(), auth_revision: 3 });
    let entry = pb::InternalRaftRequest { header, txn: Some(txn.clone()), ..Default::default() };
    vec![put.encode_to_vec(), range.encode_to_vec(), txn.encode_to_vec(), entry.encode_to_vec()]
}
