//! The keys that this proxy has leased, with their values.
//!
//! - An entry stands for a leasing key that this proxy has created, identified by its create revision. The
//!   entry is removed before anybody is asked to delete that leasing key, and until then nobody else can
//!   write the key.
//! - Events about a leasing key may arrive before the answer to the call that created it. They are remembered
//!   until that call has ended.
//! - A value is shown only while no write through this proxy is on its way.
//! - A write with an unknown outcome may still be made later, so its key is given up. That is enough, because
//!   such a write fails if a newer leasing key exists by then.
//! - The number of entries and their bytes are bounded. The least recently read ones are given up first.

use std::collections::BTreeMap;
use std::collections::btree_map;

use api::etcdserverpb::ResponseHeader;
use api::mvccpb::KeyValue;
use bytes::Bytes;
use tokio::time::{Duration, Instant};

/// Most keys leased at a time.
const ENTRIES_MAX: usize = 2048;
/// Most bytes of their values.
const BYTES_MAX: usize = 256 << 20;
/// How long a key is not leased again after another proxy wanted it, as in etcd.
const CONTENDED: Duration = Duration::from_secs(2);

/// A value that is known; `None` if the key does not exist.
type Known = Option<KeyValue>;

struct Entry {
    /// Create revision of the leasing key.
    revision: i64,
    value: Option<Known>,
    /// Writes on their way.
    writes: usize,
    /// When the last of them began.
    written: u64,
    /// When it was last read.
    used: u64,
}

/// The result of a lookup.
#[derive(Debug, PartialEq)]
pub(super) enum Found {
    /// The value.
    Value(Known),
    /// The key is leased, but its value is not known. The caller may read it, and then pass it to
    /// [`Leased::learn`] with this number.
    Held(u64),
    /// The key may be leased, with this lease. [`Leased::made`] or [`Leased::not_made`] must follow.
    Free(i64),
    /// The cluster must be asked, and the key cannot be leased now.
    Nothing,
}

/// A leased key that is being written: its name, the create revision of its leasing key, and when the write
/// began.
pub(super) type Held = (Bytes, i64, u64);

/// Leased keys with their values.
#[derive(Default)]
pub(super) struct Leased {
    /// The lease that leasing keys are attached to, and until when it is certain to live.
    lease: Option<(i64, Instant)>,
    entries: BTreeMap<Bytes, Entry>,
    by_use: BTreeMap<u64, Bytes>,
    bytes: usize,
    clock: u64,
    /// Keys that a call is about to lease. For each, the newest revision of which it is known that leasing keys
    /// created up to it are gone, or have to be given up.
    making: BTreeMap<Bytes, i64>,
    contended: BTreeMap<Bytes, Instant>,
    /// Leasing keys to be deleted, with their create revisions.
    given_up: BTreeMap<Bytes, i64>,
    newest: Option<ResponseHeader>,
}

fn size(value: &Option<Known>) -> usize {
    value.iter().flatten().map(|kv| kv.key.len() + kv.value.len()).sum()
}

impl Leased {
    /// Starts with a new lease.
    pub(super) fn begin(&mut self, lease: i64, until: Instant) {
        self.lease = Some((lease, until));
    }

    /// The lease was renewed.
    pub(super) fn extend(&mut self, until: Instant) {
        if let Some((_, before)) = &mut self.lease {
            *before = until;
        }
    }

    /// Until when the lease is certain to live.
    pub(super) fn until(&self) -> Option<Instant> {
        self.lease.map(|(_, until)| until)
    }

    /// Forgets all leased keys, because their lease is over.
    pub(super) fn end(&mut self) {
        // Calls that are about to lease a key must still find it in `making`. They notice that the lease has
        // gone.
        let (clock, newest, making) = (self.clock, self.newest, std::mem::take(&mut self.making));
        *self = Leased { clock, newest, making, ..Leased::default() };
    }

    /// The newest header seen. No leased value has changed since its revision.
    pub(super) fn newest(&self) -> Option<ResponseHeader> {
        self.newest
    }

    pub(super) fn see(&mut self, header: Option<ResponseHeader>) {
        if header.map(|header| header.revision) > self.newest.map(|header| header.revision) {
            self.newest = header;
        }
    }

