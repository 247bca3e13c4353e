//! gzip, whose work must be divided into steps.

use super::*;
use crate::limits::COMPRESSION_STEP_BYTES;
use crate::message::{gunzip, gzip};

const GZIP: &[(&str, &str)] = &[("grpc-encoding", "gzip")];

fn text(len: usize) -> Vec<u8> {
    (0..).flat_map(|n: u32| n.to_string().into_bytes()).take(len).collect()
}

/// The messages in a response's data, decompressed.
fn messages(mut data: &[u8]) -> Vec<Vec<u8>> {
    let mut messages = Vec::new();
    while let [packed, rest @ ..] = data {
        let (message, rest) = rest[4..].split_at(frame::be32(rest) as usize);
        assert_eq!(*packed, u8::from(!message.is_empty()));
        messages.push(if *packed == 1 { gunzip(message, 1 << 20).unwrap() } else { Vec::new() });
        data = rest;
    }
    messages
}

/// A long response was compressed at once, which stalled all other clients of the thread for seconds.
#[test]
fn a_long_message_is_compressed_in_steps_and_keeps_its_place() {
    let mut p = Pair::new(Settings::default());
    p.head(1, "/t.T/Bidi", GZIP, false);
    let sent = [text(10), text(4 * COMPRESSION_STEP_BYTES), Vec::new(), text(20)];
    for message in &sent {
        p.c.replies().send_pieces(1, message.chunks(10_000).map(Bytes::copy_from_slice));
    }
    p.c.replies().finish(1, 0, "");
    assert!(p.c.replies().buffered(1) > sent[1].len(), "producers see what waits");
    for _ in 0..4 {
        assert!(p.c.compress());
        p.c.replies.streams.check();
    }
    let got = p.take(1);
    assert_eq!(got.status(), Some("0"));
    assert!(messages(&got.data) == sent);
    assert_eq!((p.c.compress(), p.c.replies().queued_bytes()), (false, 0));
}

#[test]
fn a_cancelled_call_frees_its_backlog() {
    let mut p = Pair::new(Settings::default());
    p.head(1, "/t.T/Bidi", GZIP, false);
    p.c.replies().pace(1);
    p.c.replies().send_bytes(1, text(200_000).into());
    assert!(p.c.compress());
    p.c.replies().reset(1, crate::Reason::Refused);
    assert_eq!((p.c.compress(), p.c.replies().queued_bytes(), p.c.replies().unsent().paced), (false, 0, 0));
}

#[test]
fn a_message_that_is_too_long_after_compression_fails_its_call() {
    let mut p = Pair::new(Settings::default());
    p.c.replies.message_max = 1_000;
    p.head(1, "/t.T/Later", GZIP, false);
    p.message(1, b"", true);
    p.c.replies().reply_bytes(1, text(100_000).into());
    let got = p.take(1);
    assert_eq!((got.status(), got.data.len(), p.c.replies().queued_bytes()), (Some("8"), 0, 0));
}

#[test]
fn requests_that_expand_take_turns_with_other_connections() {
    let mut p = Pair::new(Settings::default());
    let mut message = prefixed(&gzip(&vec![0; 600_000]));
    message[0] = 1;
    let mut input = Vec::new();
    for call in [1, 3, 5] {
        p.head(call, "/t.T/Later", GZIP, false);
        input.extend(raw_frame(kind::DATA, flag::END_STREAM, call, &message));
    }
    let used = p.c.receive(p.now, &input, &mut p.server).unwrap();
    assert_eq!((used, p.c.stopped_early()), (input.len() / 3 * 2, true));
}

#[test]
fn a_shorter_message_does_not_wait_for_a_long_one_of_another_call() {
    let mut p = Pair::new(Settings::default());
    for (call, steps) in [(1, 20), (3, 2)] {
        p.head(call, "/t.T/Bidi", GZIP, false);
        p.c.replies().send_bytes(call, vec![0; steps * COMPRESSION_STEP_BYTES].into());
    }
    assert!((0..4).all(|_| p.c.compress()));
    assert_eq!(p.c.replies.compressing, [1]);
}
