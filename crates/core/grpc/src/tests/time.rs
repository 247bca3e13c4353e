//! Keepalive in both directions, deadlines, and graceful close.

use super::*;
use crate::Reason;
use crate::limits::DEADLINE_STEP_MS;

fn at(p: &mut Pair, now: u64) -> Result<(), Error> {
    p.now = now;
    p.c.on_time(now, &mut p.server)
}

#[test]
fn too_many_pings_end_the_connection() {
    let ping = |p: &mut Pair| p.try_frame(kind::PING, 0, 0, &[1; 8]);
    // Without streams: the first ping is free, and two violations are tolerated.
    let mut p = Pair::new(Settings::default());
    for i in 0..3 {
        p.now += 6_000 * i;
        ping(&mut p).unwrap();
    }
    assert_eq!(ping(&mut p), Err(Error::TooManyPings));
    p.flush();
    let (kind, _, payload) = p.control.last().unwrap();
    assert_eq!((*kind, &payload[8..]), (kind::GOAWAY, &b"too_many_pings"[..]));
    assert_eq!(frame::be32(&payload[4..]), Reason::EnhanceYourCalm as u32);
    assert!(p.c.is_closed());
    assert_eq!(p.c.next_wakeup(), None);

    // A ping every five seconds is allowed with an open stream, and one every two hours without.
    let mut p = Pair::new(Settings::default());
    p.head(1, "/t.T/Bidi", &[], false);
    for _ in 0..50 {
        p.now += 5_000;
        ping(&mut p).unwrap();
    }
    p.frame(kind::RST_STREAM, 0, 1, &[0; 4]);
    for _ in 0..50 {
        p.now += 2 * 60 * 60 * 1000;
        ping(&mut p).unwrap();
    }
    // Any reply resets the count of violations.
    for i in 0..50 {
        p.call(2 * i + 3, "/t.T/Unary", b"");
        ping(&mut p).unwrap();
    }
    // Answered calls that wait for END_STREAM do not count as streams.
    p.head(1001, "/t.T/Unary", &[], false);
    p.message(1001, b"", false);
    ping(&mut p).unwrap();
    assert!((0..3).any(|_| {
        p.now += 6_000;
        ping(&mut p).is_err()
    }));

    let mut p = Pair::new(Settings { permit_without_stream: true, ..Settings::default() });
    for _ in 0..50 {
        p.now += 5_000;
        ping(&mut p).unwrap();
    }
}

#[test]
fn pings_without_a_policy_are_answered() {
    let mut p = Pair::new(Settings { judges_pings: false, ..Settings::default() });
    for _ in 0..1000 {
        p.try_frame(kind::PING, 0, 0, &[1; 8]).unwrap();
    }
    p.flush();
    assert_eq!(p.control.iter().filter(|(k, _, _)| *k == kind::PING).count(), 1000);
    // A flood of pings still ends the connection.
    let is_refused = (0..1000).any(|_| {
        p.flush();
        p.control.clear();
        (0..100).any(|_| matches!(p.try_frame(kind::PING, 0, 0, &[1; 8]), Err(Error::Flood(_))))
    });
    assert!(is_refused);
}

#[test]
fn the_server_pings_silent_clients() {
    let settings =
        Settings { keepalive_interval_ms: 10_000, keepalive_timeout_ms: 2_000, ..Settings::default() };
    let mut p = Pair::new(settings);
    assert_eq!(p.c.next_wakeup(), Some(11_000));
    at(&mut p, 10_999).unwrap();
    p.flush();
    assert!(p.control.is_empty());
    at(&mut p, 11_000).unwrap();
    p.flush();
    assert_eq!(p.control, [(kind::PING, 0, vec![0; 8])]);
    assert_eq!(p.c.next_wakeup(), Some(13_000));
    // Any input proves that the client is alive.
    p.now = 12_500;
    p.frame(kind::PING, 1, 0, &[0; 8]);
    assert_eq!(p.c.next_wakeup(), Some(22_500));
    at(&mut p, 22_500).unwrap();
    p.head(1, "/t.T/Bidi", &[], false);
    at(&mut p, 32_500).unwrap();
    assert_eq!(at(&mut p, 34_500), Err(Error::KeepaliveTimeout));
    assert!(p.c.is_closed());
    p.c.abandon(&mut p.server);
    assert_eq!(p.server.told, [Told::Open(1), Told::Cancelled(1)]);
}

/// What a check costs depends on how many streams there were, not on how many are left.
#[test]
fn deadlines_are_checked_in_steps_after_a_burst() {
    let mut p = Pair::new(Settings::default());
    (0..2000).for_each(|i| p.head(2 * i + 1, "/t.T/Bidi", &[], false));
    p.now += 2000;
    (1..2000).for_each(|i| p.frame(kind::RST_STREAM, 0, 2 * i + 1, &[0, 0, 0, 8]));
    for id in [4001, 4003] {
        p.head(id, "/t.T/Bidi", &[("grpc-timeout", "1m")], false);
        let due = p.c.next_wakeup().unwrap();
        assert_eq!(due, p.now + if id == 4001 { 2 } else { DEADLINE_STEP_MS });
        p.now = due;
        p.c.on_time(due, &mut p.server).unwrap();
        assert_eq!(p.take(id).status(), Some("4"));
    }
}

#[test]
fn a_call_knows_its_beginning_until_it_is_answered() {
    let mut p = Pair::new(Settings::default());
    p.call(1, "/t.T/Later", b"");
    p.now += 500;
    p.call(3, "/t.T/Unary", b"");
    let replies = p.c.replies();
    assert_eq!((replies.begun(1), replies.begun(3)), (Some((LATER, 1000)), None));
    assert!(replies.reply(1, |_| {}));
    assert_eq!(replies.begun(1), None);
}

