//! Compares the values of two sources, key by key.

use std::cmp::Ordering;

use api::mvccpb::KeyValue;
use bytes::Bytes;

use crate::Error;
use crate::source::{Keys, Source};

/// A key that at least one source has.
pub struct Pair {
    /// The key.
    pub key: Bytes,
    /// Its value in the first source.
    pub old: Option<Bytes>,
    /// Its value in the second source.
    pub new: Option<Bytes>,
}

struct Side<'a> {
    keys: Keys<'a>,
    head: Option<KeyValue>,
}

impl Side<'_> {
    async fn peek(&mut self) -> Result<Option<&Bytes>, Error> {
        if self.head.is_none() {
            self.head = self.keys.next_key().await?;
        }
        Ok(self.head.as_ref().map(|kv| &kv.key))
    }
}

/// Yields the keys of both sources in order.
pub struct Pairs<'a> {
    old: Side<'a>,
    new: Side<'a>,
}

impl<'a> Pairs<'a> {
    /// Starts at the first key.
    pub fn new(old: &Source<'a>, new: &Source<'a>) -> Pairs<'a> {
        Pairs { old: Side { keys: old.keys(), head: None }, new: Side { keys: new.keys(), head: None } }
    }

    /// `None` at the end.
    pub async fn next_pair(&mut self) -> Result<Option<Pair>, Error> {
        let (order, key) = match (self.old.peek().await?, self.new.peek().await?) {
            (None, None) => return Ok(None),
            (Some(old), None) => (Ordering::Less, old.clone()),
            (None, Some(new)) => (Ordering::Greater, new.clone()),
            (Some(old), Some(new)) => (old.cmp(new), old.min(new).clone()),
        };
        let old = self.old.head.take_if(|_| order.is_le()).map(|kv| kv.value);
        let new = self.new.head.take_if(|_| order.is_ge()).map(|kv| kv.value);
        Ok(Some(Pair { key, old, new }))
    }
}
