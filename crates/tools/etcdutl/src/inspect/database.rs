//! What a database holds: buckets, revisions, which prefixes and keys take the space, and one key's history.

use std::collections::BTreeMap;

use api::mvccpb::KeyValue;
use bytes::Bytes;
use cli::json::{Writer, base64, quoted};
use cli::{Exit, Outcome, out};
use datadir::database::decode_record;
use gotext::quantity;
use gotext::{quote, unquote};
use mvcc::schema::{self, Bucket};

use super::Output;

/// How much is shown.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Wanted {
    /// Prefixes and keys.
    pub(crate) top: usize,
    /// Parts between slashes that make a prefix.
    pub(crate) depth: usize,
    pub(crate) output: Output,
}

/// The space that one key or one prefix takes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Share {
    /// Keys that exist.
    keys: u64,
    /// Their bytes.
    bytes: u64,
    /// Bytes of all versions, these included.
    history: u64,
    versions: u64,
}

#[derive(Debug, Default)]
struct Counts {
    keys: BTreeMap<Bytes, Share>,
    records: u64,
    /// Bytes of all records as they are stored.
    stored: u64,
    deletions: u64,
    newest: i64,
}

fn count(view: &bolt::View) -> Result<Counts, Exit> {
    let mut counts = Counts::default();
    let Some(bucket) = view.bucket(Bucket::Key.name()).map_err(Exit::error)? else { return Ok(counts) };
    let mut cursor = bucket.cursor();
    while let Some((key, value)) = cursor.next().map_err(Exit::error)? {
        let (revision, is_gone, kv) = decode_record(key, value)?;
        let bytes = (kv.key.len() + kv.value.len()) as u64;
        counts.records += 1;
        counts.stored += (key.len() + value.len()) as u64;
        counts.deletions += u64::from(is_gone);
        counts.newest = revision.main;
        let share = counts.keys.entry(kv.key).or_default();
        share.history += bytes;
        share.versions += 1;
        (share.keys, share.bytes) = if is_gone { (0, 0) } else { (1, bytes) };
    }
    Ok(counts)
}

/// The first parts of a key, with the slash that ends them.
fn prefix(key: &[u8], depth: usize) -> &[u8] {
    let slashes = key.iter().enumerate().skip(1).filter(|(_, byte)| **byte == b'/');
    slashes.map(|(at, _)| at + 1).take(depth).last().map_or(key, |end| &key[..end])
}

fn largest(shares: BTreeMap<Bytes, Share>, top: usize) -> Vec<(Bytes, Share)> {
    let mut shares: Vec<(Bytes, Share)> = shares.into_iter().collect();
    shares.sort_by_key(|(_, share)| std::cmp::Reverse(share.history));
    shares.truncate(top);
    shares
}

/// Prints which prefixes and keys take the space.
pub(crate) fn space(view: &bolt::View, wanted: Wanted) -> Outcome {
    let counts = count(view)?;
    let mut prefixes: BTreeMap<Bytes, Share> = BTreeMap::new();
    for (key, share) in &counts.keys {
        let sum = prefixes.entry(Bytes::copy_from_slice(prefix(key, wanted.depth))).or_default();
        sum.keys += share.keys;
        sum.bytes += share.bytes;
        sum.history += share.history;
        sum.versions += share.versions;
    }
    let compacted = view.get(Bucket::Meta.name(), schema::FINISHED_COMPACT_REV).map_err(Exit::error)?;
    let compacted = compacted.and_then(schema::read_compact_rev).unwrap_or(0);
    let live: u64 = counts.keys.values().map(|share| share.keys).sum();
    let (prefixes, keys) = (largest(prefixes, wanted.top), largest(counts.keys, wanted.top));
    let sizes = view.sizes();
    if wanted.output == Output::Json {
        let list = |shares: &[(Bytes, Share)]| {
            let items = shares.iter().map(|(name, share)| {
                let mut object = Writer::object();
                // JSON has no other bytes than those of text.
                let name = std::str::from_utf8(name).map_or_else(|_| quote(name), str::to_owned);
                object.field("name", quoted(&name)).field("keys", share.keys);
                object.field("bytes", share.bytes).field("history_bytes", share.history);
                object.field("versions", share.versions);
                object.end()
            });
            format!("[{}]", items.collect::<Vec<_>>().join(","))
        };
        let mut object = Writer::object();
        object.field("size", sizes.total).field("size_in_use", sizes.in_use);
        object.field("revision", counts.newest).field("compact_revision", compacted);
        object.field("keys", live).field("records", counts.records).field("deletions", counts.deletions);
        object.field("prefixes", list(&prefixes)).field("largest_keys", list(&keys));
        return out(object.end() + "\n");
    }
    out(format!("size: {}, {} in use\n", quantity::bytes(sizes.total), quantity::bytes(sizes.in_use)))?;
    out("buckets:\n")?;
    for name in view.bucket_names().map_err(Exit::error)? {
        let Some(bucket) = view.bucket(name).map_err(Exit::error)? else { continue };
        // The largest bucket has already been counted.
        let is_counted = name == Bucket::Key.name();
        let (mut records, mut bytes) = if is_counted { (counts.records, counts.stored) } else { (0, 0) };
        let mut cursor = bucket.cursor();
        while !is_counted && let Some((key, value)) = cursor.next().map_err(Exit::error)? {
            records += 1;
            bytes += (key.len() + value.len()) as u64;
        }
        out(format!(
            "  {:<16} {records:>10} records  {:>8}\n",
            String::from_utf8_lossy(name),
            quantity::bytes(bytes)
        ))?;
    }
    out(format!(
        "revisions: newest {}, compacted up to {compacted}\nkeys: {live}, in {} versions, {} of them deletions\n",
        counts.newest, counts.records, counts.deletions
    ))?;
    for (what, shares) in [("prefixes", prefixes), ("keys", keys)] {
        out(format!("largest {what} (all versions; the present one; how many):\n"))?;
        for (name, share) in shares {
            let (history, bytes) = (quantity::bytes(share.history), quantity::bytes(share.bytes));
            out(format!("  {history:>8}  {bytes:>8}  {:>8}  {}\n", share.versions, shown(&name)))?;
        }
    }
    Ok(())
}

