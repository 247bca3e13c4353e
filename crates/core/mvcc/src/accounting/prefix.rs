//! The prefix under which a key is accounted.

/// Slashes beyond this length do not end a prefix.
const LEN_MAX: usize = 128;

/// The first two directories of a key, or three if the second is only a group of others, as in
/// `/registry/apps.example.com/widgets/`. For Kubernetes this is the resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Prefix {
    bytes: Box<[u8]>,
    /// Whether further slashes make no difference.
    is_complete: bool,
}

impl Prefix {
    /// The prefix of a key. It is empty if the key has no directory.
    pub fn of(key: &[u8]) -> Prefix {
        let Split { len, is_complete, .. } = split(key);
        Prefix { bytes: key[..len].into(), is_complete }
    }

    /// Empty, or ending with a slash.
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Whether this is the prefix of `key`. It is faster than [`Prefix::of`].
    #[inline]
    pub fn is_of(&self, key: &[u8]) -> bool {
        key.starts_with(&self.bytes) && (self.is_complete || !has_slash(rest_of(key, self.bytes.len())))
    }
}

/// The lengths of a key's first directory and of its prefix.
pub(super) struct Split {
    pub(super) top_len: usize,
    pub(super) len: usize,
    is_complete: bool,
}

pub(super) fn split(key: &[u8]) -> Split {
    let top_len = next_directory(key, 0).unwrap_or(0);
    let Some(second) = next_directory(key, top_len) else {
        return Split { top_len, len: top_len, is_complete: false };
    };
    let name = &key[top_len..second - 1];
    if !(name.contains(&b'.') || matches!(name, b"services" | b"registry")) {
        return Split { top_len, len: second, is_complete: true };
    }
    let third = next_directory(key, second);
    Split { top_len, len: third.unwrap_or(second), is_complete: third.is_some() }
}

/// The part of a key in which a directory that starts at `from` can end. A leading slash ends none.
#[inline]
fn rest_of(key: &[u8], from: usize) -> &[u8] {
    key.get(from.max(1)..key.len().min(LEN_MAX)).unwrap_or_default()
}

/// The end of the directory that starts at `from`.
fn next_directory(key: &[u8], from: usize) -> Option<usize> {
    Some(from.max(1) + 1 + rest_of(key, from).iter().position(|byte| *byte == b'/')?)
}

/// Every request may call this. On names of a few words, `contains` needs several times the instructions.
#[inline]
fn has_slash(bytes: &[u8]) -> bool {
    /// Without a short circuit, each chunk becomes one vector comparison. `None` if there is less than one.
    fn in_chunks<const N: usize>(bytes: &[u8]) -> Option<bool> {
        let has_slash = |chunk: &[u8; N]| chunk.iter().fold(false, |found, byte| found | (*byte == b'/'));
        Some(has_slash(bytes.last_chunk()?) || bytes.as_chunks().0.iter().any(has_slash))
    }
    in_chunks::<16>(bytes).or_else(|| in_chunks::<8>(bytes)).unwrap_or_else(|| bytes.contains(&b'/'))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn prefixes_of_kubernetes_are_resources() {
        for (key, prefix) in [
            ("/registry/pods/default/web", "/registry/pods/"),
            ("/registry/services/specs/default/web", "/registry/services/specs/"),
            ("/registry/cert-manager.io/orders/default/a", "/registry/cert-manager.io/orders/"),
            ("/tenant/registry/pods/default/web", "/tenant/registry/pods/"),
            ("/registry/health", "/registry/"),
            ("app/users/7/name", "app/users/"),
            ("compact_rev_key", ""),
            ("/key", ""),
            ("", ""),
        ] {
            assert_eq!(Prefix::of(key.as_bytes()).as_bytes(), prefix.as_bytes(), "{key}");
        }
        assert_eq!(Prefix::of(format!("/a/{}/b", "x".repeat(LEN_MAX)).as_bytes()).as_bytes(), b"/a/");
    }

    proptest! {
        #![proptest_config(property::config(256))]
        #[test]
        fn a_slash_is_found_at_any_position(mut bytes: Vec<u8>, at: usize) {
            prop_assert_eq!(has_slash(&bytes), bytes.contains(&b'/'));
            bytes.retain(|byte| *byte != b'/');
            prop_assert!(!has_slash(&bytes));
            bytes.insert(at % (bytes.len() + 1), b'/');
            prop_assert!(has_slash(&bytes));
        }

        #[test]
        fn is_of_agrees_with_of(one in "[a./]{0,7}", other in "[a./]{0,7}") {
            let prefix = Prefix::of(one.as_bytes());
            prop_assert_eq!(prefix.is_of(other.as_bytes()), prefix == Prefix::of(other.as_bytes()));
        }
    }
}