    /// Looks a key up.
    pub(super) fn find(&mut self, key: &Bytes, now: Instant) -> Found {
        let Some((lease, _)) = self.lease.filter(|(_, until)| now < *until) else { return Found::Nothing };
        let Some(entry) = self.entries.get_mut(key) else {
            let is_contended = self.contended.get(key).is_some_and(|at| now < *at + CONTENDED);
            let is_given_up = self.given_up.contains_key(key);
            if is_contended || is_given_up || self.given_up.len() >= ENTRIES_MAX {
                return Found::Nothing;
            }
            return match self.making.entry(key.clone()) {
                btree_map::Entry::Vacant(place) => {
                    place.insert(0);
                    Found::Free(lease)
                }
                btree_map::Entry::Occupied(_) => Found::Nothing,
            };
        };
        self.clock += 1;
        let name = self.by_use.remove(&entry.used).expect("every entry stands there");
        self.by_use.insert(self.clock, name);
        entry.used = self.clock;
        match &entry.value {
            _ if entry.writes > 0 => Found::Nothing,
            Some(value) => Found::Value(value.clone()),
            None => Found::Held(entry.written),
        }
    }

    /// Adds a leased key. Its leasing key was created at this revision, when the key had this value.
    pub(super) fn made(&mut self, key: &Bytes, lease: i64, revision: i64, value: Known) {
        let is_over = self.making.remove(key).is_none_or(|over| revision <= over);
        if is_over || self.lease.is_none_or(|(now, _)| now != lease) {
            return;
        }
        self.clock += 1;
        let value = Some(value);
        self.bytes += size(&value);
        self.by_use.insert(self.clock, key.clone());
        let entry = Entry { revision, value, writes: 0, written: self.clock, used: self.clock };
        self.entries.insert(key.clone(), entry);
        self.shrink();
    }

    /// The leasing key was not created, or nobody knows whether it was.
    pub(super) fn not_made(&mut self, key: &Bytes) {
        self.making.remove(key);
    }

    /// Stores the value of a key that was found held, and was read since.
    pub(super) fn learn(&mut self, key: &Bytes, written: u64, value: Known) {
        let entry = self.entries.get_mut(key);
        let Some(entry) = entry.filter(|entry| entry.writes == 0 && entry.written == written) else { return };
        if value.as_ref().is_some_and(|kv| kv.lease != 0) {
            // Such a key disappears when its own lease ends, without a request to give it up.
            return self.give_up(key);
        }
        self.bytes -= size(&entry.value);
        entry.value = Some(value);
        self.bytes += size(&entry.value);
        self.shrink();
    }

    fn shrink(&mut self) {
        while self.entries.len() > ENTRIES_MAX || self.bytes > BYTES_MAX {
            let Some((_, oldest)) = self.by_use.first_key_value() else { return };
            let oldest = oldest.clone();
            self.give_up(&oldest);
        }
    }

