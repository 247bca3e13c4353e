//! What a database holds: buckets, revisions, which prefixes and keys take the space, and one key's history.

use std::collections::BTreeMap;

use bytes::Bytes;
use cli::json::{Writer, quoted};
use cli::text::shown_key;
use cli::{Exit, Outcome, out};
use datadir::database::decode_record;
use datadir::versions::{KeyVersion, visit_versions};
use gotext::quantity;
use gotext::quote;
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
            out(format!("  {history:>8}  {bytes:>8}  {:>8}  {}\n", share.versions, shown_key(&name)))?;
        }
    }
    Ok(())
}

/// Which versions of a key to print, and how.
#[derive(Clone, Debug)]
pub(crate) struct KeyQuery {
    pub(crate) key: Vec<u8>,
    /// Later versions are ignored. 0 means no limit.
    pub(crate) revision: i64,
    pub(crate) output: Output,
}

fn json_line(version: &KeyVersion, key: &[u8]) -> String {
    version.json(key).end() + "\n"
}

fn text_line(version: &KeyVersion) -> String {
    let Some(kv) = &version.kv else { return format!("revision {}: deleted\n", version.revision) };
    let lease = if kv.lease == 0 { String::new() } else { format!(", lease {:x}", kv.lease) };
    let size = quantity::bytes(kv.value.len() as u64);
    let what = kubernetes::name(&kv.value).unwrap_or_else(|| beginning(&kv.value));
    format!("revision {}: version {}, {size}{lease}: {what}\n", version.revision, kv.version)
}

/// Prints every version of a key that is still stored.
pub(crate) fn history(view: &bolt::View, query: &KeyQuery) -> Outcome {
    let mut found = false;
    visit_versions(view, &query.key, query.revision, |version| {
        found = true;
        out(if query.output == Output::Json { json_line(&version, &query.key) } else { text_line(&version) })
    })?;
    if found { Ok(()) } else { Err(Exit::error(format!("found no version of {}", quote(&query.key)))) }
}

/// Prints the value that a key had at a revision, and nothing else.
pub(crate) fn value(view: &bolt::View, query: &KeyQuery) -> Outcome {
    let mut last = None;
    visit_versions(view, &query.key, query.revision, |version| -> Outcome {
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
        Output::Json => out(json_line(version, &query.key)),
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
}
