//! Serves HTTP (`http/waiting.rs`) during work that must finish before raft can start.

use std::rc::Rc;
use std::thread::JoinHandle;

use client::listen::Listener;
use telemetry::notify::extending_start_timeout;
use telemetry::runtime;
use tokio::runtime::Runtime;
use tokio::sync::oneshot;
use tokio::task::LocalSet;
use transport::listen::{MaybeTlsListener, Protocols};
use transport::net::enter::Serves;
use transport::tls::ServerTls;

use super::Listeners;
use crate::http::Port;
use crate::http::waiting::Server;

/// Duplicates of all listeners, so that the originals stay bound afterwards.
pub(super) struct Ports {
    listeners: Vec<(Listener, Protocols, Port)>,
    runtime: Runtime,
}

impl Ports {
    pub(super) fn of(listeners: &Listeners) -> Result<Ports, String> {
        let of_http = |listening: &'_ MaybeTlsListener| Protocols {
            serves: Serves::HttpOnly,
            in_clear: listening.tls.is_none(),
            tls: listening.tls.clone(),
        };
        let clients = listeners.client.iter().map(|it| (&it.listener, it.protocols.clone(), Port::Client));
        let peers = listeners.peer.iter().map(|it| (&it.listener, of_http(it), Port::Peer));
        let metrics = listeners.metrics.iter().map(|it| (&it.listener, of_http(it), Port::Metrics));
        let mut ports = Ports { listeners: Vec::new(), runtime: runtime::of_one_thread()? };
        for (listener, protocols, port) in clients.chain(peers).chain(metrics) {
            let copy = listener.duplicate().map_err(|error| format!("cannot share a listener: {error}"))?;
            let protocols = Protocols { tls: protocols.tls.as_ref().map(ServerTls::for_http1), ..protocols };
            ports.listeners.push((copy, protocols, port));
        }
        Ok(ports)
    }

    /// Serves until `work` completes, and then closes all connections.
    pub(super) fn serve_during<T>(self, server: Server, work: impl Future<Output = T>) -> T {
        let (local, server) = (LocalSet::new(), Rc::new(server));
        for (listener, protocols, port) in self.listeners {
            local.spawn_local(server.clone().accept(listener, protocols, port));
        }
        let output = local.block_on(&self.runtime, work);
        drop(local);
        self.runtime.shutdown_background();
        output
    }

    /// Serves, and extends systemd's start timeout, on another thread. The caller may therefore block on the disk.
    pub(super) fn spawn(
        self,
        server: impl FnOnce() -> Server + Send + 'static,
    ) -> Result<ServerThread, String> {
        let (stop, stopped) = oneshot::channel();
        let thread = std::thread::Builder::new().name("waiting".into()).spawn(move || {
            let server = server();
            let logger = server.logger.clone();
            let _dropped = self.serve_during(server, extending_start_timeout(&logger, stopped));
        });
        let thread = thread.map_err(|error| format!("cannot start a thread: {error}"))?;
        Ok(ServerThread(Some((stop, thread))))
    }
}

/// Stops the thread of [`Ports::spawn`] when it is dropped.
pub(super) struct ServerThread(Option<(oneshot::Sender<()>, JoinHandle<()>)>);

impl Drop for ServerThread {
    /// Waits, because the thread must not take connections from the member once that serves.
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.0.take() {
            drop(stop);
            thread.join().expect("the HTTP server of a waiting member has panicked");
        }
    }
}
