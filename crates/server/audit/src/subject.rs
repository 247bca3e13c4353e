//! What the log records about the content of a request and its response.
//!
//! Invariant: only the fields that this file lists are copied. Values, passwords and tokens are not listed, so they
//! never enter a record.

use api::methods::Method;
use api::wire::{self, Fields};
use etcdserver::apply::reply::Reply;
use etcdserver::apply::request::{Op, Txn};

/// When a request is logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// Always: writes, administration and logins.
    Change,
    /// If it is denied, or if reads are logged.
    Read,
    /// Only if it is denied.
    Routine,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Value {
    Bytes(Box<[u8]>),
    List(Vec<Box<[u8]>>),
    Number(i64),
    /// The id of a member. It is written in hex, as etcdctl prints it.
    Id(u64),
    /// The id of a lease, which etcdctl pads with zeros.
    Lease(u64),
    Bool(bool),
    Word(&'static str),
}

/// A comparison or an operation of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Operation {
    pub(crate) name: &'static str,
    pub(crate) place: Place,
    pub(crate) key: Box<[u8]>,
    pub(crate) range_end: Box<[u8]>,
    /// The lease that a put attaches; 0 for none.
    pub(crate) lease: i64,
}

/// Where in a transaction an operation is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Place {
    /// Whether it is in the success branch of the outermost transaction; `None` for the comparisons of that one.
    pub(crate) on_success: Option<bool>,
    pub(crate) is_nested: bool,
}

/// The keys, names and ids that a request is about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subject {
    class: Class,
    pub(crate) fields: Vec<(&'static str, Value)>,
    pub(crate) operations: Vec<Operation>,
}

/// How a field of a request is read.
#[derive(Clone, Copy)]
enum Kind {
    Bytes,
    Number,
    Id,
    Lease,
    Bool,
    Urls,
    Enum(&'static [&'static str]),
    Message(&'static [Spec]),
}

