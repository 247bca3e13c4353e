//! Reads keys and interprets their values.
//!
//! Reads are serializable, so they work without quorum. They go to the leader if it responds, and so do the console's
//! writes. Anything that needs many requests stops after [`BUDGET`] and returns where to continue.

pub(crate) mod format;
pub(crate) mod listing;
pub(crate) mod permissions;
pub(crate) mod search;
pub(crate) mod secret;
pub(crate) mod size;
pub(crate) mod versions;

use std::time::Duration;

use api::error::Code;
use api::etcdserverpb::{RangeRequest, RangeResponse};
use api::mvccpb::KeyValue;
use client::{Client, Context, Rpc};

use crate::error::Error;

/// No further request is started for a view after this time.
const BUDGET: Duration = Duration::from_millis(120);
/// Rows on one page.
pub(crate) const PAGE: usize = 100;

pub(crate) struct Store {
    pub(crate) client: Client,
    pub(crate) timeout: Duration,
}

impl Store {
    pub(crate) async fn call<R: Rpc>(&self, request: R) -> Result<R::Response, Error> {
        Ok(self.client.call(request, Context::timeout(self.timeout)).await?)
    }

    /// Revision 0 is the current one.
    pub(crate) async fn get(&self, key: &[u8], revision: i64) -> Result<Option<KeyValue>, Error> {
        Ok(self.call(RangeRequest { revision, ..range(key, &[]) }).await?.kvs.pop())
    }

    pub(crate) async fn first(&self, prefix: &[u8]) -> Result<Option<KeyValue>, Error> {
        Ok(self
            .call(RangeRequest { limit: 1, ..range(prefix, &client::prefix_end(prefix)) })
            .await?
            .kvs
            .pop())
    }

    /// The store's revision. Unlike a status request, this needs only the permission to read the key.
    pub(crate) async fn revision(&self, key: &[u8]) -> Result<i64, Error> {
        let response = self.call(RangeRequest { count_only: true, ..range(key, &[]) }).await?;
        Ok(response.header.unwrap_or_default().revision)
    }

    /// Returns fewer keys than the limit if the response would be too large.
    async fn batch(&self, mut request: RangeRequest) -> Result<RangeResponse, Error> {
        loop {
            match self.call(request.clone()).await {
                Err(Error::Cluster(error))
                    if error.code() == Code::ResourceExhausted && request.limit > 8 =>
                {
                    request.limit = (request.limit / 16).max(8);
                }
                result => return result,
            }
        }
    }
}

fn range(key: &[u8], end: &[u8]) -> RangeRequest {
    RangeRequest {
        key: key.to_vec().into(),
        range_end: end.to_vec().into(),
        serializable: true,
        ..RangeRequest::default()
    }
}

/// The first possible key after this one.
fn successor(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

fn contains(haystack: &[u8], needle: &str) -> bool {
    haystack.utf8_chunks().any(|chunk| chunk.valid().contains(needle))
}
