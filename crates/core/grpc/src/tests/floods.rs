//! Malicious clients: memory stays bounded, and floods end the connection.

use super::*;
use crate::Reason;
use crate::limits::*;

/// Sends up to `n` frames without reading anything. Stops when the server pauses or ends the connection.
/// Returns the error, if any, and the largest amount of memory in between.
fn flood(p: &mut Pair, n: usize, mut frame: impl FnMut(usize) -> Vec<u8>) -> (Option<Error>, usize) {
    let mut most = 0;
    for i in 0..n {
        if let Err(e) = p.try_send(&frame(i)) {
            return (Some(e), most);
        }
        most = most.max(p.c.footprint());
        if !p.c.wants_input() {
            // The server would stop reading the socket, so further input stays in the kernel.
            return (None, most);
        }
    }
    (None, most)
}

fn calm(result: (Option<Error>, usize), bound: usize) {
    let error = result.0.expect("the flood must end the connection");
    assert_eq!(error.reason(), Reason::EnhanceYourCalm);
    assert!(result.1 < bound, "{} bytes", result.1);
}

#[test]
fn rapid_resets_end_the_connection() {
    let mut p = Pair::new(Settings::default());
    let head = grpc_block("/t.T/Later", &[]);
    let result = flood(&mut p, 1_000_000, |i| {
        let id = 2 * i as u32 + 1;
        let mut f = raw_frame(kind::HEADERS, 4, id, &head);
        f.extend(raw_frame(kind::DATA, 1, id, &prefixed(b"x")));
        f.extend(raw_frame(kind::RST_STREAM, 0, id, &[0, 0, 0, 8]));
        f
    });
    calm(result, 100_000);
    // Every call that the sink knew of was cancelled, except the last one.
    let cancelled = p.server.told.iter().filter(|t| matches!(t, Told::Cancelled(_))).count();
    assert_eq!(p.server.told.len(), 2 * cancelled + 1);
    p.c.abandon(&mut p.server);
    assert!(matches!(p.server.told.last(), Some(Told::Cancelled(_))));
}

#[test]
fn resets_provoked_by_bad_frames_end_the_connection() {
    let mut p = Pair::new(Settings::default());
    p.server.quiet = true;
    let head = grpc_block("/t.T/Later", &[]);
    let result = flood(&mut p, 1_000_000, |i| {
        let id = 2 * i as u32 + 1;
        let mut f = raw_frame(kind::HEADERS, 4, id, &head);
        f.extend(raw_frame(kind::DATA, 1, id, &prefixed(b"x")));
        f.extend(raw_frame(kind::WINDOW_UPDATE, 0, id, &[0; 4]));
        f
    });
    calm(result, 2 * OUTPUT_PAUSE_BYTES);
}

#[test]
fn cancelling_old_streams_is_not_a_flood() {
    let mut p = Pair::new(Settings::default());
    for round in 0..3 {
        let ids = (0..10_000u32).map(|i| (round * 10_000 + i) * 2 + 1);
        for id in ids.clone() {
            p.head(id, "/t.T/Bidi", &[], false);
        }
        p.now += 2000;
        for id in ids {
            p.frame(kind::RST_STREAM, 0, id, &[0, 0, 0, 8]);
        }
    }
    assert_eq!(p.c.replies().open_calls(), 0);
}

/// Rust's clients send the end of a request in a frame of its own, and take turns between their calls. Those with
/// thousands of calls at a time lost their connection for too many resets.
#[test]
fn ends_that_come_after_the_answers_are_not_a_flood() {
    let mut p = Pair::new(Settings::default());
    p.server.quiet = true;
    p.frame(kind::WINDOW_UPDATE, 0, 0, &[0x7f, 0, 0, 0]);
    for round in 0..30 {
        let ids = (0..2000u32).map(|i| (round * 2000 + i) * 2 + 1);
        ids.clone().for_each(|id| p.head(id, "/t.T/Unary", &[], false));
        ids.clone().for_each(|id| p.message(id, b"x", false));
        ids.for_each(|id| p.frame(kind::DATA, 1, id, &[]));
        p.c.output().take_all();
    }
    assert_eq!(p.c.replies().open_calls(), 0);
    // Each end is expected once.
    let again = |i: usize| raw_frame(kind::DATA, 1, (i as u32 % 60_000) * 2 + 1, &[]);
    calm(flood(&mut p, 1 << 20, again), 2 * OUTPUT_PAUSE_BYTES);
}

