//! Listeners, each with its TLS and with what is served on its connections.

use config::Config;

use crate::ListenError;
use crate::net::enter::Serves;
use crate::tls::{ServedTls, ServerTls};
use client::listen::{Listener, SocketOptions, bind};

/// What is served on a client's connection.
#[derive(Clone)]
pub struct Protocols {
    pub serves: Serves,
    /// Served without TLS.
    pub in_clear: bool,
    /// Served through TLS. With both, the first byte tells which it is.
    pub tls: Option<ServerTls>,
}

/// A listener for peers or for metrics.
pub struct MaybeTlsListener {
    pub listener: Listener,
    /// Served through TLS.
    pub tls: Option<ServerTls>,
}

/// A listener for clients, and what is served on its connections.
pub struct ClientListener {
    pub listener: Listener,
    pub protocols: Protocols,
}

impl Protocols {
    /// The same protocols, with a limit of TLS handshakes of their own.
    pub fn for_another_thread(&self) -> Protocols {
        Protocols { tls: self.tls.as_ref().map(ServerTls::for_another), ..*self }
    }
}

/// Binds the URLs for clients; several that differ only in their scheme share a socket. The error is etcd's
/// text.
pub fn bind_clients(
    config: &Config,
    options: SocketOptions,
    tls: &ServedTls,
) -> Result<Vec<ClientListener>, ListenError> {
    let apart = !config.listen_client_http.is_empty();
    let first = if apart { Serves::GrpcOnly } else { Serves::GrpcAndHttp };
    let urls = config.listen_client.iter().map(|url| (url, first));
    let urls = urls.chain(config.listen_client_http.iter().map(|url| (url, Serves::HttpOnly)));
    let mut listeners: Vec<(&str, ClientListener)> = Vec::new();
    for (url, serves) in urls {
        let (in_clear, tls) = match url.is_secure() {
            true => (false, tls.clients.as_ref().map(ServerTls::for_another)),
            false => (true, None),
        };
        if let Some((_, known)) = listeners.iter_mut().find(|(host, _)| *host == url.host) {
            if known.protocols.serves != serves {
                return Err(ListenError::Bind(format!(
                    "cannot bind both --listen-client-urls and --listen-client-http-urls on the same url {url}"
                )));
            }
            known.protocols.in_clear |= in_clear;
            known.protocols.tls = known.protocols.tls.take().or(tls);
            continue;
        }
        listeners.push((
            &url.host,
            ClientListener { listener: bind(url, options)?, protocols: Protocols { serves, in_clear, tls } },
        ));
    }
    Ok(listeners.into_iter().map(|(_, listening)| listening).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The port then served HTTP and gRPC. The same command line does not start etcd.
    #[test]
    fn a_url_is_for_clients_of_one_kind() {
        let bound = |http: &str| {
            let config = Config::of(&[
                "--listen-client-urls=http://127.0.0.1:0",
                "--advertise-client-urls=http://127.0.0.1:0",
                &format!("--listen-client-http-urls=http://{http}:0"),
            ]);
            let tls = ServedTls { clients: None, metrics: None, info: None, presented: Default::default() };
            let listeners = bind_clients(&config.unwrap(), SocketOptions::default(), &tls);
            listeners.map(|listeners| listeners.len())
        };
        assert_eq!(bound("localhost"), Ok(2));
        assert_eq!(
            bound("127.0.0.1").unwrap_err().to_string(),
            "cannot bind both --listen-client-urls and --listen-client-http-urls on the same url http://127.0.0.1:0"
        );
    }
}
