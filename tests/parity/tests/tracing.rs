//! Distributed tracing: the same calls to Go and to ours, and a collector that both send their spans to. Names, kinds,
//! attributes, events and parents must be the same.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use api::etcdserverpb as pb;
use api::otlp::any_value::Value;
use api::otlp::{ExportTraceServiceRequest, KeyValue, Span};
use bytes::Bytes;
use harness::{Binaries, Member, Options, free_port, go_release, ours};
use parity::Ctl;
use parity::http::{port_of, request};
use prost::Message;
use tokio::net::{TcpListener, TcpStream};
use tonic::codegen::http::uri::PathAndQuery;
use tonic_prost::ProstCodec;

const PARENT: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

/// A collector on loopback.
#[derive(Clone, Default)]
struct Collector {
    /// Resource, scope and span.
    spans: Arc<Mutex<Vec<(String, String, Span)>>>,
}

impl Collector {
    /// Listens on a port of its own, which it gives back, until the test ends.
    fn start() -> (Collector, u16) {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port is free");
        let port = listener.local_addr().expect("it is bound").port();
        let collector = Collector::default();
        let kept = collector.clone();
        std::thread::spawn(move || {
            runtime().block_on(async {
                listener.set_nonblocking(true).expect("a socket can wait");
                let listener = TcpListener::from_std(listener).expect("the runtime takes it");
                while let Ok((socket, _)) = listener.accept().await {
                    tokio::spawn(kept.clone().serve(socket));
                }
            });
        });
        (collector, port)
    }

    async fn serve(self, socket: TcpStream) {
        let mut connection = h2::server::handshake(socket).await.expect("a client of HTTP/2");
        while let Some(Ok((request, mut respond))) = connection.accept().await {
            let collector = self.clone();
            tokio::spawn(async move {
                assert_eq!(
                    request.uri().path(),
                    "/opentelemetry.proto.collector.trace.v1.TraceService/Export"
                );
                let (mut body, mut message) = (request.into_body(), Vec::new());
                while let Some(Ok(data)) = body.data().await {
                    body.flow_control().release_capacity(data.len()).expect("it was used");
                    message.extend_from_slice(&data);
                }
                collector.keep(ExportTraceServiceRequest::decode(&message[5..]).expect("spans"));
                let head = http::Response::builder().header("content-type", "application/grpc").body(());
                let mut answer =
                    respond.send_response(head.expect("a head"), false).expect("the client waits");
                answer.send_data(Bytes::from_static(&[0; 5]), false).expect("an empty message");
                let trailers = http::HeaderMap::from_iter([(
                    http::HeaderName::from_static("grpc-status"),
                    http::HeaderValue::from_static("0"),
                )]);
                answer.send_trailers(trailers).expect("the end");
            });
        }
    }

    fn keep(&self, request: ExportTraceServiceRequest) {
        let mut kept = self.spans.lock().expect("nobody panicked");
        for spans in request.resource_spans {
            let resource = shown(&spans.resource.expect("a resource").attributes);
            for scope in spans.scope_spans {
                let name = scope.scope.expect("a scope");
                let name = format!("{} {}", name.name, name.version);
                kept.extend(scope.spans.into_iter().map(|span| (resource.clone(), name.clone(), span)));
            }
        }
    }

    fn take(&self) -> Vec<(String, String, Span)> {
        std::mem::take(&mut *self.spans.lock().expect("nobody panicked"))
    }
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime")
}

/// Attributes by name, with a placeholder for ids that the server chooses.
fn shown(attributes: &[KeyValue]) -> String {
    let value = |pair: &KeyValue| match pair.value.as_ref().and_then(|value| value.value.clone()) {
        Some(Value::IntValue(_)) if pair.key == "server.port" => "PORT".into(),
        // Ids that servers draw are large.
        Some(Value::IntValue(id)) if id > 1 << 32 => "ID".into(),
        value => format!("{value:?}"),
    };
    attributes.iter().map(|pair| format!("{}={}", pair.key, value(pair))).collect::<Vec<_>>().join(" ")
}