#[test]
fn floods_of_frames_without_effect_end_the_connection() {
    calm(
        flood(&mut Pair::new(Settings::default()), 1 << 20, |_| raw_frame(kind::SETTINGS, 0, 0, &[])),
        50_000,
    );
    let ping = raw_frame(kind::PING, 0, 0, &[0; 8]);
    calm(flood(&mut Pair::new(Settings::default()), 1 << 20, |_| ping.clone()), 50_000);
    let priority = raw_frame(kind::PRIORITY, 0, 7, &[0, 0, 0, 1, 9]);
    calm(flood(&mut Pair::new(Settings::default()), 1 << 20, |_| priority.clone()), 50_000);
    calm(flood(&mut Pair::new(Settings::default()), 1 << 20, |_| raw_frame(77, 0, 0, &[])), 50_000);
    calm(
        flood(&mut Pair::new(Settings::default()), 1 << 20, |_| raw_frame(kind::PING, 1, 0, &[0; 8])),
        50_000,
    );
    let mut p = Pair::new(Settings::default());
    p.head(1, "/t.T/Bidi", &[], false);
    calm(flood(&mut p, 1 << 20, |_| raw_frame(kind::DATA, 0, 1, &[])), 50_000);
    let mut p = Pair::new(Settings::default());
    p.frame(kind::HEADERS, 0, 1, b"\x82");
    calm(flood(&mut p, 1 << 20, |_| raw_frame(kind::CONTINUATION, 0, 1, &[])), 50_000);
    let mut p = Pair::new(Settings::default());
    p.call(1, "/t.T/Unary", b"");
    calm(flood(&mut p, 1 << 20, |_| raw_frame(kind::RST_STREAM, 0, 1, &[0; 4])), 50_000);
}

#[test]
fn header_bombs_are_refused() {
    // A header block that never ends.
    let mut p = Pair::new(Settings::default());
    p.frame(kind::HEADERS, 0, 1, b"\x82");
    let part = vec![0; 16_000];
    calm(flood(&mut p, 1 << 20, |_| raw_frame(kind::CONTINUATION, 0, 1, &part)), 1_000_000);
    // One large table entry that is referred to many times.
    let mut p = Pair::new(Settings::default());
    let mut bomb = grpc_block("/t.T/Unary", &[]);
    bomb.extend_from_slice(&[0x40, 1, b'x', 0x7f, 0xa1, 0x1e]);
    bomb.extend_from_slice(&[b'y'; 127 + 0x21 + (0x1e << 7)]);
    bomb.extend_from_slice(&[0xbe; 10_000]);
    p.frame(kind::HEADERS, 5, 1, &bomb);
    assert!(p.c.footprint() < 200_000);
    assert_eq!(p.take(1).reset, Some(Reason::FrameSize as u32));
    // The header table is still correct.
    let mut next = grpc_block("/t.T/Unary", &[]);
    next.push(0xbe);
    p.frame(kind::HEADERS, 4, 3, &next);
    p.message(3, b"", true);
    assert_eq!(p.take(3).status(), Some("0"));
    assert_eq!(p.server.meta.as_ref().unwrap().get("x").unwrap().len(), 127 + 0x21 + (0x1e << 7));
}