    /// Begins a write of these keys. Returns those that are leased.
    pub(super) fn write<'a>(&mut self, keys: impl IntoIterator<Item = &'a Bytes>) -> Vec<Held> {
        let mut held = Vec::new();
        for key in keys {
            let Some(entry) = self.entries.get_mut(key) else { continue };
            self.clock += 1;
            self.bytes -= size(&entry.value);
            (entry.value, entry.written) = (None, self.clock);
            entry.writes += 1;
            held.push((key.clone(), entry.revision, entry.written));
        }
        held
    }

    /// Ends a write that was made. `value` is what the key has since; `None` if that is not known.
    pub(super) fn written(&mut self, (key, revision, written): &Held, value: Option<Known>) {
        let Some(entry) = self.entries.get_mut(key).filter(|entry| entry.revision == *revision) else {
            return;
        };
        entry.writes -= 1;
        if entry.writes > 0 || entry.written != *written {
            // Writes that overlap may have been made in any order, so none of them tells the value.
            self.clock += 1;
            entry.written = self.clock;
        } else if let Some(value) = value {
            self.learn(key, *written, value);
        }
    }

    /// Gives up the key of a write whose outcome is unknown: it may have been made, or may still be.
    pub(super) fn lost(&mut self, (key, revision, _): &Held) {
        if self.entries.get(key).is_some_and(|entry| entry.revision == *revision) {
            self.give_up(key);
        }
    }

    fn remove(&mut self, key: &Bytes) -> Option<i64> {
        let entry = self.entries.remove(key)?;
        self.by_use.remove(&entry.used);
        self.bytes -= size(&entry.value);
        Some(entry.revision)
    }

    fn give_up(&mut self, key: &Bytes) {
        if let Some(revision) = self.remove(key) {
            self.orphan(key, revision);
        }
    }

    /// The leasing keys of this key that were created up to a revision are gone, or have to be given up.
    pub(super) fn ended(&mut self, key: &Bytes, revision: i64) {
        if let Some(over) = self.making.get_mut(key) {
            *over = revision.max(*over);
        }
        if self.entries.get(key).is_some_and(|entry| entry.revision <= revision) {
            self.remove(key);
        }
    }

    /// Gives up a key that another proxy wants to write.
    pub(super) fn revoke(&mut self, key: &Bytes, revision: i64, now: Instant) {
        self.ended(key, revision);
        self.orphan(key, revision);
        if self.contended.len() >= ENTRIES_MAX {
            self.contended.retain(|_, at| now < *at + CONTENDED);
        }
        // It is only a courtesy not to lease these keys again at once, so further ones need not be
        // remembered.
        if self.contended.len() < ENTRIES_MAX {
            self.contended.insert(key.clone(), now);
        }
    }

    /// Gives up a leasing key of this proxy that has no entry.
    pub(super) fn orphan(&mut self, key: &Bytes, revision: i64) {
        if !self.entries.contains_key(key) {
            let newest = self.given_up.entry(key.clone()).or_insert(revision);
            *newest = revision.max(*newest);
        }
    }

    /// Leasing keys to be deleted, at most `max`; [`Leased::given_back`] has to follow.
    pub(super) fn to_give_back(&self, max: usize) -> Vec<(Bytes, i64)> {
        self.given_up.iter().take(max).map(|(key, revision)| (key.clone(), *revision)).collect()
    }

    /// Forgets leasing keys that were deleted.
    pub(super) fn given_back(&mut self, keys: &[(Bytes, i64)]) {
        for (key, revision) in keys {
            if self.given_up.get(key) == Some(revision) {
                self.given_up.remove(key);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: i64 = 7;

    fn begun(now: Instant) -> Leased {
        let mut leased = Leased::default();
        leased.begin(LEASE, now + Duration::from_secs(60));
        leased
    }

    fn value(text: &'static str) -> Known {
        Some(KeyValue { value: text.into(), ..Default::default() })
    }

    fn make(leased: &mut Leased, key: &Bytes, revision: i64, now: Instant) {
        assert_eq!(leased.find(key, now), Found::Free(LEASE));
        leased.made(key, LEASE, revision, value("old"));
    }

    #[test]
    fn a_key_is_leased_by_one_call_and_shown_while_the_lease_lives() {
        let (now, key) = (Instant::now(), Bytes::from("a"));
        let mut leased = begun(now);
        assert_eq!(leased.find(&key, now), Found::Free(LEASE));
        assert_eq!(leased.find(&key, now), Found::Nothing, "another call is about to");
        leased.made(&key, LEASE, 5, None);
        assert_eq!(leased.find(&key, now), Found::Value(None));
        assert_eq!(leased.find(&key, now + Duration::from_secs(60)), Found::Nothing);
        leased.extend(now + Duration::from_secs(90));
        assert_eq!(leased.find(&key, now + Duration::from_secs(60)), Found::Value(None));
        leased.end();
        assert_eq!(leased.find(&key, now), Found::Nothing);
    }

    #[test]
    fn a_key_made_with_a_lease_that_has_gone_is_not_shown() {
        let (now, key) = (Instant::now(), Bytes::from("a"));
        let mut leased = begun(now);
        assert_eq!(leased.find(&key, now), Found::Free(LEASE));
        leased.end();
        leased.begin(LEASE + 1, now + Duration::from_secs(60));
        leased.made(&key, LEASE, 5, value("old"));
        assert_eq!(leased.find(&key, now), Found::Free(LEASE + 1));
    }

    #[test]
    fn an_answer_that_comes_after_the_end_of_its_leasing_key_is_not_kept() {
        let (now, key) = (Instant::now(), Bytes::from("a"));
        let end: [fn(&mut Leased, &Bytes, Instant); 2] =
            [|leased, key, now| leased.revoke(key, 5, now), |leased, key, _| leased.ended(key, 6)];
        for end in end {
            let mut leased = begun(now);
            assert_eq!(leased.find(&key, now), Found::Free(LEASE));
            end(&mut leased, &key, now);
            let back = leased.to_give_back(10);
            leased.given_back(&back);
            let later = now + CONTENDED;
            assert_eq!(leased.find(&key, later), Found::Nothing, "the call is still on its way");
            leased.made(&key, LEASE, 5, value("old"));
            assert_eq!(leased.find(&key, later), Found::Free(LEASE));
            // What is known of earlier leasing keys does not matter to a new one.
            end(&mut leased, &key, now);
            leased.made(&key, LEASE, 9, value("new"));
            assert_eq!(leased.find(&key, later), Found::Value(value("new")));
            end(&mut leased, &key, now);
            assert_eq!(leased.find(&key, later), Found::Value(value("new")));
        }
    }

    #[test]
    fn a_value_is_hidden_while_it_is_written() {
        let (now, key) = (Instant::now(), Bytes::from("a"));
        let mut leased = begun(now);
        make(&mut leased, &key, 5, now);
        let first = leased.write([&key, &Bytes::from("b")]);
        assert_eq!(first.len(), 1);
        assert_eq!(leased.find(&key, now), Found::Nothing);
        leased.written(&first[0], Some(value("new")));
        assert_eq!(leased.find(&key, now), Found::Value(value("new")));

        // With two writes at a time, nobody knows which was the last.
        let (one, two) = (leased.write([&key]), leased.write([&key]));
        leased.written(&two[0], Some(value("two")));
        assert_eq!(leased.find(&key, now), Found::Nothing);
        leased.written(&one[0], Some(value("one")));
        let Found::Held(written) = leased.find(&key, now) else { panic!("its value has to be asked for") };
        // The one that began last may have been made first, too.
        let (one, two) = (leased.write([&key]), leased.write([&key]));
        leased.written(&one[0], Some(value("one")));
        leased.written(&two[0], Some(value("two")));
        assert!(matches!(leased.find(&key, now), Found::Held(_)));
        let third = leased.write([&key]);
        leased.written(&third[0], None);
        leased.learn(&key, written, value("before the third"));
        assert!(matches!(leased.find(&key, now), Found::Held(later) if later > written));
    }

    #[test]
    fn a_key_is_given_up_after_a_write_with_unknown_outcome() {
        let (now, key) = (Instant::now(), Bytes::from("a"));
        let mut leased = begun(now);
        make(&mut leased, &key, 5, now);
        let held = leased.write([&key]);
        leased.lost(&held[0]);
        assert_eq!(leased.find(&key, now), Found::Nothing, "the leasing key is still there");
        let back = leased.to_give_back(10);
        assert_eq!(back, [(key.clone(), 5)]);
        leased.given_back(&back);
        make(&mut leased, &key, 9, now);
        leased.written(&held[0], Some(value("late")));
        assert_eq!(leased.find(&key, now), Found::Value(value("old")));
    }

    #[test]
    fn a_key_that_another_proxy_wants_is_not_leased_again_at_once() {
        let (now, key) = (Instant::now(), Bytes::from("a"));
        let mut leased = begun(now);
        make(&mut leased, &key, 5, now);
        leased.revoke(&key, 5, now);
        leased.given_back(&[(key.clone(), 5)]);
        assert_eq!(leased.find(&key, now), Found::Nothing);
        make(&mut leased, &key, 9, now + CONTENDED);
        leased.ended(&key, 8);
        assert_eq!(leased.find(&key, now), Found::Value(value("old")));
        leased.ended(&key, 10);
        assert_eq!(leased.entries.len() + leased.by_use.len() + leased.bytes, 0);
    }

    #[test]
    fn a_value_with_a_lease_of_its_own_is_not_kept() {
        let (now, key) = (Instant::now(), Bytes::from("a"));
        let mut leased = begun(now);
        make(&mut leased, &key, 5, now);
        let held = leased.write([&key]);
        leased.written(&held[0], Some(Some(KeyValue { lease: 3, ..Default::default() })));
        assert_eq!(leased.to_give_back(10), [(key, 5)]);
    }

    #[test]
    fn the_least_recently_read_key_is_given_up_first() {
        let now = Instant::now();
        let mut leased = begun(now);
        let name = |n: usize| Bytes::from(n.to_string());
        for n in 0..ENTRIES_MAX {
            make(&mut leased, &name(n), 5, now);
        }
        assert_eq!(leased.find(&name(0), now), Found::Value(value("old")));
        make(&mut leased, &name(9999), 5, now);
        assert_eq!(leased.to_give_back(10), [(name(1), 5)]);
        assert_eq!((leased.entries.len(), leased.by_use.len()), (ENTRIES_MAX, ENTRIES_MAX));
        (0..100).for_each(|n| leased.revoke(&name(n), 5, now));
        let is_sorted = leased.entries.keys().is_sorted() && leased.contended.keys().is_sorted();
        assert!(is_sorted, "in a hash map, clients could choose keys that collide");
    }
}