/// A key as it is, or quoted if it is not plain text.
fn shown(key: &[u8]) -> String {
    let quoted = quote(key);
    let inside = &quoted[1..quoted.len() - 1];
    if inside.as_bytes() == key && !key.is_empty() { inside.to_owned() } else { quoted }
}

/// The key that was typed: as it is, or quoted if it is shown so. No command line can hold a zero byte, and its text is
/// UTF-8.
pub(crate) fn typed_key(text: &str) -> Vec<u8> {
    match unquote(text.as_bytes()) {
        Some((key, b"")) if shown(&key) == text => key,
        _ => text.as_bytes().to_vec(),
    }
}

/// Which versions of a key to print, and how.
#[derive(Clone, Debug)]
pub(crate) struct KeyQuery {
    pub(crate) key: Vec<u8>,
    /// Later versions are ignored. 0 means no limit.
    pub(crate) revision: i64,
    pub(crate) output: Output,
}

/// A stored version of a key.
struct KeyVersion {
    revision: i64,
    /// `None` for a deletion.
    kv: Option<KeyValue>,
}

impl KeyVersion {
    /// Keys and values are in base64, as in the JSON of `etcdctl get`.
    fn json(&self, key: &[u8]) -> String {
        let mut object = Writer::object();
        object.field("key", base64(key)).field("revision", self.revision).field("deleted", self.kv.is_none());
        if let Some(kv) = &self.kv {
            object.field("create_revision", kv.create_revision).field("version", kv.version);
            object.number("lease", kv.lease).field("value", base64(&kv.value));
        }
        object.end() + "\n"
    }

    fn text(&self) -> String {
        let Some(kv) = &self.kv else { return format!("revision {}: deleted\n", self.revision) };
        let lease = if kv.lease == 0 { String::new() } else { format!(", lease {:x}", kv.lease) };
        let size = quantity::bytes(kv.value.len() as u64);
        let what = kubernetes::name(&kv.value).unwrap_or_else(|| beginning(&kv.value));
        format!("revision {}: version {}, {size}{lease}: {what}\n", self.revision, kv.version)
    }
}

/// Calls `visit` with each version that the query selects, oldest first.
fn versions(view: &bolt::View, query: &KeyQuery, mut visit: impl FnMut(KeyVersion) -> Outcome) -> Outcome {
    let Some(bucket) = view.bucket(Bucket::Key.name()).map_err(Exit::error)? else { return Ok(()) };
    let mut cursor = bucket.cursor();
    while let Some((key, value)) = cursor.next().map_err(Exit::error)? {
        let (revision, is_gone, kv) = decode_record(key, value)?;
        if query.revision != 0 && revision.main > query.revision {
            break;
        }
        if kv.key == query.key {
            visit(KeyVersion { revision: revision.main, kv: (!is_gone).then_some(kv) })?;
        }
    }
    Ok(())
}

/// Prints every version of a key that is still stored.
pub(crate) fn history(view: &bolt::View, query: &KeyQuery) -> Outcome {
    let mut found = false;
    versions(view, query, |version| {
        found = true;
        out(if query.output == Output::Json { version.json(&query.key) } else { version.text() })
    })?;
    if found { Ok(()) } else { Err(Exit::error(format!("found no version of {}", quote(&query.key)))) }
}

/// Prints the value that a key had at a revision, and nothing else.
pub(crate) fn value(view: &bolt::View, query: &KeyQuery) -> Outcome {
    let mut last = None;
    versions(view, query, |version| {
        last = Some(version);
        Ok(())
    })?;
    let Some(version @ KeyVersion { kv: Some(kv), .. }) = &last else {
        let key = quote(&query.key);
        return Err(Exit::error(match query.revision {
            0 => format!("{key} does not exist"),
            at => format!("{key} does not exist at revision {at}, or that revision has been compacted"),
        }));
    };
    match query.output {
        Output::Json => out(version.json(&query.key)),
        Output::Text => out(kubernetes::readable(&kv.value).map_err(Exit::error)?),
    }
}

/// The first bytes of a value, quoted.
fn beginning(value: &[u8]) -> String {
    const SHOWN: usize = 80;
    if value.len() <= SHOWN { quote(value) } else { format!("{}...", quote(&value[..SHOWN])) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefixes_end_with_a_slash() {
        let key = b"/registry/pods/default/web";
        assert_eq!(prefix(key, 1), b"/registry/");
        assert_eq!(prefix(key, 2), b"/registry/pods/");
        assert_eq!(prefix(key, 9), b"/registry/pods/default/");
        assert_eq!((prefix(b"plain", 2), prefix(b"/", 2)), (&b"plain"[..], &b"/"[..]));
    }

    /// Keys that are no text were listed, and then no version of them was found.
    #[test]
    fn a_key_can_be_typed_as_it_is_shown() {
        for key in [&b"/app/a"[..], b"\xff\x00\x01", b"a\nb", b"\"a\"", b"a\\b", b"", "\u{fc}".as_bytes()] {
            assert_eq!(typed_key(&shown(key)), key, "{}", shown(key));
        }
        assert_eq!(typed_key("\"a\""), b"\"a\"", "these quotes belong to the key");
    }
}
