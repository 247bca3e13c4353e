//! Sorts the reads that need a worker by their size, so that a small one never queues behind large ones.
//!
//! The size is the number of keys that the key index has in the range, which takes logarithmic time and no disk access.
//! It is that of the latest revision. A read that turns out to be larger exhausts its budget, and starts again as a
//! [`Class::Scan`].

use bytes::Bytes;
use etcdserver::apply::request::{Op, Range, Txn};
use etcdserver::read::Published;
use mvcc::{Interruption, RangeEnd};

use super::reads::Request;

/// The most keys of a small read. A transaction of gets has no more with the default `--max-txn-ops`.
const SMALL_KEYS_MAX: usize = 128;
/// The most keys of a page of a list.
const PAGE_KEYS_MAX: usize = 1_000;
/// Keys without values come from the index, and this many take about as long as one with a value.
const BARE_KEYS_PER_KEY: usize = 32;
/// `RangeRequest.SortTarget.VALUE`.
const SORT_BY_VALUE: i32 = api::etcdserverpb::range_request::SortTarget::Value as i32;

/// Reads that wait for the same workers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Class {
    /// It may look at many keys, and reads at most a page of them.
    Scan,
    /// It reads more than a page.
    Bulk,
    /// It reads a few keys that are not in the page cache.
    Disk,
    /// It reads one key that is not in the page cache.
    Get,
}

impl Class {
    pub(super) const ALL: [Class; 4] = [Class::Scan, Class::Bulk, Class::Disk, Class::Get];

    /// The class of a read that was interrupted on the network thread.
    pub(super) fn of(request: &Request<'_>, store: &Published, why: Interruption) -> Class {
        let keys = match request {
            _ if request.is_single_key() && matches!(why, Interruption::Uncached(_)) => return Class::Get,
            Request::Range(range) => keys_of_range(range, store),
            Request::Txn(txn) => keys_of_txn(txn, store),
        };
        if keys > PAGE_KEYS_MAX { Class::Bulk } else { Class::of_page(keys, why) }
    }

    /// The class of a page, or of one message of a stream.
    pub(super) fn of_page(keys: usize, why: Interruption) -> Class {
        match why {
            Interruption::Uncached(_) if keys <= SMALL_KEYS_MAX => Class::Disk,
            _ => Class::Scan,
        }
    }

    /// Workers for each network thread, of which there is one for two cores. A disk needs many requests at once.
    pub(super) fn workers(self) -> usize {
        match self {
            Class::Scan | Class::Bulk => 2,
            Class::Disk | Class::Get => 32,
        }
    }

    /// The work of one read. It limits the responses that many workers hold at once to about 32 MiB in each class.
    pub(super) fn work_max(self) -> u64 {
        match self {
            Class::Scan | Class::Bulk => u64::MAX,
            Class::Disk => 8 << 10,
            Class::Get => 512,
        }
    }

    /// How many waiting reads a worker takes at once. Their responses are sent together.
    pub(super) fn batch_max(self) -> usize {
        if self == Class::Get { 16 } else { 1 }
    }
}

/// How many keys a range reads at most. Sorting by value reads those beyond the limit too.
fn keys_of_range(range: &Range<'_>, store: &Published) -> usize {
    if range.count_only {
        return 0;
    }
    let keys = store.view.count(range.key, &RangeEnd::from_wire(Bytes::copy_from_slice(range.end)));
    if range.target == SORT_BY_VALUE {
        return keys;
    }
    let keys = match usize::try_from(range.limit) {
        Ok(limit @ 1..) => keys.min(limit),
        _ => keys,
    };
    if range.keys_only && !store.keys_only_lease { keys.div_ceil(BARE_KEYS_PER_KEY) } else { keys }
}

/// The keys of the larger branch. Counting stops beyond a page, so that a huge transaction does not delay other requests.
fn keys_of_txn(txn: &Txn<'_>, store: &Published) -> usize {
    let of_branch = |ops: &[Op<'_>]| {
        let mut keys = 0;
        for op in ops {
            keys += match op {
                _ if keys > PAGE_KEYS_MAX => break,
                Op::Range(range) => keys_of_range(range, store).max(1),
                Op::Txn(nested) => keys_of_txn(nested, store),
                Op::Empty | Op::Put(_) | Op::DeleteRange(_) => 0,
            };
        }
        keys
    };
    of_branch(&txn.success).max(of_branch(&txn.failure))
}