/// One line a span, in an order that does not depend on time.
fn lines(spans: &[(String, String, Span)]) -> Vec<String> {
    let names: BTreeMap<&Bytes, &str> =
        spans.iter().map(|(_, _, span)| (&span.span_id, span.name.as_str())).collect();
    let mut lines: Vec<String> = spans
        .iter()
        .map(|(resource, scope, span)| {
            assert!(span.trace_id.len() == 16 && span.span_id.len() == 8, "{span:?}");
            assert!(span.start_time_unix_nano <= span.end_time_unix_nano && span.start_time_unix_nano > 0, "{span:?}");
            let parent = match names.get(&span.parent_span_id) {
                Some(name) => (*name).to_string(),
                None => format!("{:?}", span.parent_span_id),
            };
            let events: Vec<String> =
                span.events.iter().map(|event| format!("{} {}", event.name, shown(&event.attributes))).collect();
            let line = format!(
                "{} kind {} below {parent}: {} events {events:?} status {:?} flags {:x} state {:?} of {scope}, {resource}",
                span.name, span.kind, shown(&span.attributes), span.status, span.flags, span.trace_state
            );
            // `keep-alive --once` ends its stream and cancels it at once: either server may see either first.
            match span.name.as_str() {
                "etcdserverpb.Lease/LeaseKeepAlive" => line.replace("\"CANCELLED\"", "\"OK\""),
                _ => line,
            }
        })
        .collect();
    lines.sort();
    lines
}

fn start(binaries: &Binaries, scratch: &Path, collector: u16, rate: u32) -> Member {
    let flags = vec![
        "--enable-distributed-tracing".to_string(),
        format!("--distributed-tracing-address=127.0.0.1:{collector}"),
        format!("--distributed-tracing-sampling-rate={rate}"),
        "--distributed-tracing-instance-id=one".to_string(),
    ];
    Member::start(binaries, &scratch.join(&binaries.label), Options { flags, ..Options::default() })
}

async fn connect(member: &Member) -> tonic::client::Grpc<tonic::transport::Channel> {
    let endpoint = tonic::transport::Endpoint::from_shared(member.client_url()).expect("a URL");
    let mut grpc = tonic::client::Grpc::new(endpoint.connect().await.expect("the member serves"));
    grpc.ready().await.expect("it goes on serving");
    grpc
}

async fn read(member: &Member, headers: &[(&'static str, &'static str)]) {
    let mut asked = tonic::Request::new(pb::RangeRequest { key: "r".into(), ..Default::default() });
    for (name, value) in headers {
        asked.metadata_mut().insert(*name, value.parse().expect("plain characters"));
    }
    let codec = ProstCodec::<pb::RangeRequest, pb::RangeResponse>::default();
    let path = PathAndQuery::from_static("/etcdserverpb.KV/Range");
    connect(member).await.unary(asked, path, codec).await.expect("a key may be read");
}

/// Three watchers on one stream: one is cancelled, one ends with the stream, and one is refused.
async fn watch(member: &Member) {
    use pb::watch_request::RequestUnion;
    let create = |key: &'static str, end: &'static str| {
        RequestUnion::CreateRequest(pb::WatchCreateRequest {
            key: key.into(),
            range_end: end.into(),
            prev_kv: true,
            ..Default::default()
        })
    };
    let cancel = RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: 0 });
    let requests = [create("a", ""), create("", "\0"), create("b", "a"), cancel];
    let (give, take) = tokio::sync::mpsc::channel(4);
    for union in requests {
        give.send(pb::WatchRequest { request_union: Some(union) }).await.expect("there is room");
    }
    let requests = Outgoing(take);
    let codec = ProstCodec::<pb::WatchRequest, pb::WatchResponse>::default();
    let path = PathAndQuery::from_static("/etcdserverpb.Watch/Watch");
    let answer = connect(member).await.streaming(tonic::Request::new(requests), path, codec).await;
    let mut answers = answer.expect("a stream").into_inner();
    for _ in 0..4 {
        answers.message().await.expect("it goes on").expect("an answer");
    }
}

struct Outgoing(tokio::sync::mpsc::Receiver<pb::WatchRequest>);

impl tonic::codegen::tokio_stream::Stream for Outgoing {
    type Item = pb::WatchRequest;

    fn poll_next(
        mut self: std::pin::Pin<&mut Self>,
        context: &mut std::task::Context<'_>,
    ) -> std::task::Poll<Option<pb::WatchRequest>> {
        self.0.poll_recv(context)
    }
}

