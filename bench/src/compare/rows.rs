//! The workloads of the comparison.

/// One workload.
pub(super) struct Row {
    /// For `--only`.
    pub(super) name: &'static str,
    /// For the table.
    pub(super) title: &'static str,
    /// Arguments of the load generator.
    pub(super) load: &'static str,
    /// Go's CPU per operation over ours that has to be shown.
    pub(super) target: Option<f64>,
}

const fn row(name: &'static str, title: &'static str, target: Option<f64>, load: &'static str) -> Row {
    Row { name, title, load, target }
}

const PUT: &str = "put --clients 64 --conns 8 --prefix /kv/";
const PUT_256: &str = "put --clients 256 --conns 16 --prefix /kv/";
const GET_SERIALIZABLE: &str = "range --consistency serializable --clients 64 --conns 8 --prefix /kv/";
const GET_LINEARIZABLE: &str = "range --consistency linearizable --clients 64 --conns 8 --prefix /kv/";
const LIST: &str = "list --clients 1 --conns 1 --prefix /list/ --key-space-size 10000 --val-size 1024";
const WATCH: &str = "watch-fanout --watchers 1000 --streams 10 --rate 100 --conns 8 --prefix /w2/";
const KEEPALIVE: &str = "lease-keepalive --leases 1000 --clients 100 --conns 8";

pub(super) static ROWS: &[Row] = &[
    row("put-1", "put 256 B, 1 client", Some(2.0), "put --clients 1 --conns 1 --prefix /kv/"),
    row("put-64", "put, 64 clients", Some(4.0), PUT),
    row("put-256", "put, 256", Some(5.0), PUT_256),
    row("put-1000", "put, 1000", Some(5.0), "put --clients 1000 --conns 50 --prefix /kv/"),
    row(
        "put-each-1000",
        "put, 1,000 clients on as many connections",
        None,
        "put --clients 1000 --conns 1000 --prefix /kv/",
    ),
    // Go refuses some of them with `too many requests`.
    row(
        "put-each-16000",
        "put, 16,000 clients on as many connections",
        None,
        "put --clients 16000 --conns 16000 --allow-errors --prefix /kv/",
    ),
    row("get-serializable", "get, serializable, 64", Some(6.0), GET_SERIALIZABLE),
    row("get-linearizable", "get, linearizable, 64", Some(7.0), GET_LINEARIZABLE),
    row("list", "list 10,000 x 1 KiB", Some(3.0), LIST),
    row(
        "pages",
        "the same in pages of 500, 8 clients",
        Some(5.0),
        "list --clients 8 --conns 4 --limit 500 --prefix /list/ --key-space-size 10000 --val-size 1024",
    ),
    row("txn-64", "guarded update transaction, 64", Some(4.0), "txn --clients 64 --conns 8 --prefix /txn/"),
    row("mixed", "mixed Kubernetes load, 64", Some(3.0), "mixed-k8s --clients 64 --conns 8"),
    row("watch-10", "watch event, 1000 watchers on 10 streams", Some(6.0), WATCH),
    row(
        "watch-1000",
        "watch event, 1000 streams",
        Some(10.0),
        "watch-fanout --watchers 1000 --streams 1000 --rate 100 --conns 8 --prefix /w3/",
    ),
    row("keepalive", "lease keepalive, 1000", Some(3.0), KEEPALIVE),
    row("open-1000", "put, open loop, 1,000/s", None, "put --clients 64 --conns 8 --rate 1000 --prefix /kv/"),
    row("open-5000", "put, open loop, 5,000/s", None, "put --clients 64 --conns 8 --rate 5000 --prefix /kv/"),
    row(
        "open-15000",
        "put, open loop, 15,000/s",
        None,
        "put --clients 256 --conns 16 --rate 15000 --prefix /kv/",
    ),
];

/// On three members, clients spread over all of them.
pub(super) static CLUSTER_ROWS: &[Row] = &[
    row("cluster-put-1", "put, 1 client", None, "put --clients 1 --conns 1 --prefix /kv/"),
    row("cluster-put-64", "put, 64 clients", Some(3.0), "put --clients 64 --conns 9 --prefix /kv/"),
    row("cluster-put-1000", "put, 1000", Some(3.0), "put --clients 1000 --conns 51 --prefix /kv/"),
    row(
        "cluster-get",
        "get, linearizable, 64",
        None,
        "range --consistency linearizable --clients 64 --conns 9 --prefix /kv/",
    ),
];

/// With and without TLS and users. What is wanted there is a share of the plain ratio.
pub(super) static ACCESS_ROWS: &[Row] = &[
    row("access-put", "put, 64 clients", None, PUT),
    row("access-put-256", "put, 256", None, PUT_256),
    row("access-serializable", "get, serializable, 64", None, GET_SERIALIZABLE),
    row("access-linearizable", "get, linearizable, 64", None, GET_LINEARIZABLE),
    row("access-list", "list 10,000 x 1 KiB", None, LIST),
    row("access-watch", "watch event, 1000 watchers on 10 streams", None, WATCH),
    row("access-lease", "lease keepalive, 1000", None, KEEPALIVE),
];

/// By the JSON gateway.
pub(super) static JSON_ROWS: &[Row] = &[
    row("json-put", "`POST /v3/kv/put`", Some(4.0), "json-put --clients 256 --prefix /kv/"),
    row("json-get", "`POST /v3/kv/range`", Some(4.0), "json-range --clients 256 --prefix /kv/"),
];

/// Behind `etcd grpc-proxy`.
pub(super) static GRPC_PROXY_ROWS: &[Row] = &[
    row("grpc-proxy-put", "`etcd grpc-proxy`: put, 64 clients", Some(1.0), PUT),
    row("grpc-proxy-serializable", "`etcd grpc-proxy`: get, serializable, 64", Some(1.0), GET_SERIALIZABLE),
    row("grpc-proxy-linearizable", "`etcd grpc-proxy`: get, linearizable, 64", Some(1.0), GET_LINEARIZABLE),
];

/// Behind `etcd gateway`, which passes on bytes.
pub(super) static GATEWAY_ROWS: &[Row] = &[
    row("gateway-put", "`etcd gateway`: put, 64 clients", Some(1.0), PUT),
    row("gateway-get", "`etcd gateway`: get, linearizable, 64", Some(1.0), GET_LINEARIZABLE),
];