/// Header fields that refer to a long name or value in the table cost the client a byte or two each.
#[test]
fn long_entries_of_the_header_table_cannot_be_repeated_without_end() {
    let long = vec![b'y'; 4000];
    let mut entry = vec![0x40];
    crate::hpack::put_int(&mut entry, 0, 7, long.len());
    entry.extend_from_slice(&long);
    entry.push(0);
    let mut p = Pair::new(Settings::default());
    let first = [grpc_block("/t.T/Unary", &[]), entry].concat();
    p.frame(kind::HEADERS, 5, 1, &first);
    // Each literal takes its name from the table.
    let mut names = grpc_block("/t.T/Unary", &[]);
    (0..5000).for_each(|_| names.extend_from_slice(&[0x0f, 62 - 15, 0]));
    let error = p.try_frame(kind::HEADERS, 5, 3, &names).unwrap_err();
    assert_eq!(error.reason(), Reason::Compression);
}

/// Calls whose message never comes hold their header fields: a few bytes on the wire, and much in memory.
#[test]
fn header_fields_of_incomplete_calls_stay_bounded() {
    let mut p = Pair::new(Settings::default());
    let long = "y".repeat(3900);
    let mut bomb = grpc_block("/t.T/Later", &[]);
    let mut entry = block(&[("x", &long)]);
    entry[0] = 0x40;
    bomb.extend_from_slice(&entry);
    p.frame(kind::HEADERS, 4, 1, &bomb);
    let mut next = grpc_block("/t.T/Later", &[]);
    next.extend_from_slice(&[0xbe; 15]);
    for i in 1..5000 {
        p.frame(kind::HEADERS, 4, 2 * i + 1, &next);
        assert!(p.c.footprint() < 3 * PARTIAL_MAX_BYTES);
    }
    p.c.replies.streams.check();
    assert_eq!(p.take(9999).reset, Some(Reason::Refused as u32));
    // Those that were accepted go on, and then there is room again.
    for i in 0..p.c.replies().open_calls() as u32 {
        p.message(2 * i + 1, b"x", true);
        assert!(p.c.replies().reply(2 * i + 1, |_| {}));
    }
    assert_eq!((p.c.replies().open_calls(), p.c.replies.streams.partial), (0, 0));
    p.call(10_001, "/t.T/Unary", b"x");
    assert_eq!(p.take(10_001).status(), Some("0"));
}

/// The names of codecs stay for as long as their calls.
#[test]
fn content_types_of_open_streams_stay_bounded() {
    let mut p = Pair::new(Settings::default());
    let long = format!("application/grpc+{}", "y".repeat(3900));
    let mut entry = block(&[("content-type", &long)]);
    entry[0] = 0x40;
    let head =
        block(&[(":method", "POST"), (":scheme", "http"), (":path", "/t.T/Bidi"), (":authority", "a")]);
    p.frame(kind::HEADERS, 4, 1, &[&head[..], &entry].concat());
    let next = [&head[..], &[0xbe]].concat();
    for i in 1..50_000 {
        p.frame(kind::HEADERS, 4, 2 * i + 1, &next);
    }
    assert!(p.c.footprint() < 2 * PARTIAL_MAX_BYTES, "{} bytes", p.c.footprint());
    assert_eq!(p.take(99_999).reset, Some(Reason::Refused as u32));
    p.c.replies.streams.check();
}

/// One call stays open, so the table of streams keeps its length, but not the buffers of all slots.
#[test]
fn buffers_are_released_though_one_call_stays_open() {
    let mut p = Pair::new(Settings::default());
    p.frame(kind::WINDOW_UPDATE, 0, 0, &[1, 0, 0, 0]);
    let value = "v".repeat(1500);
    for i in 0..20_000 {
        p.head(2 * i + 1, "/t.T/Later", &[("x", &value)], false);
    }
    for i in 1..20_000 {
        p.message(2 * i + 1, b"x", true);
        p.c.replies().reply(2 * i + 1, |_| {});
        p.c.output().take_all();
    }
    assert_eq!(p.c.replies().open_calls(), 1);
    let bound = 20_000 * 400 + 1024 * 4096;
    assert!(p.c.footprint() < bound, "{} bytes", p.c.footprint());
}

