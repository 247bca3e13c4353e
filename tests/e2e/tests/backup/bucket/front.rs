//! An HTTP server on loopback that records requests, responds to some by a rule, and forwards the others unchanged.
//!
//! It stands in for what no local S3 server offers: AWS's credential services, regions, policies and latency.

use std::io::{self, BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;

#[derive(Clone, Debug)]
pub(super) struct Request {
    pub(super) method: String,
    /// The path and the query.
    pub(super) target: String,
    headers: Vec<(String, String)>,
    pub(super) body: Vec<u8>,
}

impl Request {
    /// The value of a header, or "".
    pub(super) fn header(&self, name: &str) -> &str {
        value_of(&self.headers, name)
    }

    /// The access key ID, date, region and service of the signature.
    pub(super) fn scope(&self) -> Vec<&str> {
        let credential = self.header("authorization").split_once("Credential=");
        credential.map_or("", |(_, scope)| scope).split('/').take(4).collect()
    }
}

pub(super) struct Reply {
    status: u16,
    headers: Vec<(String, String)>,
    body: Vec<u8>,
}

impl Reply {
    pub(super) fn new(status: u16, body: &str) -> Reply {
        Reply { status, headers: Vec::new(), body: body.into() }
    }

    /// An error response of S3. `more` is further elements.
    pub(super) fn error(status: u16, code: &str, more: &str) -> Reply {
        Reply::new(status, &format!("<Error><Code>{code}</Code><Message>By rule</Message>{more}</Error>"))
    }

    pub(super) fn with(mut self, name: &str, value: &str) -> Reply {
        self.headers.push((name.into(), value.into()));
        self
    }
}

type Rule = dyn Fn(&Request) -> Option<Reply> + Send + Sync;

pub(super) struct Front {
    pub(super) url: String,
    requests: Arc<Mutex<Vec<Request>>>,
    connections: Arc<AtomicUsize>,
}

impl Front {
    /// A server that responds to every request itself.
    pub(super) fn mock(respond: impl Fn(&Request) -> Reply + Send + Sync + 'static) -> Front {
        Front::before("", move |request| Some(respond(request)))
    }

    /// Forwards to the server at `url` each request for which the rule has no reply.
    pub(super) fn before(
        url: &str,
        rule: impl Fn(&Request) -> Option<Reply> + Send + Sync + 'static,
    ) -> Front {
        let listener = TcpListener::bind("127.0.0.1:0").expect("loopback has ports");
        let upstream = url.trim_start_matches("http://").to_owned();
        let url = format!("http://{}", listener.local_addr().expect("it is bound"));
        let front = Front { url, requests: Arc::default(), connections: Arc::default() };
        let (requests, connections) = (front.requests.clone(), front.connections.clone());
        let rule: Arc<Rule> = Arc::new(rule);
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                connections.fetch_add(1, Ordering::Relaxed);
                let (upstream, rule, requests) = (upstream.clone(), rule.clone(), requests.clone());
                // An error closes the connection, which the client reports.
                std::thread::spawn(move || serve(&stream, &upstream, &*rule, &requests));
            }
        });
        front
    }

    pub(super) fn requests(&self) -> Vec<Request> {
        self.requests.lock().clone()
    }

    pub(super) fn connections(&self) -> usize {
        self.connections.load(Ordering::Relaxed)
    }
}

fn serve(mut stream: &TcpStream, upstream: &str, rule: &Rule, log: &Mutex<Vec<Request>>) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let mut reader = BufReader::new(stream);
    loop {
        let (line, headers) = read_head(&mut reader)?;
        let [method, target, _] = line.split(' ').collect::<Vec<_>>()[..] else { return Ok(()) };
        // A request to a proxy has an absolute URL.
        let path = target.strip_prefix("http://").and_then(|rest| rest.find('/').map(|at| &rest[at..]));
        let target = path.unwrap_or(target).into();
        let body = read_body(&mut reader, &headers)?;
        let request = Request { method: method.into(), target, headers, body };
        log.lock().push(request.clone());
        let reply = rule(&request).map_or_else(|| forward(upstream, &request), Ok)?;
        stream.write_all(&message(
            &format!("HTTP/1.1 {} Status", reply.status),
            &reply.headers,
            &reply.body,
        ))?;
    }
}

/// Does not wait for the connection to close, which SeaweedFS sometimes delays by minutes.
fn forward(upstream: &str, request: &Request) -> io::Result<Reply> {
    let mut stream = TcpStream::connect(upstream)?;
    let line = format!("{} {} HTTP/1.1", request.method, request.target);
    stream.write_all(&message(&line, &request.headers, &request.body))?;
    let mut reader = BufReader::new(stream);
    let (line, headers) = read_head(&mut reader)?;
    let status = line.split(' ').nth(1).and_then(|status| status.parse().ok()).unwrap_or(502);
    let body = read_body(&mut reader, &headers)?;
    Ok(Reply { status, headers, body })
}

fn read_body(reader: &mut impl BufRead, headers: &[(String, String)]) -> io::Result<Vec<u8>> {
    let mut body = Vec::new();
    if value_of(headers, "transfer-encoding") != "chunked" {
        body.resize(value_of(headers, "content-length").parse().unwrap_or(0), 0);
        return reader.read_exact(&mut body).map(|()| body);
    }
    loop {
        let mut line = String::new();
        reader.read_line(&mut line)?;
        let size = usize::from_str_radix(line.trim(), 16).map_err(io::Error::other)?;
        let mut chunk = vec![0; size + "\r\n".len()];
        reader.read_exact(&mut chunk)?;
        if size == 0 {
            return Ok(body);
        }
        body.extend_from_slice(&chunk[..size]);
    }
}

fn value_of<'a>(headers: &'a [(String, String)], name: &str) -> &'a str {
    headers.iter().find(|(known, _)| known == name).map_or("", |(_, value)| value)
}

fn read_head(reader: &mut impl BufRead) -> io::Result<(String, Vec<(String, String)>)> {
    let mut lines = reader.lines();
    let first = lines.next().transpose()?.unwrap_or_default();
    let mut headers = Vec::new();
    for line in lines {
        let line = line?;
        let Some((name, value)) = line.split_once(':') else { break };
        headers.push((name.to_ascii_lowercase(), value.trim().to_owned()));
    }
    Ok((first, headers))
}

fn message(line: &str, headers: &[(String, String)], body: &[u8]) -> Vec<u8> {
    let mut lines = vec![line.to_owned(), format!("content-length: {}", body.len())];
    let kept = headers
        .iter()
        .filter(|(name, _)| !["connection", "content-length", "transfer-encoding"].contains(&name.as_str()));
    lines.extend(kept.map(|(name, value)| format!("{name}: {value}")));
    [lines.join("\r\n").as_bytes(), b"\r\n\r\n", body].concat()
}
