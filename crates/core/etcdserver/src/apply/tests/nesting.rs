//! A member exited at every start on committed entries that were nested more deeply than it allows its own clients.

use super::op::{p, then};
use super::*;
use crate::apply::request::{Put, Txn, to_propose};

/// Wraps a message in fields with these numbers, the innermost first.
fn wrapped(mut message: Vec<u8>, numbers: &[u32]) -> Vec<u8> {
    message.reverse();
    for number in numbers {
        let mut head = Vec::new();
        wire::put_length(*number, message.len(), &mut head);
        message.extend(head.iter().rev());
    }
    message.reverse();
    message
}

fn with_groups(message: &impl Message) -> Vec<u8> {
    [message.encode_to_vec(), vec![0x7b; 20_000], vec![0x7c; 20_000]].concat()
}

#[test]
fn a_committed_transaction_of_any_depth_is_applied() {
    // After a swap, the WAL holds entries that upstream proposed under this member's id.
    for proposer in [LOCAL, !LOCAL] {
        let mut txn = wrapped(then(vec![p("deep", "1")]).encode_to_vec(), &[4, 2].repeat(100_000));
        txn.extend(then(vec![p("last", "2")]).encode_to_vec());
        let mut entry = wrapped(txn, &[field::TXN]);
        wire::put_uint(field::ID, proposer << 48, &mut entry);
        api::versionpb::minimal_version(api::schema::of::<pb::InternalRaftRequest>(), &entry).unwrap();
        let mut lane = Lane::new();
        lane.entry(EntryType::EntryNormal, entry);
        let written: Vec<&[u8]> = lane.last.events[0].events.iter().map(mvcc::Event::key).collect();
        assert_eq!(written, [b"deep", b"last"]);
    }
}

#[test]
fn committed_requests_with_deep_unknown_groups_are_applied() {
    let mut lane = Lane::new();
    for (kind, request) in [
        (field::LEASE_GRANT, with_groups(&pb::LeaseGrantRequest { id: 5, ttl: 60 })),
        (field::PUT, with_groups(&pb::PutRequest { key: b("a"), lease: 5, ..Default::default() })),
        (field::TXN, with_groups(&then(vec![p("b", "")]))),
        (field::DELETE_RANGE, with_groups(&del("b", ""))),
        (field::LEASE_REVOKE, with_groups(&pb::LeaseRevokeRequest { id: 5 })),
    ] {
        lane.entry(EntryType::EntryNormal, wrapped(request, &[kind]));
    }
    assert_eq!(lane.revision(), 5);
}

/// The decoders of other members have limits.
#[test]
fn unknown_groups_are_not_proposed() {
    let groups = with_groups(&());
    assert!(Put::parse(&groups).unwrap().odd);
    for place in [&[][..], &[1], &[2], &[1, 2], &[2, 2], &[3, 3], &[4, 2], &[2, 2, 4, 3, 4, 2]] {
        let request = wrapped(groups.clone(), place);
        let proposed = to_propose::<pb::TxnRequest>(&request, Txn::parse(&request).unwrap().odd);
        assert_eq!(proposed.unwrap(), wrapped(Vec::new(), place), "{place:?}");
    }
}