/// Calls of every kind that etcd has spans for, some of which fail.
async fn work(member: &Member, ctl: &Ctl<'_>) {
    ctl.ok("put a 1");
    ctl.ok("get a");
    ctl.ok("get a z --consistency=s --keys-only --limit=3");
    ctl.ok("del a --prefix");
    ctl.ok_with("txn", "version(\"b\") = \"0\"\n\nput b 3\nget b\n\nget x\n\n");
    ctl.ok_with("txn", "mod(\"b\") > \"0\"\n\nget b\n\n\n");
    ctl.ok("compaction 2");
    for wrong in ["compaction 2", "put k v --lease=77", "get b --rev=99", "lease revoke 77"] {
        assert_ne!(ctl.run(wrong).code, 0, "{wrong}");
    }
    assert_ne!(ctl.run_raw(&["put", "", "x"]).code, 0);
    let lease = ctl.ok("lease grant 77").split(' ').nth(1).expect("the id is second").to_string();
    ctl.ok(&format!("lease keep-alive --once {lease}"));
    ctl.ok(&format!("put k v --lease={lease}"));
    ctl.ok(&format!("lease revoke {lease}"));
    for harmless in ["endpoint status", "member list", "alarm list", "user add u:p", "auth status", "defrag"]
    {
        ctl.ok(harmless);
    }
    assert_ne!(ctl.run("user get nobody").code, 0);
    watch(member).await;
    read(member, &[("traceparent", PARENT), ("tracestate", "a=1, b=2")]).await;
    read(member, &[("traceparent", &PARENT[..20])]).await;
    read(member, &[("traceparent", "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-00")]).await;
    let lines = [format!("Grpc-Metadata-Traceparent: {PARENT}")];
    let lines: Vec<&str> = lines.iter().map(String::as_str).collect();
    let answer =
        request(port_of(&member.client_url()), "POST", "/v3/kv/range", &lines, b"{\"key\":\"YQ==\"}");
    assert_eq!(answer.status, 200, "{}", answer.body);
}

/// What the collector has once the member has ended.
fn spans_of(binaries: &Binaries, ctl: &Path, scratch: &Path, rate: u32) -> Vec<(String, String, Span)> {
    let (collector, port) = Collector::start();
    let mut member = start(binaries, scratch, port, rate);
    runtime().block_on(work(&member, &Ctl::new(ctl, &member)));
    // The end of a stream is noticed a moment after its client has gone.
    std::thread::sleep(Duration::from_secs(1));
    member.stop();
    collector.take()
}

#[test]
fn spans_are_the_same_as_etcds() {
    let Some(go) = go_release("3.7") else { return };
    let scratch = tempfile::tempdir().expect("scratch is writable");
    let theirs = lines(&spans_of(&go, &go.etcdctl, scratch.path(), 1_000_000));
    let ours = lines(&spans_of(&ours(), &go.etcdctl, scratch.path(), 1_000_000));
    let is_check = |line: &&String| line.starts_with("range ") && line.contains("below b\"\"");
    assert!(ours.iter().any(|line| is_check(&line)), "health checks read");
    let [theirs, ours] =
        [&theirs, &ours].map(|lines| lines.iter().filter(|line| !is_check(line)).collect::<Vec<_>>());
    same(&theirs, &ours);
    assert!(ours.len() > 40, "only {} spans", ours.len());
}

#[track_caller]
fn same<T: PartialEq + Debug>(theirs: &[T], ours: &[T]) {
    let missing: Vec<_> = theirs.iter().filter(|line| !ours.contains(line)).collect();
    let extra: Vec<_> = ours.iter().filter(|line| !theirs.contains(line)).collect();
    assert!(missing.is_empty() && extra.is_empty(), "missing: {missing:#?}\nextra: {extra:#?}");
    assert_eq!(theirs.len(), ours.len(), "{theirs:#?}\n{ours:#?}");
}

/// Without a rate only those calls have spans whose callers have sampled them.
#[test]
fn callers_decide_for_their_own_traces() {
    let Some(go) = go_release("3.7") else { return };
    let scratch = tempfile::tempdir().expect("scratch is writable");
    let theirs = lines(&spans_of(&go, &go.etcdctl, scratch.path(), 0));
    let ours = lines(&spans_of(&ours(), &go.etcdctl, scratch.path(), 0));
    same(&theirs, &ours);
    assert_eq!(ours.len(), 4, "{ours:#?}");
}

#[test]
fn an_unreachable_collector_costs_one_log_line() {
    let scratch = tempfile::tempdir().expect("scratch is writable");
    // No collector listens there.
    let mut member = start(&ours(), scratch.path(), free_port(), 1_000_000);
    let port = port_of(&member.client_url());
    for _ in 0..3000 {
        assert_eq!(request(port, "POST", "/v3/kv/range", &[], b"{\"key\":\"YQ==\"}").status, 200);
    }
    let stop = Instant::now();
    member.stop();
    assert!(stop.elapsed() < Duration::from_secs(5), "{:?}", stop.elapsed());
    let log = member.log();
    let said = log.lines().filter(|line| line.contains("dropped distributed tracing spans")).count();
    assert!((1..=2).contains(&said), "{said} lines\n{log}");
}