/// Every value of such a frame once led to a look at every stream, and a frame has room for 2,730 of them.
#[test]
fn one_frame_of_settings_changes_the_windows_once() {
    let mut p = Pair::new(Settings::default());
    p.frame(kind::SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 0]);
    p.call(1, "/t.T/Unary", b"0123456789");
    let entries = |values: &[u32]| -> Vec<u8> {
        values.iter().flat_map(|v| [&[0, 4][..], &v.to_be_bytes()].concat()).collect()
    };
    p.frame(kind::SETTINGS, 0, 0, &entries(&[1000, 0, 1000, 7]));
    assert_eq!(p.c.replies.streams.looks.get(), 2);
    p.flush();
    assert_eq!((p.got[&1].data.len(), p.c.peer_stream_window), (7, 7));
    let slot = p.c.replies.streams.find(1).unwrap();
    assert_eq!(p.c.replies.streams.at(slot).send_window, 0);
    // A value in between that makes a window too large is an error, though the last one would not.
    p.frame(kind::WINDOW_UPDATE, 0, 1, &[0x7f, 0xff, 0xff, 0xf0]);
    let error = p.try_frame(kind::SETTINGS, 0, 0, &entries(&[100, 7])).unwrap_err();
    assert_eq!(error.reason(), Reason::FlowControl);
}

/// The client never opens its windows for the answers. New calls are refused once too many bytes of replies
/// are queued.
#[test]
fn unread_replies_are_bounded() {
    let mut p = Pair::new(Settings::default());
    p.server.quiet = true;
    p.frame(kind::SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 0]);
    // Eight of these answers reach the limit.
    let n: u32 = 64 << 20;
    for i in 0..20 {
        p.call(2 * i + 1, "/t.T/List", &n.to_be_bytes());
    }
    assert!(p.c.replies().queued_bytes() <= QUEUED_MAX_BYTES + n as usize + 100);
    assert_eq!(p.take(39).reset, Some(Reason::Refused as u32));
}

/// The server stops reading from a client that sends requests and never reads the answers.
#[test]
fn unwritten_output_pauses_the_input() {
    let mut p = Pair::new(Settings::default());
    p.server.quiet = true;
    p.frame(kind::SETTINGS, 0, 0, &[0, 4, 0x7f, 0xff, 0xff, 0xff]);
    p.frame(kind::WINDOW_UPDATE, 0, 0, &[0x7f, 0, 0, 0]);
    let head = grpc_block("/t.T/Unary", &[]);
    let body = prefixed(&[7; 1000]);
    let (error, most) = flood(&mut p, 1 << 20, |i| {
        let id = 2 * i as u32 + 1;
        [raw_frame(kind::HEADERS, 4, id, &head), raw_frame(kind::DATA, 1, id, &body)].concat()
    });
    assert_eq!(error, None);
    assert!(!p.c.wants_input() && most < 3 * OUTPUT_PAUSE_BYTES, "{most}");
    // The connection is only paused: the client's next request is served as soon as the socket takes output.
    let id = p.c.max_stream + 2;
    p.call(id, "/t.T/Unary", b"after");
    assert_eq!((p.c.max_stream, p.c.stopped_early()), (id - 2, true));
    assert_eq!(p.take(id).data, prefixed(b"after"));
    assert!(!p.c.stopped_early());
}

#[test]
fn incomplete_messages_stay_bounded() {
    let mut p = Pair::new(Settings { connection_window: 0x7fff_ffff, ..Settings::default() });
    let part = prefixed(&vec![0; 2 << 20])[..16_384].to_vec();
    let more = vec![0; 16_384];
    let mut refused = 0;
    for i in 0..200u32 {
        let id = 2 * i + 1;
        p.head(id, "/t.T/Unary", &[], false);
        p.frame(kind::DATA, 0, id, &part);
        for _ in 0..60 {
            p.frame(kind::DATA, 0, id, &more);
        }
        assert!(p.c.footprint() < 3 * PARTIAL_MAX_BYTES);
        refused += u32::from(p.take(id).status() == Some("8"));
    }
    assert!(refused > 60 && p.c.replies().streams.partial <= PARTIAL_MAX_BYTES);
}

