//! Members behind a long or narrow link.

use super::*;
use crate::facts::Denial;

/// A member that was 100 ms away made every run fail.
#[test]
fn a_read_may_take_two_round_trips_to_the_most_distant_member() {
    for (round_trips, read, is_slow) in [
        ([0, 0, 0], 201, true),
        ([0, 0, 300], 800, false),
        ([0, 0, 300], 801, true),
        // Seen from the distant member's own machine.
        ([300, 300, 0], 310, false),
    ] {
        let mut cluster = healthy(3);
        for (id, round_trip) in (1..).zip(round_trips) {
            seen(&mut cluster, id).round_trip = Duration::from_millis(round_trip);
        }
        seen(&mut cluster, 3).read = Some(Ok(Duration::from_millis(read)));
        assert_eq!(kinds(&cluster), Vec::from_iter(is_slow.then_some(Kind::Slow)), "{round_trips:?}, {read}");
    }
}

/// A member that lacked 280 large entries was to be replaced, over the same link.
#[test]
fn a_member_that_is_catching_up_is_not_replaced() {
    let read: Change = |seen| seen.read = Some(Err("timeout".into()));
    let login: Change = |seen| (seen.read, seen.denial) = (None, Some(Denial::LoginUnavailable));
    let leader: Change = |seen| (seen.read, seen.status.leader) = (None, 0);
    for (fault, behind, applied, expected) in [
        (read, 280, 1, &[Kind::Lag][..]),
        (read, 5_000, 1, &[Kind::Lag]),
        (login, 280, 1, &[Kind::Lag]),
        (leader, 280, 1, &[Kind::NoLeader]),
        (read, 280, 0, &[Kind::Read]),
        (read, 5_000, 0, &[Kind::Read, Kind::Lag]),
    ] {
        let mut cluster = healthy(3);
        let distant = seen(&mut cluster, 3);
        distant.status.raft_applied_index -= behind;
        sample_twice(distant, applied);
        fault(distant);
        assert_eq!(kinds(&cluster), expected, "{behind}, {applied}");
        assert_eq!(commands(&diagnose(&cluster)).concat().contains("member remove"), applied == 0);
        assert!(obstacles(&cluster, "m1", Departure::Stop).starts_with("m3: "));
    }
}
