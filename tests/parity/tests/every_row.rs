//! Every row of the tables under `tests/data/parity` is asked of the real programs, Go's and ours: flags, gates, endpoints,
//! metrics, calls, commands of the tools, and the words of messages and errors. A row whose answers differ has its reason
//! in the two pages of differences.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use api::etcdserverpb as pb;
use harness::{Binaries, Member, Options, PATIENCE, Process, free_port, go_release, ours, output, run};
use parity::http::{port_of, request};
use tonic::codegen::http::uri::PathAndQuery;
use tonic_prost::ProstCodec;

const COMPAT: &str = concat!(
    include_str!("../../../COMPAT.md"),
    include_str!("../../../docs/reference/differences.md"),
    include_str!("../../../docs/internals/differences.md")
);

/// Rows that differ: table, how their names begin, and the words of those pages that give the reason.
const ON_PURPOSE: &[(&str, &str, &str)] = &[
    ("flags", "removed", "Flags that 3.7 removed"),
    ("flags", "default-changed-in-3.4 etcd --enable-v2", "Flags that 3.7 removed"),
    ("http_endpoints", "client /debug/pprof", "`/debug/pprof/*`"),
    ("http_endpoints", "grpc-proxy /debug/pprof", "`/debug/pprof/*`"),
    ("http_endpoints", "client /v3/cluster/member/update", "`MemberUpdate` with malformed or missing URLs"),
    ("rpcs", "/etcdserverpb.Cluster/MemberUpdate", "`MemberUpdate` with malformed or missing URLs"),
    ("http_endpoints", "peer /leases/internal", "`POST /leases/internal` with an empty body"),
    ("messages", "etcdserverpb Request Prev", "data directories of 3.4"),
    ("http_endpoints", "client /debug/requests", "`/debug/requests`"),
    ("http_endpoints", "client /debug/events", "`/debug/events`"),
    ("etcdctl", "defrag --data-dir", "`defrag --data-dir`"),
    ("etcdctl", "snapshot restore", "`etcdctl snapshot restore`"),
    ("etcdctl", "snapshot status", "`etcdctl snapshot restore`"),
];

type Row = BTreeMap<String, String>;

/// One program, and a member and a proxy of it that run.
struct Side {
    binaries: Binaries,
    member: Member,
    metrics: u16,
    proxy: u16,
    _proxy: Process,
    /// The server's binary. It contains the names of fields and the error messages.
    program: Vec<u8>,
    /// Answers of `--help`, by command line.
    help: BTreeMap<String, String>,
}

impl Side {
    fn start(binaries: Binaries, scratch: &Path) -> Side {
        let (metrics, proxy) = (free_port(), free_port());
        let flags =
            vec![format!("--listen-metrics-urls=http://127.0.0.1:{metrics}"), "--log-level=debug".into()];
        let dir = scratch.join(&binaries.label);
        let member = Member::start(&binaries, &dir, Options { flags, ..Options::default() });
        let flags = ["grpc-proxy", "start", "--enable-pprof"].map(str::to_string).into_iter().chain([
            format!("--listen-addr=127.0.0.1:{proxy}"),
            format!("--advertise-client-url=127.0.0.1:{proxy}"),
            format!("--endpoints={}", member.endpoint()),
        ]);
        let log = dir.with_extension("proxy");
        let mut process = Process::start(&binaries.etcd, &flags.collect::<Vec<_>>(), &log);
        process.wait_for("started gRPC proxy", Duration::from_secs(30));
        // Some metrics are there once a client has called.
        assert_eq!(run(&binaries.etcdctl, &["--endpoints", &member.endpoint(), "get", "a"]).code, 0);
        let program = std::fs::read(&binaries.etcd).expect("the program can be read");
        Side { binaries, member, metrics, proxy, _proxy: process, program, help: BTreeMap::new() }
    }

    fn binary_contains(&self, text: &str) -> bool {
        memchr::memmem::find(&self.program, text.as_bytes()).is_some()
    }

    /// What a tool says about a command.
    fn help(&mut self, tool: &str, command: &str) -> &str {
        let program = match tool {
            "etcdctl" => &self.binaries.etcdctl,
            _ => self.binaries.etcdutl.as_ref().expect("releases from 3.5 on have it"),
        };
        self.help.entry(format!("{tool} {command}")).or_insert_with(|| {
            let words: Vec<&str> =
                command.split(' ').filter(|word| !word.is_empty()).chain(["--help"]).collect();
            let output = run(program, &words);
            format!("{} {}{}", output.code, output.stdout, output.stderr)
        })
    }
}

fn table(name: &str) -> Vec<Row> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../data/parity/{name}.tsv"));
    let text = std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    let mut lines = text.lines();
    let columns: Vec<&str> = lines.next().expect("a head line").split('\t').collect();
    lines
        .map(|line| {
            columns.iter().map(ToString::to_string).zip(line.split('\t').map(str::to_string)).collect()
        })
        .collect()
}

