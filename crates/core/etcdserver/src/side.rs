//! Changes to the small buckets beside the keys: leases, alarms, auth, members and cluster.
//!
//! The code that owns this replicated state returns its changes as values. The apply lane writes them into
//! the same commit batch as the index of the entry that caused them.

use bytes::Bytes;
use mvcc::schema::Bucket;

/// One change to one small bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SideChange {
    /// The bucket.
    pub bucket: Bucket,
    /// The key in the bucket.
    pub key: Bytes,
    /// The new value; `None` deletes the key.
    pub value: Option<Bytes>,
}

impl SideChange {
    /// Sets a key.
    pub fn put(bucket: Bucket, key: impl Into<Bytes>, value: impl Into<Bytes>) -> SideChange {
        SideChange { bucket, key: key.into(), value: Some(value.into()) }
    }

    /// Deletes a key.
    pub fn delete(bucket: Bucket, key: impl Into<Bytes>) -> SideChange {
        SideChange { bucket, key: key.into(), value: None }
    }
}
