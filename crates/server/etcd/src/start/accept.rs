//! Begins to accept connections on the listeners for clients and for metrics.

use std::sync::Arc;
use std::thread;

use telemetry::{notify, runtime};
use transport::listen::{ClientListener, MaybeTlsListener};
use transport::net::accept::Acceptor;
use transport::net::enter::Serves;
use transport::net::io::{Socket, Stream};

use crate::http::{self, Port};
use crate::member::handle::Shared;
use crate::v3rpc::{AlarmBarrier, Entrances, Thread};

/// The default number of network threads is at most this. One member thread applies all writes, so more rarely help.
const DEFAULT_THREADS_MAX: usize = 16;

/// `--network-threads`, or half of the CPUs that the affinity mask and the cgroup's quota allow.
pub(super) fn network_threads(config: &config::Config) -> usize {
    let default =
        || thread::available_parallelism().map_or(1, |cpus| (cpus.get() / 2).clamp(1, DEFAULT_THREADS_MAX));
    config.special.network_threads.map_or_else(default, std::num::NonZero::get)
}

/// Starts the network threads and says that the member serves.
pub(super) fn serve_clients(
    shared: &Arc<Shared>,
    listeners: Vec<ClientListener>,
) -> Vec<thread::JoinHandle<()>> {
    let logger = &shared.logger;
    logger.info("ready to serve client requests", &[]);
    let addresses: Vec<(String, Serves, bool, bool)> = listeners
        .iter()
        .map(|ClientListener { listener, protocols }| {
            (listener.address(), protocols.serves, protocols.in_clear, protocols.tls.is_some())
        })
        .collect();
    let barrier = AlarmBarrier::new();
    let networks =
        (0..).zip(Entrances::for_threads(shared.networks.len(), listeners)).map(|(number, entrances)| {
            let (shared, barrier) = (shared.clone(), barrier.clone());
            thread::Builder::new()
                .name(format!("net-{number}"))
                .spawn(move || network(number, shared, barrier, entrances))
                .expect("failed to start a thread")
        });
    let networks = networks.collect();
    notify::say_ready(logger);
    logger.info("grpc service status changed", &[("service", "".into()), ("status", "SERVING".into())]);
    for (address, serves, in_clear, is_secure) in addresses {
        let traffic = match serves {
            Serves::GrpcAndHttp => "grpc+http",
            Serves::GrpcOnly => "grpc",
            Serves::HttpOnly => "http",
        };
        let fields = [("traffic", traffic.into()), ("address", address.into())];
        if in_clear {
            logger.info("serving client traffic insecurely; this is strongly discouraged!", &fields);
        }
        if is_secure {
            logger.info("serving client traffic securely", &fields);
        }
    }
    networks
}

fn network(number: u16, shared: Arc<Shared>, barrier: AlarmBarrier, entrances: Entrances) {
    let runtime = runtime::of_one_thread().expect("failed to start the runtime");
    runtime.block_on(Thread::new(number, shared, barrier).run(entrances));
    // Workers of calls that have ended may still read the file. They end by themselves.
    runtime.shutdown_background();
}

pub(super) async fn accept_http(listening: MaybeTlsListener, shared: Arc<Shared>, port: Port) {
    let MaybeTlsListener { listener, tls } = listening;
    let serve = async |socket: Socket| {
        let shared = shared.clone();
        let pass = match &tls {
            Some(tls) => Some((tls.clone(), tls.enter().await)),
            None => None,
        };
        tokio::task::spawn_local(async move {
            let stream = match pass {
                Some((tls, pass)) => tls.accept(pass, socket, Vec::new()).await,
                None => Some(Stream::plain(socket)),
            };
            if let Some(stream) = stream {
                http::serve_other(stream, shared, port).await;
            }
        });
    };
    let mut acceptor = Acceptor::new(listener, &shared.logger);
    loop {
        match acceptor.try_next().await {
            Ok(socket) => serve(socket).await,
            Err(error) => return shared.fail_listener(&error),
        }
    }
}
