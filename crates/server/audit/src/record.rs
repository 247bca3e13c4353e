//! One record and its line. Network threads only copy bytes; escaping is left to the writer thread.

use std::time::SystemTime;

use api::methods::Method;
use api::wire::Fields;
use etcdserver::apply::reply::Reply;
use time::OffsetDateTime;
use usage::Key;
use usage::report::ClientId;

use crate::outcome::{Kind, Outcome};
use crate::subject::{Operation, Subject, Value};

/// An allowance for the parts of a record whose size is fixed.
const BASE_WEIGHT: usize = 512;

/// One request.
#[derive(Clone, Debug)]
pub struct Record {
    time: SystemTime,
    /// Who has sent it.
    pub client: ClientId,
    method: Box<str>,
    pub(crate) subject: Subject,
    pub(crate) outcome: Outcome,
    revision: i64,
}

impl Record {
    /// A request that arrives now. Its outcome is unknown so far.
    pub fn new(client: ClientId, method: &str, subject: Subject) -> Record {
        Record {
            time: SystemTime::now(),
            client,
            method: method.into(),
            subject,
            outcome: Outcome::UNKNOWN,
            revision: 0,
        }
    }

    /// The request was applied with this result.
    pub fn applied(&mut self, reply: &Reply) {
        self.subject.add_reply(reply);
        self.succeeded(reply.revision());
    }

    /// The request has succeeded with this encoded response, of which only the revision and the id of a new member are
    /// read.
    pub fn responded(&mut self, response: &[u8]) {
        let field =
            |message, number| Fields::new(message).map_while(Result::ok).find(|field| field.number == number);
        let number = |outer, inner| field(field(response, outer)?.value.bytes()?, inner)?.value.varint();
        if *self.method == *Method::MemberAdd.path()
            && let Some(id) = number(2, 1)
        {
            self.subject.set("member", Value::Id(id));
        }
        self.succeeded(number(1, 3).unwrap_or(0).cast_signed());
    }

    fn succeeded(&mut self, revision: i64) {
        (self.outcome, self.revision) = (Outcome::OK, revision);
    }

    /// The call has ended while the store was at this revision. A write that is known to be applied stays a success,
    /// even if its response has not reached the client.
    pub fn ended(&mut self, outcome: Outcome, revision: i64) {
        if self.outcome.kind != Kind::Ok {
            self.revision = if outcome.kind == Kind::Ok { revision } else { 0 };
            self.outcome = outcome;
        }
    }

    /// About the bytes of memory that it holds.
    pub fn weight(&self) -> usize {
        let ClientId { user, certificate, address } = &self.client;
        BASE_WEIGHT
            + user.len()
            + certificate.len()
            + address.len()
            + self.method.len()
            + self.subject.weight()
    }

    /// Appends the line.
    pub(crate) fn encode(&self, out: &mut String) {
        let mut line = Object::with_time(out, self.time);
        line.bytes("user", self.client.user.as_bytes());
        if !self.client.certificate.is_empty() {
            line.bytes("certificate", self.client.certificate.as_bytes());
        }
        line.text("address", &self.client.address);
        line.bytes("method", self.method.as_bytes());
        line.text("outcome", self.outcome.kind.name());
        if self.revision != 0 {
            line.value("revision", &Value::Number(self.revision));
        }
        if let Some(code) = self.outcome.code {
            line.text("code", code.name());
        }
        if let Some(error) = &self.outcome.error {
            line.text("error", error);
        }
        for (name, value) in &self.subject.fields {
            line.value(name, value);
        }
        if !self.subject.operations.is_empty() {
            put_list(line.name("ops"), &self.subject.operations, put_operation);
        }
        out.push_str("}\n");
    }
}

/// Appends the line that marks a gap in the log.
pub(crate) fn encode_gap(out: &mut String, dropped: u64) {
    let mut line = Object::with_time(out, SystemTime::now());
    line.name("dropped").push_str(&dropped.to_string());
    out.push_str("}\n");
}

fn put_operation(out: &mut String, operation: &Operation) {
    let mut object = Object::open(out, "op", operation.name);
    if let Some(on_success) = operation.place.on_success {
        object.text("branch", if on_success { "success" } else { "failure" });
    }
    if operation.place.is_nested {
        object.value("nested", &Value::Bool(true));
    }
    object.bytes("key", &operation.key);
    if !operation.range_end.is_empty() {
        object.bytes("range_end", &operation.range_end);
    }
    if operation.lease != 0 {
        object.value("lease", &Value::Lease(operation.lease.cast_unsigned()));
    }
    out.push('}');
}

fn put_list<T>(out: &mut String, items: &[T], put: impl Fn(&mut String, &T)) {
    out.push('[');
    for (index, item) in items.iter().enumerate() {
        if index > 0 {
            out.push(',');
        }
        put(out, item);
    }
    out.push(']');
}