#[test]
fn the_handshake_has_a_time_limit() {
    let mut p = Pair::raw(Settings::default());
    p.send(&PREFACE[..10]);
    assert_eq!(p.c.next_wakeup(), Some(121_000));
    assert_eq!(at(&mut p, 121_000), Err(Error::HandshakeTimeout));
    let mut p = Pair::raw(Settings { handshake_ms: 10_000, ..Settings::default() });
    p.send(PREFACE);
    assert_eq!(at(&mut p, 10_999), Ok(()));
    assert_eq!(at(&mut p, 11_000), Err(Error::HandshakeTimeout));
}

/// Each deadline is a millisecond late. Go's clients, whose clocks count in smaller parts, sent writes again when the
/// answer that their time was over came before it was.
#[test]
fn calls_end_at_their_deadline() {
    let mut p = Pair::new(Settings::default());
    p.head(1, "/t.T/Later", &[("grpc-timeout", "1500m")], false);
    p.message(1, b"x", true);
    assert_eq!(p.server.meta.as_ref().unwrap().deadline_ms(), Some(2501));
    p.head(3, "/t.T/Bidi", &[("grpc-timeout", "2S")], false);
    p.head(5, "/t.T/Unary", &[("grpc-timeout", "1S")], false);
    p.head(7, "/t.T/List", &[("grpc-timeout", "3S")], false);
    assert_eq!(p.c.next_wakeup(), Some(2001));
    at(&mut p, 2001).unwrap();
    // The request message of call 5 never came, so the sink does not know of the call.
    let got = p.take(5);
    assert_eq!((got.status(), got.message(), got.reset), (Some("4"), "context deadline exceeded", Some(0)));
    assert_eq!(p.c.next_wakeup(), Some(2501));
    at(&mut p, 2600).unwrap();
    assert_eq!((p.take(1).status(), p.take(1).reset), (Some("4"), None));
    at(&mut p, 3001).unwrap();
    assert_eq!(p.take(3).status(), Some("4"));
    assert_eq!(&p.server.told[1..], [Told::Open(3), Told::Cancelled(1), Told::Cancelled(3)]);
    // Late answers are ignored.
    assert!(!p.c.replies().reply(1, |_| unreachable!()));
    // A queued answer is aborted at the deadline.
    p.frame(kind::SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 10]);
    p.message(7, &[0, 0, 1, 0], true);
    at(&mut p, 4001).unwrap();
    let got = p.take(7);
    assert_eq!((got.data.len(), got.reset), (0, Some(Reason::Cancel as u32)));
    assert_eq!(p.c.replies().open_calls(), 0);
}

#[test]
fn the_deadline_of_an_answered_call_is_checked_only_once() {
    let mut p = Pair::new(Settings::default());
    p.head(1, "/t.T/Unary", &[("grpc-timeout", "1S")], false);
    p.message(1, b"", true);
    assert_eq!(p.c.next_wakeup(), Some(2001));
    at(&mut p, 2001).unwrap();
    assert!(p.c.next_wakeup().unwrap() > 1_000_000);
}

#[test]
fn graceful_close() {
    let mut p = Pair::new(Settings::default());
    p.call(1, "/t.T/Later", b"");
    p.c.graceful_close(p.now);
    p.c.graceful_close(p.now);
    p.flush();
    let (kind, _, payload) = p.control.remove(0);
    assert_eq!(
        (kind, frame::be32(&payload), &payload[8..]),
        (kind::GOAWAY, 0x7fff_ffff, &b"graceful_stop"[..])
    );
    let (kind, _, ping) = p.control.remove(0);
    assert_eq!((kind, p.control.len()), (kind::PING, 0));
    // A call that was on its way is still served.
    p.call(3, "/t.T/Later", b"");
    assert!(!p.c.is_closed());
    p.frame(kind::PING, 1, 0, &ping);
    p.flush();
    let (kind, _, payload) = p.control.remove(0);
    assert_eq!((kind, frame::be32(&payload)), (kind::GOAWAY, 3));
    p.call(5, "/t.T/Later", b"");
    assert_eq!(p.take(5).reset, Some(Reason::Refused as u32));
    p.c.replies().reply(1, |_| {});
    p.flush();
    assert!(!p.c.is_closed());
    p.c.replies().reply(3, |_| {});
    assert!(p.c.is_closed());
    assert_eq!(p.take(3).status(), Some("0"));
}

#[test]
fn graceful_close_does_not_depend_on_the_clients_acknowledgement() {
    let mut p = Pair::new(Settings::default());
    p.c.graceful_close(1000);
    assert_eq!(p.c.next_wakeup(), Some(6000));
    at(&mut p, 6000).unwrap();
    assert!(p.c.is_closed());
}

/// Clients closed the connection during a slow upload, because their ping waited behind it and the server was silent.
#[test]
fn a_slow_upload_is_acknowledged_every_second() {
    let mut p = Pair::new(Settings::default());
    p.head(1, "/t.T/Unary", &[], false);
    p.flush();
    p.control.clear();
    for part in prefixed(&[0; 100_000]).chunks(1_000).take(40) {
        p.now += 250;
        p.frame(kind::DATA, 0, 1, part);
    }
    p.flush();
    let updates = p.control.iter().filter(|(kind, ..)| *kind == kind::WINDOW_UPDATE);
    assert_eq!(Vec::from_iter(updates.map(|(.., payload)| frame::be32(payload))), [4_000; 10]);
}
