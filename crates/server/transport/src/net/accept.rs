//! Accepts connections of all kinds of clients.
//!
//! While no file descriptor is free, new connections wait in the kernel's queue, and their clients only
//! notice that nothing happens. So a warning is logged from time to time.

use std::io;
use std::time::{Duration, Instant};

use telemetry::logging::{Logger, Value};
use telemetry::metrics::file_limit;

use crate::net::io::Socket;
use client::listen::Listener;

/// Shortest time between two warnings about waiting connections.
const SAID_EACH: Duration = Duration::from_secs(60);
/// Pause after the system has refused to accept a connection.
const PAUSE: Duration = Duration::from_millis(100);

enum Source {
    Tcp(tokio::net::TcpListener),
    Unix(tokio::net::UnixListener),
}

/// A listener that belongs to a runtime.
pub struct Acceptor {
    source: Source,
    address: String,
    /// Most files that may be open. Looked up in advance, because that takes a file descriptor.
    limit: u64,
    logger: Logger,
    said: Option<Instant>,
}

impl Acceptor {
    /// Must be called in the runtime that will use the acceptor.
    pub fn new(listener: Listener, logger: &Logger) -> Acceptor {
        let address = listener.address();
        let source = match listener {
            Listener::Tcp(listener) => tokio::net::TcpListener::from_std(listener).map(Source::Tcp),
            Listener::Unix(listener) => tokio::net::UnixListener::from_std(listener).map(Source::Unix),
        };
        Acceptor {
            source: source.expect("the runtime has I/O"),
            address,
            limit: file_limit(),
            logger: logger.clone(),
            said: None,
        }
    }

    /// The next connection.
    pub async fn next(&mut self) -> Socket {
        loop {
            let accepted = match &self.source {
                Source::Tcp(listener) => match listener.accept().await {
                    Ok((stream, remote)) => match Socket::accepted(stream, remote) {
                        Ok(socket) => Ok(socket),
                        // The client has already gone.
                        Err(_) => continue,
                    },
                    Err(error) => Err(error),
                },
                Source::Unix(listener) => listener.accept().await.map(|(stream, _)| Socket::Unix(stream)),
            };
            match accepted {
                Ok(socket) => return socket,
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
                // The socket no longer listens, as after `ss --kill`. Only a restart makes the port reachable again.
                Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
                    let error = format!("accept {}: {}", self.address, gotext::os_words(&error));
                    self.logger.fatal("listener failed", &[("error", error.into())]);
                }
                Err(error) => {
                    self.say_waiting(&gotext::os_words(&error));
                    tokio::time::sleep(PAUSE).await;
                }
            }
        }
    }

    /// Warns that further connections wait, unless the last warning was less than [`SAID_EACH`] ago.
    pub fn say_waiting(&mut self, why: &str) {
        let now = Instant::now();
        if self.said.is_some_and(|said| now < said + SAID_EACH) {
            return;
        }
        self.said = Some(now);
        let fields: [(&str, Value); 3] =
            [("address", (&self.address).into()), ("limit", self.limit.into()), ("error", why.into())];
        self.logger
            .warn("reached the file descriptor limit; new connections wait until others are closed", &fields);
    }
}
