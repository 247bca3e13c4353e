//! Answers as plain data, and their encoding, which has exactly the bytes of Go's response messages.
//!
//! Rules for headers: the outer header has all four fields. That of an operation inside a transaction only
//! has the revision. That of a nested transaction is present but empty. Answers about members have no
//! revision. Stored records are copied into answers as they are, because a record already is an encoded
//! `mvccpb.KeyValue`.

use std::sync::Arc;

use api::authpb::Permission;
use api::etcdserverpb as pb;
use api::wire::{put_varint, varint_len};
use bytes::Bytes;
use prost::Message;

use super::deferred::Deferred;

/// The identity in every response header.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HeaderIds {
    /// The cluster.
    pub cluster_id: u64,
    /// The member that answers.
    pub member_id: u64,
    /// Term of the last entry that this member applied.
    pub raft_term: u64,
}

/// The answer to one request.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    /// `PutResponse`.
    Put {
        /// Revision of the put.
        revision: i64,
        /// The previous record, if it was requested and exists.
        prev: Option<Bytes>,
    },
    /// The response to a range that went through the log, or to a deferred put or deletion.
    Encoded {
        /// Revision of the store.
        revision: i64,
        /// Everything after the header, encoded.
        body: Bytes,
    },
    /// `DeleteRangeResponse`.
    DeleteRange {
        /// Revision after the deletion.
        revision: i64,
        /// How many keys were deleted.
        deleted: i64,
        /// The deleted records, if they were requested.
        prev: Vec<Bytes>,
    },
    /// `TxnResponse`.
    Txn {
        /// Revision after the transaction.
        revision: i64,
        /// Whether its comparisons held, without those of nested transactions.
        succeeded: bool,
        /// Whether it has put or deleted a key.
        has_written: bool,
        /// The answers of the operations: the encoded `responses` fields, one after the other.
        responses: Bytes,
    },
    /// A response that cannot be encoded before [`Deferred::finish`] has completed it.
    Deferred(Box<Deferred>),
    /// `CompactionResponse`.
    Compaction {
        /// Current revision.
        revision: i64,
    },
    /// `LeaseGrantResponse`.
    LeaseGrant {
        /// Current revision.
        revision: i64,
        /// The lease.
        id: i64,
        /// Effective time to live.
        ttl: i64,
    },
    /// `LeaseRevokeResponse`.
    LeaseRevoke {
        /// Revision after the deletion of its keys.
        revision: i64,
    },
    /// `LeaseCheckpointResponse`.
    LeaseCheckpoint {
        /// Current revision.
        revision: i64,
    },
    /// `AlarmResponse`.
    Alarm {
        /// Current revision.
        revision: i64,
        /// Member and type of each alarm.
        alarms: Vec<pb::AlarmMember>,
    },
    /// Answers of the auth service that consist of a header only.
    AuthDone {
        /// Current revision.
        revision: i64,
    },
    /// `AuthStatusResponse`.
    AuthStatus {
        /// Current revision.
        revision: i64,
        /// Whether auth is on.
        enabled: bool,
        /// The auth revision.
        auth_revision: u64,
    },
    /// `AuthenticateResponse`.
    Authenticate {
        /// Current revision.
        revision: i64,
        /// The user.
        user: String,
        /// The auth revision at which the user was identified. It becomes part of a token that the receiving
        /// member makes.
        auth_revision: u64,
        /// The simple token; empty if the receiving member makes the token.
        token: String,
    },
    /// `AuthUserGetResponse`, `AuthUserListResponse` and `AuthRoleListResponse`, which have the same
    /// encoding.
    AuthNames {
        /// Current revision.
        revision: i64,
        /// Roles of the user, all users, or all roles.
        names: Vec<String>,
    },
    /// `AuthRoleGetResponse`.
    AuthRoleGet {
        /// Current revision.
        revision: i64,
        /// The permissions of the role.
        permissions: Vec<Permission>,
    },
    /// Answers of the cluster service to a change. `MemberAddResponse` also has the new member, before the
    /// list.
    Members {
        /// The member that was added.
        added: Option<pb::Member>,
        /// All members, by id.
        members: Arc<Vec<pb::Member>>,
    },
    /// The result of entries that members propose themselves (versions and attributes). No client sees it.
    Nothing,
}

/// Length of a header's fields.
fn header_len(ids: &HeaderIds, revision: i64) -> usize {
    [ids.cluster_id, ids.member_id, revision.cast_unsigned(), ids.raft_term]
        .into_iter()
        .filter(|value| *value != 0)
        .map(|value| 1 + varint_len(value))
        .sum()
}

/// Appends field 1 of a response, the header. It is written even if it is empty.
pub fn put_header(out: &mut Vec<u8>, ids: &HeaderIds, revision: i64) {
    out.push(0x0a);
    put_varint(header_len(ids, revision) as u64, out);
    for (tag, value) in [
        (0x08, ids.cluster_id),
        (0x10, ids.member_id),
        (0x18, revision.cast_unsigned()),
        (0x20, ids.raft_term),
    ] {
        if value != 0 {
            out.push(tag);
            put_varint(value, out);
        }
    }
}

/// Bytes of a header with its tag and length.
pub fn header_field_len(ids: &HeaderIds, revision: i64) -> usize {
    let len = header_len(ids, revision);
    1 + varint_len(len as u64) + len
}

/// Appends a bytes field with a one-byte tag, even if it is empty.
pub(crate) fn put_bytes(out: &mut Vec<u8>, tag: u8, value: &[u8]) {
    out.push(tag);
    put_varint(value.len() as u64, out);
    out.extend_from_slice(value);
}

