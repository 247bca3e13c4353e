//! Accepts connections of all kinds of clients.
//!
//! While no file descriptor is free, new connections wait in the kernel's queue, and their clients only
//! notice that nothing happens. So a warning is logged from time to time.

use std::time::{Duration, Instant};
use std::{fmt, io};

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

/// A socket no longer listens, as after `ss --kill`. Only a restart makes its port reachable again.
#[derive(Debug)]
pub struct ListenerFailed {
    address: String,
    cause: io::Error,
}

impl ListenerFailed {
    /// Upstream's log message.
    pub const MESSAGE: &str = "listener failed";
}

impl fmt::Display for ListenerFailed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "accept {}: {}", self.address, gotext::os_words(&self.cause))
    }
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

    /// The next connection. Ends the process if the listener has failed, so it is not for a running member.
    pub async fn next(&mut self) -> Socket {
        let accepted = self.try_next().await;
        accepted.unwrap_or_else(|error| {
            self.logger.fatal(ListenerFailed::MESSAGE, &[("error", error.to_string().into())])
        })
    }

    /// The next connection.
    pub async fn try_next(&mut self) -> Result<Socket, ListenerFailed> {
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
                Ok(socket) => return Ok(socket),
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
                Err(cause) if cause.kind() == io::ErrorKind::InvalidInput => {
                    return Err(ListenerFailed { address: self.address.clone(), cause });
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
