//! Connects calls with their spans. Without distributed tracing, each of these functions only looks at one
//! field.

use api::etcdserverpb as pb;
use api::methods::Method;
use grpc::{Metadata, Replies};
use telemetry::tracing::{self, Work};
use transport::net::io::Stream;

use super::{Handler, Services};
use crate::mail::Door;

impl Handler<'_> {
    /// Begins the span of a call. A stream has no message yet.
    pub(super) fn trace(
        &mut self,
        replies: &mut Replies,
        call: u32,
        method: Method,
        meta: &Metadata,
        message: Option<&[u8]>,
    ) {
        let Some(traces) = &mut self.services.traces else { return };
        let is_inside = self.connection == Door::Services.connection();
        traces.begin((self.connection, call), (method, message), meta, is_inside, replies);
    }

    /// Begins a span for work on a stream that ends before the stream does.
    pub(super) fn trace_work(&mut self, call: u32, key: i64, work: impl FnOnce() -> Work) {
        if let Some(traces) = &mut self.services.traces {
            traces.begin_work((self.connection, call), key, || Some(work()));
        }
    }

    /// Begins the span of a watcher.
    pub(super) fn trace_watcher(&mut self, call: u32, id: i64, create: &pb::WatchCreateRequest) {
        self.trace_work(call, id, || tracing::watcher(create));
    }

    /// Sets the id of a lease that the server has chosen.
    pub(super) fn trace_lease(&mut self, call: u32, lease: i64) {
        if let Some(traces) = &mut self.services.traces {
            traces.lease_is((self.connection, call), lease);
        }
    }

    /// Ends the span of work on a stream.
    pub(super) fn trace_done(&mut self, call: u32, key: i64) {
        self.services.trace_done(self.connection, call, key);
    }

    /// The header field that puts the spans of calls made for this one below its own.
    pub(super) fn trace_parent(&self, call: u32) -> Option<String> {
        self.services.traces.as_ref()?.header((self.connection, call))
    }
}

impl Services {
    pub(super) fn trace_done(&mut self, connection: u32, call: u32, key: i64) {
        if let Some(traces) = &mut self.traces {
            traces.end_work((connection, call), key);
        }
    }

    /// A connection is gone.
    pub(crate) fn forget_traces(&mut self, connection: u32) {
        if let Some(traces) = &mut self.traces {
            traces.forget(connection);
        }
    }

    /// Ends the spans of calls that have ended. Calls without a socket come from the gateway. In etcd the
    /// gateway is a client of the first listener, so they get its address.
    pub(crate) fn end_traces(&mut self, connection: u32, replies: &mut Replies, stream: Option<&Stream>) {
        let Some(traces) = &mut self.traces else { return };
        let listeners = &self.shared.config.listen_client;
        let inside = || listeners.first().map(|url| url.host.clone()).unwrap_or_default();
        traces.end_calls(connection, replies.tally(), || stream.map_or_else(inside, Stream::local));
    }
}