/// Appends a number with a one-byte tag, unless it is zero.
pub(crate) fn put_number(out: &mut Vec<u8>, tag: u8, value: u64) {
    if value != 0 {
        out.push(tag);
        put_varint(value, out);
    }
}

/// Appends an embedded message with a one-byte tag.
fn put_message(out: &mut Vec<u8>, tag: u8, message: &impl Message) {
    out.push(tag);
    put_varint(message.encoded_len() as u64, out);
    message.encode(out).expect("a vector grows");
}

impl Reply {
    /// The reply without the records that are still to be read, if there are any.
    pub fn known_part(&self) -> &Reply {
        if let Reply::Deferred(deferred) = self { &deferred.reply } else { self }
    }

    /// Whether it is the reply to a transaction or a deletion that has changed nothing, and so may be repeated.
    pub fn is_no_op(&self) -> bool {
        matches!(self, Reply::Txn { has_written: false, .. } | Reply::DeleteRange { deleted: 0, .. })
            || matches!(self, Reply::Deferred(deferred) if deferred.is_no_op())
    }

    /// The bytes of records that it holds.
    pub fn record_bytes(&self) -> usize {
        match self.known_part() {
            Reply::Put { prev, .. } => prev.iter().map(Bytes::len).sum(),
            Reply::DeleteRange { prev, .. } => prev.iter().map(Bytes::len).sum(),
            Reply::Txn { responses: body, .. } | Reply::Encoded { body, .. } => body.len(),
            _ => 0,
        }
    }

    /// The revision in the header; 0 if there is none.
    pub fn revision(&self) -> i64 {
        match self {
            Reply::Put { revision, .. }
            | Reply::Encoded { revision, .. }
            | Reply::DeleteRange { revision, .. }
            | Reply::Txn { revision, .. }
            | Reply::Compaction { revision }
            | Reply::LeaseGrant { revision, .. }
            | Reply::LeaseRevoke { revision }
            | Reply::LeaseCheckpoint { revision }
            | Reply::Alarm { revision, .. }
            | Reply::AuthDone { revision }
            | Reply::AuthStatus { revision, .. }
            | Reply::Authenticate { revision, .. }
            | Reply::AuthNames { revision, .. }
            | Reply::AuthRoleGet { revision, .. } => *revision,
            Reply::Deferred(deferred) => deferred.reply.revision(),
            Reply::Members { .. } | Reply::Nothing => 0,
        }
    }

    /// Appends the response message. Allocates nothing beyond what `out` needs to grow.
    pub fn encode(&self, ids: &HeaderIds, out: &mut Vec<u8>) {
        put_header(out, ids, self.revision());
        self.encode_body(out);
    }

    /// The response message in two pieces, so that the results of a transaction are not copied.
    pub fn into_pieces(mut self, ids: &HeaderIds) -> [Bytes; 2] {
        let tail = match &mut self {
            Reply::Txn { responses: body, .. } | Reply::Encoded { body, .. } => std::mem::take(body),
            _ => Bytes::new(),
        };
        let mut head = Vec::new();
        self.encode(ids, &mut head);
        [head.into(), tail]
    }

    /// Appends everything after the header.
    pub(crate) fn encode_body(&self, out: &mut Vec<u8>) {
        match self {
            Reply::Put { prev, .. } => {
                if let Some(prev) = prev {
                    put_bytes(out, 0x12, prev);
                }
            }
            Reply::Encoded { body, .. } => out.extend_from_slice(body),
            Reply::DeleteRange { deleted, prev, .. } => {
                put_number(out, 0x10, deleted.cast_unsigned());
                for record in prev {
                    put_bytes(out, 0x1a, record);
                }
            }
            Reply::Txn { succeeded, responses, .. } => {
                put_number(out, 0x10, u64::from(*succeeded));
                out.extend_from_slice(responses);
            }
            Reply::Deferred(_) => panic!("a deferred response lacks its records"),
            Reply::LeaseGrant { id, ttl, .. } => {
                put_number(out, 0x10, id.cast_unsigned());
                put_number(out, 0x18, ttl.cast_unsigned());
            }
            Reply::Alarm { alarms, .. } => alarms.iter().for_each(|alarm| put_message(out, 0x12, alarm)),
            Reply::AuthStatus { enabled, auth_revision, .. } => {
                put_number(out, 0x10, u64::from(*enabled));
                put_number(out, 0x18, *auth_revision);
            }
            Reply::Authenticate { token, .. } => {
                if !token.is_empty() {
                    put_bytes(out, 0x12, token.as_bytes());
                }
            }
            Reply::AuthNames { names, .. } => {
                names.iter().for_each(|name| put_bytes(out, 0x12, name.as_bytes()));
            }
            Reply::AuthRoleGet { permissions, .. } => {
                permissions.iter().for_each(|permission| put_message(out, 0x12, permission));
            }
            Reply::Members { added, members } => {
                let list = if let Some(added) = added {
                    put_message(out, 0x12, added);
                    0x1a
                } else {
                    0x12
                };
                members.iter().for_each(|member| put_message(out, list, member));
            }
            Reply::Compaction { .. }
            | Reply::LeaseRevoke { .. }
            | Reply::LeaseCheckpoint { .. }
            | Reply::AuthDone { .. }
            | Reply::Nothing => {}
        }
    }
}

#[cfg(test)]
#[path = "reply/tests.rs"]
mod tests;