/// The number of a field, its name in the log, and its type.
struct Spec(u32, &'static str, Kind);

const KEY: Spec = Spec(1, "key", Kind::Bytes);
const RANGE_END: Spec = Spec(2, "range_end", Kind::Bytes);
const NAME: Spec = Spec(1, "name", Kind::Bytes);
const USER: Spec = Spec(1, "target_user", Kind::Bytes);
const ROLE: Spec = Spec(1, "role", Kind::Bytes);
const MEMBER: Spec = Spec(1, "member", Kind::Id);
const PERMISSION: &[Spec] = &[
    Spec(1, "permission", Kind::Enum(&["read", "write", "readwrite"])),
    Spec(2, "key", Kind::Bytes),
    Spec(3, "range_end", Kind::Bytes),
];
const LEADER_KEY: &[Spec] = &[NAME, Spec(2, "key", Kind::Bytes), Spec(4, "lease", Kind::Lease)];
const ALARM: &[Spec] = &[
    Spec(1, "action", Kind::Enum(&["get", "activate", "deactivate"])),
    Spec(2, "member", Kind::Id),
    Spec(3, "alarm", Kind::Enum(&["NONE", "NOSPACE", "CORRUPT"])),
];

/// The match is exhaustive, so that a new method cannot be added without a decision about it.
fn describe(method: Method) -> (Class, &'static [Spec]) {
    use Class::{Change, Read, Routine};
    use Method as M;
    match method {
        M::KvRange | M::KvRangeStream => (Read, &[KEY, RANGE_END, Spec(4, "at_revision", Kind::Number)]),
        M::KvPut => (Change, &[KEY, Spec(3, "lease", Kind::Lease)]),
        M::KvDeleteRange => (Change, &[KEY, RANGE_END]),
        M::KvCompact => (Change, &[Spec(1, "at_revision", Kind::Number)]),
        M::LeaseGrant => (Change, &[Spec(1, "ttl", Kind::Number), Spec(2, "lease", Kind::Lease)]),
        M::LeaseRevoke => (Change, &[Spec(1, "lease", Kind::Lease)]),
        M::LeaseTimeToLive => (Read, &[Spec(1, "lease", Kind::Lease)]),
        M::MemberAdd => (Change, &[Spec(1, "peer_urls", Kind::Urls), Spec(2, "learner", Kind::Bool)]),
        M::MemberUpdate => (Change, &[MEMBER, Spec(2, "peer_urls", Kind::Urls)]),
        M::MemberRemove | M::MemberPromote | M::MaintenanceMoveLeader => (Change, &[MEMBER]),
        M::MaintenanceAlarm => (Change, ALARM),
        M::MaintenanceDowngrade => (
            Change,
            &[
                Spec(1, "action", Kind::Enum(&["validate", "enable", "cancel"])),
                Spec(2, "version", Kind::Bytes),
            ],
        ),
        M::KvTxn | M::AuthEnable | M::AuthDisable => (Change, &[]),
        M::MaintenanceDefragment | M::MaintenanceSnapshot => (Change, &[]),
        M::MaintenanceHash | M::MaintenanceHashKv => (Change, &[]),
        M::Authenticate | M::AuthUserAdd | M::AuthUserDelete | M::AuthUserChangePassword => (Change, &[USER]),
        M::AuthUserGrantRole | M::AuthUserRevokeRole => (Change, &[USER, Spec(2, "role", Kind::Bytes)]),
        M::AuthRoleAdd | M::AuthRoleDelete => (Change, &[ROLE]),
        M::AuthRoleGrantPermission => (Change, &[ROLE, Spec(2, "", Kind::Message(PERMISSION))]),
        M::AuthRoleRevokePermission => {
            (Change, &[ROLE, Spec(2, "key", Kind::Bytes), Spec(3, "range_end", Kind::Bytes)])
        }
        M::AuthUserGet => (Read, &[USER]),
        M::AuthRoleGet => (Read, &[ROLE]),
        M::AuthStatus | M::AuthUserList | M::AuthRoleList => (Read, &[]),
        M::LeaseLeases | M::MemberList | M::MaintenanceStatus => (Read, &[]),
        M::Lock | M::ElectionCampaign => (Change, &[NAME, Spec(2, "lease", Kind::Lease)]),
        M::Unlock => (Change, &[KEY]),
        M::ElectionProclaim | M::ElectionResign => (Change, &[Spec(1, "", Kind::Message(LEADER_KEY))]),
        M::ElectionLeader | M::ElectionObserve => (Read, &[NAME]),
        M::Watch | M::LeaseKeepAlive | M::HealthCheck | M::HealthList | M::HealthWatch => (Routine, &[]),
    }
}

impl Subject {
    /// A request without keys or names.
    pub fn empty(class: Class) -> Subject {
        Subject { class, fields: Vec::new(), operations: Vec::new() }
    }

    /// Of an encoded request. A malformed one yields the fields before the error; the handler reports that error.
    pub fn of_request(method: Method, message: &[u8]) -> Subject {
        let (class, specs) = describe(method);
        let mut subject = Subject::empty(class);
        subject.read(specs, message);
        if method == Method::KvTxn
            && let Ok(txn) = Txn::parse(message)
        {
            subject.class = Class::Read;
            subject.read_txn(&txn, Place::default());
        }
        if method == Method::MaintenanceAlarm && subject.fields.contains(&("action", Value::Word("get"))) {
            subject.class = Class::Read;
        }
        subject
    }

    /// Of a request whose content was not read.
    pub fn of_unread(method: Method) -> Subject {
        Subject::empty(describe(method).0)
    }

    /// Of a request to create a watcher.
    pub fn of_watcher(key: &[u8], range_end: &[u8], start_revision: i64) -> Subject {
        let mut subject = Subject::empty(Class::Read);
        subject.set("key", Value::Bytes(key.into()));
        if !range_end.is_empty() {
            subject.set("range_end", Value::Bytes(range_end.into()));
        }
        if start_revision != 0 {
            subject.set("at_revision", Value::Number(start_revision));
        }
        subject
    }

    /// When the request is logged.
    pub fn class(&self) -> Class {
        self.class
    }

    /// Adds what only the response shows.
    pub(crate) fn add_reply(&mut self, reply: &Reply) {
        match reply.known_part() {
            Reply::DeleteRange { deleted, .. } => self.set("deleted", Value::Number(*deleted)),
            Reply::Txn { succeeded, .. } => self.set("succeeded", Value::Bool(*succeeded)),
            Reply::LeaseGrant { id, .. } => self.set("lease", Value::Lease(id.cast_unsigned())),
            Reply::Members { added: Some(member), .. } => self.set("member", Value::Id(member.id)),
            _ => {}
        }
    }

    /// About the bytes of memory that it holds.
    pub(crate) fn weight(&self) -> usize {
        let field = |(_, value): &(&str, Value)| match value {
            Value::Bytes(bytes) => bytes.len(),
            Value::List(list) => list.iter().map(|item| size_of_val(item) + item.len()).sum(),
            Value::Number(_) | Value::Id(_) | Value::Lease(_) | Value::Bool(_) | Value::Word(_) => 0,
        };
        let operation = |op: &Operation| size_of::<Operation>() + op.key.len() + op.range_end.len();
        self.fields.iter().map(field).chain(self.operations.iter().map(operation)).sum()
    }

    /// Of a repeated field the last one takes effect, as in the handlers.
    pub(crate) fn set(&mut self, name: &'static str, value: Value) {
        match self.fields.iter_mut().find(|(known, _)| *known == name) {
            Some((_, known)) => *known = value,
            None => self.fields.push((name, value)),
        }
    }

    fn read(&mut self, specs: &[Spec], message: &[u8]) {
        // The first value of an enum is not sent.
        for Spec(_, name, kind) in specs {
            if let Kind::Enum(words) = kind
                && !self.fields.iter().any(|(known, _)| known == name)
            {
                self.set(name, Value::Word(words[0]));
            }
        }
        for field in Fields::new(message).map_while(Result::ok) {
            let Some(Spec(_, name, kind)) = specs.iter().find(|spec| spec.0 == field.number) else {
                continue;
            };
            match (*kind, field.value) {
                (Kind::Bytes, wire::Value::Bytes(bytes)) => self.set(name, Value::Bytes(bytes.into())),
                (Kind::Number, wire::Value::Varint(n)) => self.set(name, Value::Number(n.cast_signed())),
                (Kind::Id, wire::Value::Varint(id)) => self.set(name, Value::Id(id)),
                (Kind::Lease, wire::Value::Varint(id)) => self.set(name, Value::Lease(id)),
                (Kind::Bool, wire::Value::Varint(n)) => self.set(name, Value::Bool(n != 0)),
                // Protobuf readers take the low 32 bits of an enum.
                (Kind::Enum(words), wire::Value::Varint(n)) => {
                    self.set(name, Value::Word(words.get(n as u32 as usize).unwrap_or(&"invalid")));
                }
                (Kind::Urls, wire::Value::Bytes(url)) => self.add_url(name, url),
                (Kind::Message(inner), wire::Value::Bytes(body)) => self.read(inner, body),
                _ => {}
            }
        }
    }

    /// Leaves out the user information of the URL, which can hold a password.
    fn add_url(&mut self, name: &'static str, url: &[u8]) {
        let url: Box<[u8]> = match url.iter().rposition(|byte| *byte == b'@') {
            Some(at) => {
                let scheme =
                    url[..at].windows(3).position(|window| window == b"://").map_or(0, |end| end + 3);
                [&url[..scheme], &url[at + 1..]].concat().into()
            }
            None => url.into(),
        };
        match self.fields.iter_mut().find(|(known, _)| *known == name) {
            Some((_, Value::List(urls))) => urls.push(url),
            _ => self.set(name, Value::List(vec![url])),
        }
    }

    /// Nested transactions are flattened, because JSON parsers accept less nesting than etcd does.
    fn read_txn(&mut self, txn: &Txn<'_>, place: Place) {
        for compare in &txn.compares {
            self.add_operation("compare", place, compare.key, compare.end, 0);
        }
        for (on_success, ops) in [(true, &txn.success), (false, &txn.failure)] {
            let place = Place { on_success: place.on_success.or(Some(on_success)), ..place };
            for op in ops {
                match op {
                    Op::Range(range) => self.add_operation("range", place, range.key, range.end, 0),
                    Op::Put(put) => self.add_operation("put", place, put.key, b"", put.lease),
                    Op::DeleteRange(delete) => self.add_operation("delete", place, delete.key, delete.end, 0),
                    Op::Txn(nested) => self.read_txn(nested, Place { is_nested: true, ..place }),
                    Op::Empty => {}
                }
                if matches!(op, Op::Put(_) | Op::DeleteRange(_)) {
                    self.class = Class::Change;
                }
            }
        }
    }

    fn add_operation(&mut self, name: &'static str, place: Place, key: &[u8], range_end: &[u8], lease: i64) {
        // Such a request is invalid, and its operations would take far more memory than their encoding.
        if !key.is_empty() {
            self.operations.push(Operation {
                name,
                place,
                key: key.into(),
                range_end: range_end.into(),
                lease,
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use api::methods::TABLE;
    use api::schema;

    use super::*;

    fn check(specs: &[Spec], message: &schema::Message) {
        for Spec(number, _, kind) in specs {
            let field = message.fields.iter().find(|field| field.number == *number).expect(message.name);
            let name = field.name.to_lowercase();
            assert!(!["value", "password", "token"].iter().any(|secret| name.contains(secret)), "{name}");
            match (kind, field.kind) {
                (Kind::Message(inner), schema::Kind::Message(at)) => check(inner, &schema::messages()[at]),
                (Kind::Enum(words), schema::Kind::Enum(at)) => {
                    let values = schema::enums()[at].values.iter().map(|value| value.name.to_lowercase());
                    assert!(values.eq(words.iter().map(|word| word.to_lowercase())), "{name}");
                }
                (Kind::Bytes | Kind::Urls, schema::Kind::Bytes | schema::Kind::String)
                | (Kind::Number | Kind::Id | Kind::Lease, schema::Kind::Int64 | schema::Kind::Uint64)
                | (Kind::Bool, schema::Kind::Bool) => {}
                _ => panic!("{}.{name} has another type", message.name),
            }
        }
    }

    #[test]
    fn listed_fields_exist_and_hold_no_secrets() {
        for row in TABLE {
            check(describe(row.method).1, schema::message(row.request).unwrap());
        }
    }

    #[test]
    fn the_content_decides_whether_alarms_and_transactions_are_reads() {
        let class = |method, message: &[u8]| Subject::of_request(method, message).class();
        assert_eq!(class(Method::MaintenanceAlarm, b""), Class::Read);
        assert_eq!(class(Method::MaintenanceAlarm, b"\x08\x00\x08\x02"), Class::Change);
        assert_eq!(class(Method::KvTxn, b"\x12\x05\x0a\x03\x0a\x01k"), Class::Read);
        assert_eq!(class(Method::KvTxn, b"\x1a\x05\x12\x03\x0a\x01k"), Class::Change);
        assert_eq!(class(Method::KvTxn, b"\xff"), Class::Change);
    }
}