/// How the server ends with a flag or a variable; the version is shown after everything was read.
fn flag(side: &mut Side, row: &Row) -> String {
    let (command, name) = (&row["command"], &row["flag"]);
    if let Some(rest) = command.strip_prefix("etcd ") {
        let words: Vec<&str> = rest.split(' ').chain(["--help"]).collect();
        return format!("known: {}", run(&side.binaries.etcd, &words).stdout.contains(&format!("--{name}")));
    }
    let mut server = Command::new(&side.binaries.etcd);
    // `--version` comes first, so that no flag takes it as its value.
    server.arg("--version");
    if name.starts_with('(') {
        let variable: String =
            row["env_var"].chars().take_while(|c| c.is_ascii_uppercase() || *c == '_').collect();
        // Paths stay empty, because a file named `x` would be read.
        server.env(variable, if row["type"] == "path" { "" } else { "x" });
    } else if name.starts_with("--") {
        server.arg(name.split(' ').next().expect("a first word"));
    } else {
        let value = match (row["type"].as_str(), row["default"].split(' ').next().unwrap_or_default()) {
            ("bool", _) => "true",
            ("string" | "path", "") => "x",
            (_, default) => default,
        };
        server.arg(if row["status"] == "ignored" {
            format!("--{name}")
        } else {
            format!("--{name}={value}")
        });
    }
    let ended = output(&mut server, PATIENCE);
    format!(
        "{:?} {}",
        ended.status.code(),
        String::from_utf8_lossy(&ended.stdout).contains("etcd Version: 3.7.5")
    )
}

/// The gate as a running member shows it.
fn gate(side: &mut Side, row: &Row) -> String {
    let name = &row["gate"];
    if name.starts_with('(') {
        let dir = format!("--data-dir={}", side.member.data_dir().join("none").display());
        return format!("{:?}", run(&side.binaries.etcd, &[&dir, "--feature-gates=Nonsense=true"]).code);
    }
    let page = request(side.metrics, "GET", "/metrics", &[], &[]).body;
    let start = format!("etcd_server_feature_enabled{{name=\"{name}\",stage=\"{}\"}}", row["stage_3.7"]);
    let shown = page.lines().find_map(|line| line.strip_prefix(&start)).map(str::trim);
    if let Some(shown) = shown {
        assert_eq!(shown == "1", row["default_3.7"] == "true", "{name} is not what the table says");
    }
    format!("{shown:?}")
}

/// Status and kind of what a path answers.
fn endpoint(side: &mut Side, row: &Row) -> String {
    let listener = &row["listener"];
    let ports = match listener.as_str() {
        "client+metrics" => vec![port_of(&side.member.client_url()), side.metrics],
        "peer" => vec![port_of(&side.member.peer_url())],
        "metrics" => vec![side.metrics],
        "grpc-proxy" => vec![side.proxy],
        _ => vec![port_of(&side.member.client_url())],
    };
    let asks_for = |method| row["methods"].contains(method);
    let mut method = if asks_for("POST") && !asks_for("GET") { "POST" } else { "GET" };
    let mut headers = Vec::new();
    let mut path = row["path"].clone();
    match path.as_str() {
        "OPTIONS *" => (method, path) = ("OPTIONS", "*".into()),
        "(CORS headers)" => (headers, path) = (vec!["Origin: http://a.example"], "/version".into()),
        "(host check)" => (headers, path) = (vec!["Host: evil.example"], "/version".into()),
        "(gRPC)" => {
            (method, path, headers) =
                ("POST", "/etcdserverpb.KV/Range".into(), vec!["Content-Type: application/grpc"]);
        }
        "(gateway JSON rules)" => (method, path) = ("POST", "/v3/kv/range".into()),
        "(gateway CN check)" => (method, path) = ("POST", "/v3/auth/status".into()),
        _ if path.starts_with('(') => path = "/nothing".into(),
        // Profiles take as long as the request demands.
        "/debug/pprof/profile" | "/debug/pprof/trace" => path.push_str("?seconds=1"),
        _ => {}
    }
    for (placeholder, value) in [
        ("<remote-id-hex>", "1234"),
        ("<id-decimal>", "1"),
        ("<unknown>", "x"),
        ("<rpc> non-POST", "kv/range"),
        ("*", "x"),
    ] {
        if path != "*" {
            path = path.replace(placeholder, value);
        }
    }
    let body: &[u8] = if path.starts_with("/v3") && method == "POST" { b"{}" } else { b"" };
    let answers = ports.iter().map(|port| {
        let answer = request(*port, method, &path, &headers, body);
        let [kind, origin] = ["content-type", "access-control-allow-origin"]
            .map(|name| answer.header(name).map(str::to_string));
        format!("{} {kind:?} {origin:?}", answer.status)
    });
    answers.collect::<Vec<_>>().join(", ")
}

/// Kind and labels of a metric, if the member shows it.
fn metric(side: &mut Side, row: &Row) -> String {
    let name = &row["name"];
    let page = request(side.metrics, "GET", "/metrics", &[], &[]).body;
    let kind = page.lines().find_map(|line| line.strip_prefix(&format!("# TYPE {name} ")));
    if let Some(kind) = kind {
        assert_eq!(kind, row["type"], "{name} is not what the table says");
    }
    let series = page.lines().find_map(|line| line.strip_prefix(name)?.split_once('{')).map(|(_, labels)| {
        labels.split("\",").filter_map(|label| Some(label.split_once('=')?.0)).collect::<Vec<_>>().join(",")
    });
    format!("{kind:?} {series:?}")
}