fn put_bytes(out: &mut String, bytes: &[u8]) {
    gotext::json::put_log(out, &Key::from(bytes).to_string());
}

/// A JSON object that has its first member, and lacks its closing brace.
struct Object<'a>(&'a mut String);

impl<'a> Object<'a> {
    fn open(out: &'a mut String, name: &str, word: &str) -> Object<'a> {
        out.extend(["{\"", name, "\":\"", word, "\""]);
        Object(out)
    }

    /// The time has a fixed width, so that lines can be sorted as text.
    fn with_time(out: &'a mut String, time: SystemTime) -> Object<'a> {
        let time = OffsetDateTime::from(time);
        let (hour, minute, second, micro) = time.to_hms_micro();
        Object::open(out, "time", &format!("{}T{hour:02}:{minute:02}:{second:02}.{micro:06}Z", time.date()))
    }

    fn name(&mut self, name: &str) -> &mut String {
        self.0.extend([",\"", name, "\":"]);
        self.0
    }

    fn text(&mut self, name: &str, text: &str) {
        gotext::json::put_log(self.name(name), text);
    }

    fn bytes(&mut self, name: &str, bytes: &[u8]) {
        put_bytes(self.name(name), bytes);
    }

    fn value(&mut self, name: &str, value: &Value) {
        match value {
            Value::Bytes(bytes) => self.bytes(name, bytes),
            Value::List(list) => put_list(self.name(name), list, |out, item| put_bytes(out, item)),
            Value::Number(number) => self.name(name).push_str(&number.to_string()),
            Value::Id(id) => self.text(name, &format!("{id:x}")),
            Value::Lease(id) => self.text(name, &format!("{id:016x}")),
            Value::Bool(on) => self.name(name).push_str(if *on { "true" } else { "false" }),
            Value::Word(word) => self.text(name, word),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use api::etcdserverpb as pb;
    use pb::request_op::Request;
    use prost::Message;
    use serde_json::json;

    use super::*;

    fn record(method: Method, request: &impl Message) -> Record {
        let client = ClientId { user: "al\nice".into(), certificate: String::new(), address: "::1".into() };
        Record::new(client, method.path(), Subject::of_request(method, &request.encode_to_vec()))
    }

    fn line(record: &Record) -> String {
        let mut line = String::new();
        record.encode(&mut line);
        line
    }

    fn parsed(record: &Record) -> serde_json::Value {
        serde_json::from_str(&line(record)).unwrap()
    }

    #[test]
    fn an_applied_write_stays_a_success_when_its_client_disconnects() {
        let put = pb::PutRequest {
            key: b"<a>\"\xff"[..].into(),
            value: "secret".into(),
            lease: 255,
            ..Default::default()
        };
        let mut record = record(Method::KvPut, &put);
        record.time = UNIX_EPOCH + Duration::from_micros(86_400_000_042);
        record.applied(&Reply::Put { revision: 7, prev: Some("secret".into()) });
        record.ended(Outcome::of_status(1, ""), 9);
        let expected = r#"{"time":"1970-01-02T00:00:00.000042Z","user":"al\\nice","address":"::1","method":"/etcdserverpb.KV/Put","outcome":"ok","revision":7,"key":"<a>\\\"\\xff","lease":"00000000000000ff"}"#;
        assert_eq!(line(&record), format!("{expected}\n"));
    }

    #[test]
    fn transactions_are_flattened() {
        let op = |request| vec![pb::RequestOp { request: Some(request) }];
        let put = pb::PutRequest { key: "p".into(), value: "secret".into(), ..Default::default() };
        let delete = pb::DeleteRangeRequest { key: "a".into(), range_end: "b".into(), prev_kv: true };
        let value = Some(pb::compare::TargetUnion::Value("secret".into()));
        let nested =
            pb::TxnRequest { success: op(Request::RequestDeleteRange(delete)), ..Default::default() };
        let txn = pb::TxnRequest {
            compare: vec![pb::Compare { key: "c".into(), target_union: value, ..Default::default() }],
            success: op(Request::RequestPut(put)),
            failure: op(Request::RequestTxn(nested)),
        };
        let expected = json!([
            {"op": "compare", "key": "c"},
            {"op": "put", "branch": "success", "key": "p"},
            {"op": "delete", "branch": "failure", "nested": true, "key": "a", "range_end": "b"},
        ]);
        assert_eq!(parsed(&record(Method::KvTxn, &txn))["ops"], expected);
    }

    #[test]
    fn peer_urls_lose_their_passwords() {
        let urls = vec!["https://u:secret@a:1".into(), "http://b:2".into()];
        let record = record(Method::MemberAdd, &pb::MemberAddRequest { peer_ur_ls: urls, is_learner: true });
        assert_eq!(parsed(&record)["peer_urls"], json!(["https://a:1", "http://b:2"]));
    }
}
