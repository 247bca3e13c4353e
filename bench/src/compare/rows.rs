//! The workloads of the comparison.

/// One workload.
pub(super) struct Row {
    /// For `--only`.
    pub(super) name: &'static str,
    /// For the table.
    pub(super) title: &'static str,
    /// Arguments of the load generator.
    pub(super) load: &'static str,
    /// The name of its variants with TLS and authentication, if it has them.
    pub(super) access_name: Option<&'static str>,
    /// The shortest round that is meaningful, in seconds.
    pub(super) min_seconds: f64,
}

const fn row(name: &'static str, title: &'static str, load: &'static str) -> Row {
    Row { name, title, load, access_name: None, min_seconds: 0.0 }
}

impl Row {
    const fn at_least(self, min_seconds: f64) -> Row {
        Row { min_seconds, ..self }
    }

    const fn with_access(self, name: &'static str) -> Row {
        Row { access_name: Some(name), ..self }
    }
}

/// The shortest round with 16,000 clients.
pub(super) const MANY_CLIENTS_SECONDS: f64 = 3.0;

const PUT: &str = "put --clients 64 --conns 8 --prefix /kv/";
const PUT_256: &str = "put --clients 256 --conns 16 --prefix /kv/";
const GET_SERIALIZABLE: &str = "range --consistency serializable --clients 64 --conns 8 --prefix /kv/";
const GET_LINEARIZABLE: &str = "range --consistency linearizable --clients 64 --conns 8 --prefix /kv/";
const LIST: &str = "list --clients 1 --conns 1 --prefix /list/ --key-space-size 10000 --val-size 1024";
const WATCH: &str = "watch-fanout --watchers 1000 --streams 10 --rate 100 --conns 8 --prefix /w2/";
const KEEPALIVE: &str = "lease-keepalive --leases 1000 --clients 100 --conns 8";

pub(super) static ROWS: &[Row] = &[
    row("put-1", "put, 1 client", "put --clients 1 --conns 1 --prefix /kv/"),
    row("put-64", "put, 64 clients", PUT).with_access("access-put"),
    row("put-256", "put, 256 clients", PUT_256).with_access("access-put-256"),
    row("put-1000", "put, 1,000 clients", "put --clients 1000 --conns 50 --prefix /kv/"),
    row(
        "put-each-1000",
        "put, 1,000 clients with one connection each",
        "put --clients 1000 --conns 1000 --prefix /kv/",
    ),
    // Upstream rejects some with `too many requests`, and takes about 2 s for the others.
    row(
        "put-each-16000",
        "put, 16,000 clients with one connection each",
        "put --clients 16000 --conns 16000 --allow-errors --prefix /kv/",
    )
    .at_least(MANY_CLIENTS_SECONDS),
    row("get-serializable", "serializable get, 64 clients", GET_SERIALIZABLE)
        .with_access("access-serializable"),
    row("get-linearizable", "linearizable get, 64 clients", GET_LINEARIZABLE)
        .with_access("access-linearizable"),
    row("list", "range of 10,000 keys with 1 KiB values", LIST).with_access("access-list"),
    row(
        "pages",
        "range of 10,000 keys with 1 KiB values in pages of 500, 8 clients",
        "list --clients 8 --conns 4 --limit 500 --prefix /list/ --key-space-size 10000 --val-size 1024",
    ),
    row("txn-64", "compare-and-swap transaction, 64 clients", "txn --clients 64 --conns 8 --prefix /txn/"),
    row("mixed", "mixed Kubernetes load, 64 clients", "mixed-k8s --clients 64 --conns 8"),
    row("watch-10", "watch event, 1,000 watchers on 10 streams", WATCH).with_access("access-watch"),
    row(
        "watch-1000",
        "watch event, 1,000 watchers on 1,000 streams",
        "watch-fanout --watchers 1000 --streams 1000 --rate 100 --conns 8 --prefix /w3/",
    ),
    row("keepalive", "lease keepalive, 1,000 leases", KEEPALIVE).with_access("access-lease"),
    row(
        "open-1000",
        "put at a fixed rate of 1,000/s",
        "put --clients 64 --conns 8 --rate 1000 --prefix /kv/",
    ),
    row(
        "open-5000",
        "put at a fixed rate of 5,000/s",
        "put --clients 64 --conns 8 --rate 5000 --prefix /kv/",
    ),
    row(
        "open-15000",
        "put at a fixed rate of 15,000/s",
        "put --clients 256 --conns 16 --rate 15000 --prefix /kv/",
    ),
];

/// On three members, clients spread over all of them.
pub(super) static CLUSTER_ROWS: &[Row] = &[
    row("cluster-put-1", "put, 1 client", "put --clients 1 --conns 1 --prefix /kv/"),
    row("cluster-put-64", "put, 64 clients", "put --clients 64 --conns 9 --prefix /kv/"),
    row("cluster-put-1000", "put, 1,000 clients", "put --clients 1000 --conns 51 --prefix /kv/"),
    row(
        "cluster-get",
        "linearizable get, 64 clients",
        "range --consistency linearizable --clients 64 --conns 9 --prefix /kv/",
    ),
];

/// On three members with the sync and network latency of a typical cloud deployment.
pub(super) static CLOUD_ROWS: &[Row] = &[
    row("cloud-put-1", "put, 1 client", "put --clients 1 --conns 1 --prefix /kv/"),
    row("cloud-put-64", "put, 64 clients", "put --clients 64 --conns 9 --prefix /kv/"),
    row("cloud-put-256", "put, 256 clients", "put --clients 256 --conns 18 --prefix /kv/"),
];

/// By the JSON gateway.
pub(super) static JSON_ROWS: &[Row] = &[
    row("json-put", "`POST /v3/kv/put`", "json-put --clients 256 --prefix /kv/"),
    row("json-get", "`POST /v3/kv/range`", "json-range --clients 256 --prefix /kv/"),
];

/// Behind `etcd grpc-proxy`.
pub(super) static GRPC_PROXY_ROWS: &[Row] = &[
    row("grpc-proxy-put", "`etcd grpc-proxy`: put, 64 clients", PUT),
    row("grpc-proxy-serializable", "`etcd grpc-proxy`: serializable get, 64 clients", GET_SERIALIZABLE),
    row("grpc-proxy-linearizable", "`etcd grpc-proxy`: linearizable get, 64 clients", GET_LINEARIZABLE),
];

/// Behind `etcd gateway`, which passes on bytes.
pub(super) static GATEWAY_ROWS: &[Row] = &[
    row("gateway-put", "`etcd gateway`: put, 64 clients", PUT),
    row("gateway-get", "`etcd gateway`: linearizable get, 64 clients", GET_LINEARIZABLE),
];