/// How a call with an empty message ends.
fn call(side: &mut Side, row: &Row) -> String {
    let Some(path) = Some(&row["full_method"]).filter(|path| path.starts_with('/')) else {
        return "a note about metadata".into();
    };
    let (path, url) = (PathAndQuery::try_from(path.as_str()).expect("a path"), side.member.client_url());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let endpoint = tonic::transport::Endpoint::from_shared(url).expect("a URL");
        let mut grpc = tonic::client::Grpc::new(endpoint.connect().await.expect("the member serves"));
        grpc.ready().await.expect("it goes on serving");
        // An empty message has the same encoding in every type.
        let codec = ProstCodec::<pb::HashRequest, pb::HashRequest>::default();
        let called = async {
            let mut answers = grpc
                .server_streaming(tonic::Request::new(pb::HashRequest {}), path, codec)
                .await?
                .into_inner();
            answers.message().await.map(|answer| answer.is_some())
        };
        match tokio::time::timeout(Duration::from_secs(5), called).await {
            Ok(Ok(answered)) => format!("answered: {answered}"),
            Ok(Err(status)) => format!("{:?} {}", status.code(), status.message()),
            Err(_) => "goes on".into(),
        }
    })
}

/// Whether a tool knows a command, and a flag of it.
fn of_tool(tool: &'static str) -> impl Fn(&mut Side, &Row) -> String {
    move |side, row| {
        let command = if row["command"] == "(all)" { "" } else { &row["command"] };
        let help = side.help(tool, command);
        let flag = row["name"].split(',').next().unwrap_or_default();
        let names_flag = flag.is_empty() || !flag.starts_with("--") || help.contains(flag);
        // For an unknown command a tool prints its own help.
        let is_known =
            help.starts_with("0 ") && help.contains(command.rsplit(' ').next().unwrap_or_default());
        format!("command: {is_known}, flag: {names_flag}")
    }
}

/// Whether the program contains this text. Patterns are compared up to their first placeholder.
fn words(column: &'static str) -> impl Fn(&mut Side, &Row) -> String {
    move |side, row| {
        if row.get("package").is_some_and(|package| package == "versionpb") {
            return "an option of .proto files".into();
        }
        let text = row[column].split(['%', '<', '(']).next().unwrap_or_default().trim_end();
        format!("{}", side.binary_contains(text))
    }
}

/// Compares both programs on every row. Returns how many rows there are, and the differences without a
/// reason.
fn walk(
    sides: &mut [Side; 2],
    name: &str,
    key: &[&str],
    ask: impl Fn(&mut Side, &Row) -> String + Sync,
) -> Vec<String> {
    let (rows, mut wrong) = (table(name), Vec::new());
    for row in &rows {
        let shown = key
            .iter()
            .map(|column| row[*column].as_str())
            .filter(|cell| !cell.is_empty())
            .collect::<Vec<_>>()
            .join(" ");
        let [go, we] = sides.each_mut();
        // Both are asked at the same time, because some answers are slow.
        let (theirs, ours) = std::thread::scope(|scope| {
            let theirs = scope.spawn(|| ask(go, row));
            let ours = ask(we, row);
            (theirs.join().expect("the row can be asked"), ours)
        });
        let reason = ON_PURPOSE.iter().find(|(table, start, _)| *table == name && shown.starts_with(start));
        if theirs != ours && !reason.is_some_and(|(_, _, words)| COMPAT.contains(words)) {
            wrong.push(format!("{name}: {shown}\n  Go   {theirs}\n  ours {ours}"));
        }
    }
    harness::say(&format!("{name}: {} of {} rows", rows.len() - wrong.len(), rows.len()));
    wrong
}

#[test]
fn every_row_is_as_in_go() {
    let Some(go) = go_release("3.7") else { return };
    let scratch = tempfile::tempdir().expect("scratch is writable");
    let mut sides = [go, ours()].map(|binaries| Side::start(binaries, scratch.path()));
    let wrong = [
        walk(&mut sides, "flags", &["status", "command", "flag", "env_var"], flag),
        walk(&mut sides, "feature_gates", &["gate"], gate),
        walk(&mut sides, "metrics", &["name"], metric),
        walk(&mut sides, "http_endpoints", &["listener", "path"], endpoint),
        walk(&mut sides, "rpcs", &["full_method"], call),
        walk(&mut sides, "etcdctl", &["command", "name"], of_tool("etcdctl")),
        walk(&mut sides, "etcdutl", &["command", "name"], of_tool("etcdutl")),
        walk(&mut sides, "messages", &["package", "message", "field"], words("field")),
        walk(&mut sides, "enums", &["package", "enum", "value_name"], words("value_name")),
        walk(&mut sides, "grpc_errors", &["server_symbol"], words("message")),
    ]
    .concat();
    assert!(wrong.is_empty(), "{} rows differ\n{}", wrong.len(), wrong.join("\n"));
}