#[test]
fn shared_pieces_of_paced_streams_are_left_to_their_producer() {
    let mut p = Pair::new(Settings::default());
    p.head(1, "/t.T/Bidi", &[], false);
    p.c.replies().pace(1);
    p.c.replies().send_pieces(1, [vec![0; 10].into(), vec![0; 1 << 20].into()]);
    assert!((15..300).contains(&p.c.replies().unsent().paced));
    p.c.output();
    let unsent = p.c.replies().unsent();
    assert!(unsent.paced < 100 && unsent.other < 200 && unsent.shared_output > 60_000, "{unsent:?}");
    assert_eq!(p.c.replies().paced_streams().map(|stream| stream.sent).sum::<u64>(), 65_535);
    p.c.replies().evict(1, "");
    p.c.output().take_all();
    assert_eq!(p.c.replies().unsent(), crate::Unsent::default());
}

#[test]
fn tiny_windows_end_the_connection() {
    let mut p = Pair::new(Settings::default());
    p.frame(kind::SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 1]);
    p.call(1, "/t.T/List", &100_000u32.to_be_bytes());
    let mut error = None;
    for _ in 0..100_000 {
        p.c.output().take_all();
        if let Err(e) = p.try_frame(kind::WINDOW_UPDATE, 0, 1, &[0, 0, 0, 1]) {
            error = Some(e);
            break;
        }
    }
    assert_eq!(error.unwrap().reason(), Reason::EnhanceYourCalm);
}

#[test]
fn memory_is_released_after_a_burst() {
    let mut p = Pair::new(Settings::default());
    p.frame(kind::WINDOW_UPDATE, 0, 0, &[1, 0, 0, 0]);
    let before = p.c.footprint();
    for i in 0..20_000u32 {
        p.call(2 * i + 1, "/t.T/Later", b"some message");
    }
    p.server.told.clear();
    assert!(p.c.footprint() > 5_000_000);
    for i in 0..20_000u32 {
        assert!(p.c.replies().reply(2 * i + 1, |out| out.push(1)));
    }
    p.flush();
    p.send(&[]);
    let after = p.c.footprint();
    assert!(after < before + 100_000, "{before} {after}");
}

/// Limits the memory of one idle connection, since a server may have many thousands.
#[test]
fn an_idle_connection_is_small() {
    let mut p = Pair::new(Settings::default());
    p.call(1, "/t.T/Unary", b"x");
    p.head(3, "/t.T/Bidi", &[("token", "abcdefghijklmnop.1")], false);
    p.flush();
    let idle = p.c.footprint() + size_of::<Connection>();
    assert!(idle < 4096, "{idle}");
}

#[test]
fn receive_stops_once_it_has_made_enough_large_answers() {
    let mut p = Pair::new(Settings::default());
    let mut input = Vec::new();
    for id in (1..100).step_by(2) {
        input.extend(raw_frame(kind::HEADERS, 4, id, &grpc_block("/t.T/List", &[])));
        input.extend(raw_frame(kind::DATA, 1, id, &prefixed(&(1_u32 << 20).to_be_bytes())));
    }
    let (mut at, mut turns) = (0, 0);
    while at < input.len() {
        at += p.c.receive(p.now, &input[at..], &mut p.server).unwrap();
        turns += 1;
        assert!(turns == 1 || p.c.replies().queued_bytes() > 0);
        assert!(p.c.wants_input());
        assert_eq!(p.c.stopped_early(), at < input.len());
    }
    assert!((8..15).contains(&turns), "50 MiB in {turns} turns");
}
