//! The wire contract of etcd: message types, errors, methods, ids and versions, as clients, peers and files
//! use them.
//!
//! Must not know: any other crate of Mainstay, and how anything is stored, sent or decided. It has only
//! values, no clock and no I/O.
//!
//! Reading order: `proto/*.proto` (every message with its field numbers; `cargo xtask codegen` generates the
//! modules named `...pb`, `health`, `otlp` and `prometheus` from them), [`methods`], [`error`], [`metadata`];
//! then [`wire`] with [`schema`], which work on encoded bytes; then the small modules [`ids`], [`url`],
//! [`version`] and [`versionpb`].
//!
//! Fields of `raftpb`, `walpb`, `snappb`, `etcdserverpb::Metadata` and `etcdserverpb::Request` are `Option`s,
//! because Go refuses some records in which a field is missing, and because members up to 3.6 encode zeros.
//! All other scalars are plain values, which are left out when zero.

pub mod autopilot_id;
pub mod error;
pub mod ids;
pub mod metadata;
pub mod methods;
pub mod schema;
pub mod url;
pub mod version;
pub mod versionpb;
pub mod wire;

pub use error::{ErrorCode, Status};

macro_rules! generated {
    ($($(#[$doc:meta])* $name:ident = $file:literal;)*) => {$(
        $(#[$doc])*
        #[allow(missing_docs, clippy::all, clippy::pedantic, rustdoc::all, reason = "generated")]
        #[rustfmt::skip]
        #[path = $file]
        pub mod $name;
    )*};
}

generated! {
    /// Users, roles, permissions.
    authpb = "gen/authpb.rs";
    /// The client API, the content of log entries, and the proto2 messages `Metadata` and `Request`.
    etcdserverpb = "gen/etcdserverpb.rs";
    /// The health service of gRPC (`grpc.health.v1`).
    health = "gen/grpc.health.v1.rs";
    /// Stored leases, and the requests about leases between members.
    leasepb = "gen/leasepb.rs";
    /// Members and versions inside log entries.
    membershippb = "gen/membershippb.rs";
    /// Stored keys and events.
    mvccpb = "gen/mvccpb.rs";
    /// Spans, in the format of trace collectors (OTLP).
    otlp = "gen/opentelemetry.rs";
    /// Metrics in Prometheus's protobuf format.
    prometheus = "gen/io.prometheus.client.rs";
    /// Raft's log entries, messages and configuration.
    raftpb = "gen/raftpb.rs";
    /// The envelope of `.snap` files.
    snappb = "gen/snappb.rs";
    /// The election service.
    v3electionpb = "gen/v3electionpb.rs";
    /// The lock service.
    v3lockpb = "gen/v3lockpb.rs";
    /// Records of the write-ahead log.
    walpb = "gen/walpb.rs";
}

/// Bodies of the lease requests that members send each other over HTTP (`/leases`, `/leases/internal`).
pub mod lease_http {
    pub use crate::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
    pub use crate::leasepb::{LeaseInternalRequest, LeaseInternalResponse};
}
