//! `--namespace`: adds a prefix to the keys of requests, and removes it from those of answers.

use api::ErrorCode;
use api::etcdserverpb::{
    Compare, DeleteRangeResponse, PutResponse, RangeResponse, RequestOp, ResponseOp, TxnRequest, TxnResponse,
    request_op, response_op,
};
use api::mvccpb::{Event, KeyValue};
use bytes::Bytes;

/// The prefix; empty without a namespace.
#[derive(Clone, Debug, Default)]
pub(super) struct Namespace(Bytes);

impl Namespace {
    pub(super) fn new(prefix: &str) -> Namespace {
        Namespace(Bytes::copy_from_slice(prefix.as_bytes()))
    }

    fn is_none(&self) -> bool {
        self.0.is_empty()
    }

    /// The key with the prefix.
    pub(super) fn key(&self, key: &Bytes) -> Bytes {
        if self.is_none() { key.clone() } else { [&self.0[..], key].concat().into() }
    }

    /// Adds the prefix to a key and the end of its range.
    pub(super) fn enter(&self, key: &mut Bytes, end: &mut Bytes) {
        if self.is_none() {
            return;
        }
        *key = self.key(key);
        if end == &b"\0"[..] {
            *end = client::prefix_end(&self.0).into();
        } else if !end.is_empty() {
            *end = self.key(end);
        }
    }

    /// The same for a key that must not be empty. The prefix would make an empty key valid.
    pub(super) fn enter_named(&self, key: &mut Bytes, end: &mut Bytes) -> Result<(), ErrorCode> {
        if !self.is_none() && key.is_empty() {
            return Err(ErrorCode::EmptyKey);
        }
        self.enter(key, end);
        Ok(())
    }

    /// Adds the prefix to all keys of a transaction.
    pub(super) fn enter_txn(&self, txn: &mut TxnRequest) {
        if self.is_none() {
            return;
        }
        for Compare { key, range_end, .. } in &mut txn.compare {
            self.enter(key, range_end);
        }
        for RequestOp { request } in txn.success.iter_mut().chain(&mut txn.failure) {
            match request {
                Some(request_op::Request::RequestRange(range)) => {
                    self.enter(&mut range.key, &mut range.range_end);
                }
                Some(request_op::Request::RequestPut(put)) => put.key = self.key(&put.key),
                Some(request_op::Request::RequestDeleteRange(delete)) => {
                    self.enter(&mut delete.key, &mut delete.range_end);
                }
                Some(request_op::Request::RequestTxn(txn)) => self.enter_txn(txn),
                None => {}
            }
        }
    }

    /// Removes the prefix from a key.
    pub(super) fn strip(&self, key: &mut Bytes) {
        if key.starts_with(&self.0) {
            *key = key.slice(self.0.len()..);
        }
    }

    fn leave<'a>(&self, pairs: impl IntoIterator<Item = &'a mut KeyValue>) {
        if !self.is_none() {
            pairs.into_iter().for_each(|pair| self.strip(&mut pair.key));
        }
    }

    pub(super) fn leave_range(&self, answer: &mut RangeResponse) {
        self.leave(&mut answer.kvs);
    }

    pub(super) fn leave_put(&self, answer: &mut PutResponse) {
        self.leave(&mut answer.prev_kv);
    }

    pub(super) fn leave_delete(&self, answer: &mut DeleteRangeResponse) {
        self.leave(&mut answer.prev_kvs);
    }

    pub(super) fn leave_txn(&self, answer: &mut TxnResponse) {
        for ResponseOp { response } in &mut answer.responses {
            match response {
                Some(response_op::Response::ResponseRange(range)) => self.leave_range(range),
                Some(response_op::Response::ResponsePut(put)) => self.leave_put(put),
                Some(response_op::Response::ResponseDeleteRange(delete)) => self.leave_delete(delete),
                Some(response_op::Response::ResponseTxn(txn)) => self.leave_txn(txn),
                None => {}
            }
        }
    }

    pub(super) fn leave_events(&self, events: &mut [Event]) {
        for event in events {
            self.leave(event.kv.iter_mut().chain(&mut event.prev_kv));
        }
    }

    /// Keeps only the keys of a lease that are in the namespace, without their prefix.
    pub(super) fn leave_keys(&self, keys: &mut Vec<Bytes>) {
        keys.retain(|key| key.starts_with(&self.0));
        keys.iter_mut().for_each(|key| self.strip(key));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_stay_in_the_namespace() {
        let entered = |prefix: &str, key: &'static str, end: &'static str| {
            let (mut key, mut end) = (Bytes::from(key), Bytes::from(end));
            Namespace::new(prefix).enter(&mut key, &mut end);
            (key, end)
        };
        assert_eq!(entered("ns/", "a", ""), ("ns/a".into(), "".into()));
        assert_eq!(entered("ns/", "a", "c"), ("ns/a".into(), "ns/c".into()));
        assert_eq!(entered("ns/", "\0", "\0"), ("ns/\0".into(), "ns0".into()));
        assert_eq!(entered("", "a", "\0"), ("a".into(), "\0".into()));
        let named = |prefix: &str| Namespace::new(prefix).enter_named(&mut Bytes::new(), &mut Bytes::new());
        assert_eq!((named("ns/"), named("")), (Err(ErrorCode::EmptyKey), Ok(())));
    }

    #[test]
    fn keys_of_a_lease_outside_the_namespace_are_not_shown() {
        let mut keys = vec![Bytes::from("ns/a"), Bytes::from("other"), Bytes::from("ns")];
        Namespace::new("ns/").leave_keys(&mut keys);
        assert_eq!(keys, ["a"]);
    }
}
