//! Unusual forms of HTTP/1 requests, sent byte for byte to every HTTP port of upstream's member and proxy, and of ours.

use std::io::{Read, Write};

use harness::{Member, Options, connect, free_port, go_release, joined, ours};
use parity::http::port_of;

use super::{Proxy, scratch};

/// Each ends the connection after its last response.
fn requests(path: &str) -> Vec<(&'static str, Vec<u8>)> {
    let with = |line: &str, fields: &str| format!("{line}\r\nHost: a\r\nConnection: close\r\n{fields}\r\n");
    let target = |target: &str| with(&format!("GET {target} HTTP/1.1"), "");
    let fields = |fields: &str| with(&format!("GET {path} HTTP/1.1"), fields);
    let many = |count: usize| fields(&(0..count).map(|n| format!("X-Tag-{n}: a\r\n")).collect::<String>());
    let escaped: String = path[1..].bytes().map(|byte| format!("%{byte:02x}")).collect();
    let folded = fields("X-A: b\r\n c\r\n\td\r\n");
    let then_folded = |rest: &str| format!("GET {path} HTTP/1.1\r\nHost: a\r\n{rest}{folded}");
    let range = |path: &str| {
        with(&format!("POST {path} HTTP/1.1"), "Content-Length:\r\n 14\r\n") + "{\"key\":\"YQ==\"}"
    };
    let texts = [
        ("120 fields", many(120)),
        ("5000 fields", many(5000)),
        ("a long field", fields(&format!("X-A: {}\r\n", "a".repeat(1_000_000)))),
        ("too long a field", fields(&format!("X-A: {}\r\n", "a".repeat(1_200_000)))),
        ("a folded field", folded.clone()),
        ("a folded host", format!("GET {path} HTTP/1.1\r\nHost:\r\n a\r\nConnection:\r\n close\r\n\r\n")),
        ("a fold before any field", format!("GET {path} HTTP/1.1\r\n a\r\nHost: a\r\n\r\n")),
        ("a fold after a body", then_folded("Content-Length: 5\r\n\r\n\r\n a\n")),
        (
            "a fold after chunks",
            then_folded("Transfer-Encoding: chunked\r\n\r\n2;a=b\r\n\n \r\n0\r\nX-A: b\r\n c\r\n\r\n"),
        ),
        ("a fold after an ignored upgrade", then_folded("Upgrade: h2c\r\n\r\n")),
        ("bare line feeds", folded.replace('\r', "")),
        ("an empty and a non-ASCII value", fields("X-A:\r\nX-B: é\r\n")),
        ("a space before the colon", fields("X-A : b\r\n")),
        ("an escaped path", target(&format!("/{escaped}"))),
        ("an escaped slash", target(&format!("/%2F{}", &path[1..]))),
        ("escaped dots", target(&format!("/a/%2e%2e{path}"))),
        ("a twice escaped path", target(&format!("/{}", escaped.replace('%', "%25")))),
        ("a malformed escape", target(&format!("{path}%zz"))),
        ("an unclean path", target(&format!("/a/..{path}"))),
        ("unescaped characters in the query", target(&format!("{path}?a=\"<{{|`é%zz>\"#b"))),
        ("unescaped characters in the path", target(&format!("{path}<`é>"))),
        ("a fragment", target(&format!("{path}#a"))),
        ("an absolute URI", target(&format!("http://a{path}"))),
        ("OPTIONS *", with("OPTIONS * HTTP/1.1", "")),
        ("HTTP/1.2", with(&format!("GET {path} HTTP/1.2"), "")),
        (
            "HTTP/1.0 with an encoding",
            with(&format!("GET {path} HTTP/1.0"), "Transfer-Encoding: chunked\r\n"),
        ),
        ("an escaped call", range("/v%33/kv/r%61nge")),
        ("a call with an escaped slash", range("/v3/kv%2Frange")),
        ("an escaped check", target("/readyz/non%5Flearner")),
        ("an escaped subtree", target("/r%61ft/pr%6Fbing")),
    ];
    let latin1 = [format!("GET {path}?a=").as_bytes(), b"\xe9", with(" HTTP/1.1", "").as_bytes()].concat();
    texts.map(|(name, text)| (name, text.into_bytes())).into_iter().chain([("Latin-1", latin1)]).collect()
}

/// The status codes of all responses on one connection.
fn statuses(port: u16, request: &[u8]) -> Vec<String> {
    let mut stream = connect(("127.0.0.1", port));
    let mut responses = Vec::new();
    // A server may respond and reset the connection before it has read everything.
    let _or_reset = (stream.write_all(request), stream.read_to_end(&mut responses));
    String::from_utf8_lossy(&responses).split("HTTP/1.").skip(1).map(|rest| rest[2..5].to_owned()).collect()
}

#[test]
fn every_http_port_accepts_the_forms_that_upstream_accepts() {
    let Some(go) = go_release("3.7") else { return };
    let [theirs, ours] = [go, ours()].map(|binaries| {
        let dir = scratch();
        let (metrics, proxy_metrics) = (free_port(), free_port());
        let flags = vec![format!("--listen-metrics-urls=http://127.0.0.1:{metrics}")];
        let member = Member::start(&binaries, &dir.path().join("m"), Options { flags, ..Options::default() });
        let flags = [
            format!("--endpoints={}", member.endpoint()),
            format!("--metrics-addr=http://127.0.0.1:{proxy_metrics}"),
        ];
        let proxy = Proxy::start(&binaries, "grpc-proxy", dir.path(), &flags);
        let mut seen = Vec::new();
        for (name, port, path) in [
            ("client", port_of(&member.client_url()), "/version"),
            ("peer", port_of(&member.peer_url()), "/version"),
            ("metrics", metrics, "/livez"),
            ("proxy", port_of(&proxy.address), "/metrics"),
            ("proxy metrics", proxy_metrics, "/metrics"),
        ] {
            // All at once, because upstream's peer port often closes a connection only after five seconds.
            let ask = |(form, request): (&'static str, Vec<u8>)| {
                std::thread::spawn(move || format!("{name}, {form}: {:?}", statuses(port, &request)))
            };
            let asking: Vec<_> = requests(path).into_iter().map(ask).collect();
            seen.extend(asking.into_iter().map(|thread| joined(thread, "a request")));
        }
        seen
    });
    assert!(ours.contains(&"peer, a fold after chunks: [\"200\", \"200\"]".to_owned()), "{ours:#?}");
    let differences: Vec<_> = theirs.iter().zip(&ours).filter(|(theirs, ours)| theirs != ours).collect();
    assert!(differences.is_empty(), "upstream, then ours: {differences:#?}");
}
