//! The header fields of one request, in two buffers that are reused for later calls.

use crate::hpack::name::Name;
use crate::limits::SPARE_STREAM_BYTES;

#[derive(Clone, Copy, Debug)]
struct Pos {
    at: u32,
    name_len: u32,
    value_len: u32,
    name: Name,
}

/// The header fields of a request as received, pseudo-headers included. Binary fields (`-bin`) are still in
/// base64.
#[derive(Clone, Debug, Default)]
pub struct Metadata {
    bytes: Vec<u8>,
    fields: Vec<Pos>,
    /// One bit for each [`Name`] among the fields. Every call looks for several that it usually lacks.
    present: u32,
    deadline: Option<u64>,
}

impl Metadata {
    /// Builds the fields of a call that begins in this process. Names must be in lower case.
    pub fn of<N: AsRef<[u8]>, V: AsRef<[u8]>>(fields: impl IntoIterator<Item = (N, V)>) -> Metadata {
        let mut metadata = Metadata::default();
        for (name, value) in fields {
            metadata.push(Name::of(name.as_ref()), name.as_ref(), value.as_ref());
        }
        metadata
    }

    /// The first value of a field, by its lower-case name.
    pub fn get(&self, name: &str) -> Option<&[u8]> {
        let wanted = Name::of(name.as_bytes());
        self.fields
            .iter()
            .find(|p| p.name == wanted && self.name_of(p) == name.as_bytes())
            .map(|p| self.value_of(p))
    }

    /// All values of a field, by its lower-case name.
    pub fn get_all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a [u8]> {
        self.iter().filter(move |(n, _)| *n == name.as_bytes()).map(|(_, v)| v)
    }

    /// All fields in wire order.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.fields.iter().map(|p| (self.name_of(p), self.value_of(p)))
    }

    /// `token`, the auth token of etcd's clients.
    pub fn token(&self) -> Option<&[u8]> {
        self.known(Name::Token)
    }

    /// `authorization`, in which the JSON gateway and some clients send the token.
    pub fn authorization(&self) -> Option<&[u8]> {
        self.known(Name::Authorization)
    }

    /// Whether the caller requires a leader (`hasleader: true`).
    pub fn has_leader(&self) -> bool {
        self.known(Name::HasLeader) == Some(b"true")
    }

    /// `client-api-version`. It may be invalid UTF-8.
    pub fn client_api_version(&self) -> Option<&[u8]> {
        self.known(Name::ClientApiVersion)
    }

    /// `user-agent`.
    pub fn user_agent(&self) -> Option<&[u8]> {
        self.known(Name::UserAgent)
    }

    /// `:authority`, or `host` if a client sends that instead.
    pub fn authority(&self) -> Option<&[u8]> {
        self.known(Name::Authority).or_else(|| self.known(Name::Host))
    }

    /// The call's deadline according to `grpc-timeout`, on the clock whose time `receive` gets.
    pub fn deadline_ms(&self) -> Option<u64> {
        self.deadline
    }

    pub(crate) fn known(&self, name: Name) -> Option<&[u8]> {
        if self.present & (1 << name as u8) == 0 {
            return None;
        }
        self.fields.iter().find(|p| p.name == name).map(|p| self.value_of(p))
    }

    #[inline]
    pub(crate) fn push(&mut self, name: Name, name_bytes: &[u8], value: &[u8]) {
        let at = self.bytes.len() as u32;
        if name.spelling().is_none() {
            self.bytes.extend_from_slice(name_bytes);
        }
        let name_len = self.bytes.len() as u32 - at;
        self.fields.push(Pos { at, name_len, value_len: value.len() as u32, name });
        self.present |= 1 << name as u8;
        self.bytes.extend_from_slice(value);
    }

    pub(crate) fn set_deadline(&mut self, deadline: Option<u64>) {
        self.deadline = deadline;
    }

    /// Bytes that the fields take up.
    pub(crate) fn len(&self) -> usize {
        self.bytes.len() + self.fields.len() * size_of::<Pos>()
    }

    /// Number of fields.
    pub(crate) fn count(&self) -> usize {
        self.fields.len()
    }

    /// Name and value of a field, by its place in wire order.
    pub(crate) fn field(&self, at: usize) -> (&[u8], &[u8]) {
        (self.name_of(&self.fields[at]), self.value_of(&self.fields[at]))
    }

    /// Removes all fields, and keeps a limited amount of memory for reuse.
    pub(crate) fn clear(&mut self) {
        self.bytes.clear();
        self.fields.clear();
        self.present = 0;
        self.deadline = None;
        if self.footprint() > SPARE_STREAM_BYTES {
            *self = Metadata::default();
        }
    }

    pub(crate) fn footprint(&self) -> usize {
        self.bytes.capacity() + self.fields.capacity() * size_of::<Pos>()
    }

    fn name_of(&self, p: &Pos) -> &[u8] {
        p.name.spelling().unwrap_or(&self.bytes[p.at as usize..][..p.name_len as usize])
    }

    fn value_of(&self, p: &Pos) -> &[u8] {
        &self.bytes[(p.at + p.name_len) as usize..][..p.value_len as usize]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_name_is_returned_as_it_was_sent() {
        let names = ":method :path :scheme :authority :status content-type content-length te host user-agent \
                     grpc-timeout grpc-encoding authorization token hasleader client-api-version upgrade x-y Upper";
        let fields: Vec<_> = names.split(' ').map(|name| (name.as_bytes(), &name.as_bytes()[1..])).collect();
        let mut metadata = Metadata::of(fields.clone());
        assert_eq!(metadata.iter().collect::<Vec<_>>(), fields);
        assert_eq!(metadata.token(), Some(&b"oken"[..]));
        metadata.clear();
        assert_eq!(metadata.token(), None);
    }

    #[test]
    fn lookups() {
        let mut m = Metadata::default();
        for (n, v) in [("token", "a.1"), ("x", "1"), ("x", "2"), ("hasleader", "true"), ("host", "h")] {
            m.push(Name::of(n.as_bytes()), n.as_bytes(), v.as_bytes());
        }
        assert_eq!(m.token(), Some(&b"a.1"[..]));
        assert_eq!(m.get("token"), Some(&b"a.1"[..]));
        assert_eq!(m.get("x"), Some(&b"1"[..]));
        assert_eq!(m.get_all("x").collect::<Vec<_>>(), [b"1", b"2"]);
        assert_eq!(m.get("y"), None);
        assert_eq!(m.authority(), Some(&b"h"[..]));
        assert!(m.has_leader());
        assert_eq!(m.iter().count(), 5);
        m.clear();
        assert!(!m.has_leader() && m.iter().next().is_none());
    }
}
