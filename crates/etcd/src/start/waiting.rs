//! Runs work that must finish before raft can start, and serves HTTP while it runs (`http/waiting.rs`).

use std::rc::Rc;

use telemetry::runtime;
use tokio::task::LocalSet;
use transport::listen::{MaybeTlsListener, Protocols};
use transport::net::enter::Serves;
use transport::tls::ServerTls;

use super::Listeners;
use crate::http::Port;
use crate::http::waiting::Server;

/// Serves all listeners until `work` completes, and then closes their connections. The listeners stay bound.
pub(super) fn run<T>(
    listeners: &Listeners,
    server: Server,
    work: impl Future<Output = T>,
) -> Result<T, String> {
    let of_http = |listening: &'_ MaybeTlsListener| Protocols {
        serves: Serves::HttpOnly,
        in_clear: listening.tls.is_none(),
        tls: listening.tls.clone(),
    };
    let clients = listeners.client.iter().map(|it| (&it.listener, it.protocols.clone(), Port::Client));
    let peers = listeners.peer.iter().map(|it| (&it.listener, of_http(it), Port::Peer));
    let metrics = listeners.metrics.iter().map(|it| (&it.listener, of_http(it), Port::Metrics));
    let runtime = runtime::of_one_thread()?;
    let (local, server) = (LocalSet::new(), Rc::new(server));
    for (listener, protocols, port) in clients.chain(peers).chain(metrics) {
        let copy = listener.duplicate().map_err(|error| format!("cannot share a listener: {error}"))?;
        let protocols = Protocols { tls: protocols.tls.as_ref().map(ServerTls::for_http1), ..protocols };
        local.spawn_local(server.clone().accept(copy, protocols, port));
    }
    let output = local.block_on(&runtime, work);
    drop(local);
    runtime.shutdown_background();
    Ok(output)
}
