//! Calls that are ended so that their clients turn to another server.

use super::*;
use crate::{Fingerprint, Library, Reason};

fn last_streams(pair: &mut Pair) -> Vec<u32> {
    pair.flush();
    pair.control.iter().filter(|it| it.0 == kind::GOAWAY).map(|it| frame::be32(&it.2)).collect()
}

#[test]
fn a_refusal_never_makes_the_client_repeat_another_call() {
    for (refused, last) in [(&[5][..], 3), (&[3], 5), (&[5, 1], 3), (&[3, 5], 1), (&[1, 3, 5], 0)] {
        let mut pair = Pair::new(Settings::default());
        for call in [1, 3, 5] {
            pair.call(call, "/t.T/Later", b"");
        }
        for call in refused {
            pair.c.replies().refuse(*call, "full");
        }
        assert_eq!(last_streams(&mut pair), [last]);
        pair.call(7, "/t.T/Later", b"");
        for call in [1, 3, 5, 7] {
            pair.c.replies().reply(call, |_| {});
            let is_refused = pair.take(call).reset == Some(Reason::Refused as u32);
            assert_eq!(is_refused, call == 7 || refused.contains(&call));
        }
        assert!(pair.c.is_closed());
    }
}

#[test]
fn a_declined_call_has_its_reason_and_only_an_older_connection_is_closed() {
    let mut pair = Pair::new(Settings::default());
    for (call, expected) in [(1, &[][..]), (3, &[0x7fff_ffff])] {
        pair.call(call, "/t.T/Later", b"");
        pair.c.replies().decline(call, "unsent", "reason", "full\n");
        pair.c.replies().go_away();
        assert_eq!(last_streams(&mut pair), expected);
        let got = pair.take(call);
        assert_eq!((got.status(), got.message()), (Some("14"), "unsent"));
        assert!(got.headers.iter().chain(&got.trailers).any(|field| field == "reason: full%0A"), "{got:?}");
        pair.now += 100;
    }
}

#[test]
fn only_older_calls_of_selected_methods_fail() {
    let mut pair = Pair::new(Settings::default());
    pair.call(1, "/t.T/Later", b"");
    pair.head(3, "/t.T/Bidi", &[], false);
    pair.now += 1;
    pair.call(5, "/t.T/Later", b"");
    pair.c.fail_calls(pair.now, |_, method| method == LATER, "full", &mut pair.server);
    assert_eq!([1, 3, 5].map(|call| pair.c.replies().is_open(call)), [false, true, true]);
    assert_eq!(pair.server.told.last(), Some(&Told::Cancelled(1)));
    assert_eq!(pair.take(1).message(), "full");
}

#[test]
fn libraries_are_recognized() {
    let of = |fields: &[(&str, &str)]| Library::of(&Metadata::of(fields.iter().copied()));
    assert_eq!(of(&[("user-agent", "grpc-go/1.75.0"), ("client-api-version", "3.5")]), Library::EtcdClient);
    assert_eq!(of(&[("user-agent", "app/1 grpc-java-netty/1.70.0")]), Library::Grpc);
    assert_eq!([of(&[("user-agent", "tonic/0.14")]), of(&[])], [Library::Other; 2]);
}

#[test]
fn a_greeting_has_the_fingerprint_of_its_connection() {
    let greeting = [&PREFACE[..], &raw_frame(kind::SETTINGS, 0, 0, &[0, 2, 0, 0, 0, 0])].concat();
    let mut pair = Pair::raw(Settings::default());
    pair.send(&greeting);
    assert_eq!(Fingerprint::of_greeting(&greeting), Some(pair.c.fingerprint()));
    assert_ne!(pair.c.fingerprint(), Fingerprint::default());
    assert!((0..greeting.len()).all(|end| Fingerprint::of_greeting(&greeting[..end]).is_none()));
}
