//! Forwards connections to one of several servers, byte by byte.
//!
//! - A server that cannot be reached gets no connections until it can be reached again. This is checked once
//!   per interval, and by each connection that finds no other server.
//! - Connections go to the best priority (the lowest number) that has a reachable server. Among its servers
//!   the choice is by weight, or in turn if they have none.
//! - A connection takes two file descriptors. No more connections are accepted than there are descriptors
//!   for.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use client::listen::Listener;
use client::srv::Srv;
use gotext::os_words;
use rand::Rng;
use telemetry::logging::Logger;
use telemetry::metrics::file_limit;
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::Instant;
use transport::net::accept::Acceptor;
use transport::net::io::{Socket, prepare};

use super::Failure;

/// The interval if none is given.
const INTERVAL: Duration = Duration::from_secs(300);
/// Longest wait for a server to take a connection.
const DIAL_TIMEOUT: Duration = Duration::from_secs(10);
/// File descriptors that are reserved for uses other than connections.
const DESCRIPTORS_RESERVED: u64 = 32;

struct Remote {
    record: Srv,
    address: String,
    is_inactive: AtomicBool,
}

struct Gateway {
    remotes: Vec<Remote>,
    turn: AtomicUsize,
    interval: Duration,
    logger: Logger,
}

/// Forwards connections for as long as the process runs.
pub(super) async fn forward(
    listener: Listener,
    records: Vec<Srv>,
    interval: Duration,
    logger: Logger,
) -> Failure {
    let remotes: Vec<Remote> = records.into_iter().map(Remote::new).collect();
    let addresses: Vec<String> = remotes.iter().map(|remote| remote.address.clone()).collect();
    logger.info("ready to proxy client requests", &[("endpoints", addresses.into())]);
    let interval = if interval.is_zero() { INTERVAL } else { interval };
    let mut acceptor = Acceptor::new(listener, &logger);
    let gateway = Arc::new(Gateway { remotes, turn: AtomicUsize::new(0), interval, logger });
    tokio::spawn(gateway.clone().revive());
    let room = Arc::new(Semaphore::new(connections_max(2)));
    loop {
        let place = room.clone().acquire_owned().await.expect("it is never closed");
        let Socket::Tcp(client, _) = acceptor.next().await else { continue };
        let gateway = gateway.clone();
        tokio::spawn(async move {
            gateway.serve(client).await;
            drop(place);
        });
    }
}

/// How many connections there are file descriptors for, if each connection takes `each` of them.
pub(super) fn connections_max(each: u64) -> usize {
    match file_limit() {
        // The limit is not known. Accepting then fails when there are no descriptors left.
        0 => Semaphore::MAX_PERMITS,
        limit => usize::try_from(limit.saturating_sub(DESCRIPTORS_RESERVED) / each)
            .map_or(usize::MAX, |n| n.max(1)),
    }
    .min(Semaphore::MAX_PERMITS)
}

impl Remote {
    fn new(record: Srv) -> Remote {
        let Srv { target, port, .. } = &record;
        let address =
            if target.contains(':') { format!("[{target}]:{port}") } else { format!("{target}:{port}") };
        Remote { record, address, is_inactive: AtomicBool::new(false) }
    }

    fn is_active(&self) -> bool {
        !self.is_inactive.load(Ordering::Relaxed)
    }
}

impl Gateway {
    /// The server for the next connection; `None` if none is active.
    fn pick(&self, mut draw: impl FnMut(u32) -> u32) -> Option<&Remote> {
        let active = || self.remotes.iter().filter(|remote| remote.is_active());
        let best = active().map(|remote| remote.record.priority).min()?;
        let of_best = active().filter(|remote| remote.record.priority == best);
        let (weighted, others): (Vec<&Remote>, Vec<&Remote>) =
            of_best.partition(|remote| remote.record.weight > 0);
        // If others have a weight, servers without one should get very few connections.
        if !others.is_empty() && (weighted.is_empty() || draw(100) == 0) {
            return Some(others[self.turn.fetch_add(1, Ordering::Relaxed) % others.len()]);
        }
        let mut lot = draw(weighted.iter().map(|remote| u32::from(remote.record.weight)).sum());
        weighted.into_iter().find(|remote| {
            let weight = u32::from(remote.record.weight);
            let is_drawn = lot < weight;
            lot = lot.saturating_sub(weight);
            is_drawn
        })
    }

    /// Connects to an active server, or else to an inactive one that is back.
    async fn connect(&self) -> Option<TcpStream> {
        let mut untried: Vec<usize> = (0..self.remotes.len()).collect();
        while let Some(remote) = self.pick(|below| rand::rng().random_range(0..below)) {
            match dial(&remote.address, DIAL_TIMEOUT).await {
                Ok(server) => return Some(server),
                Err(error) => {
                    remote.is_inactive.store(true, Ordering::Relaxed);
                    self.logger.warn("deactivated endpoint", &self.fields(remote, error));
                    untried.retain(|at| self.remotes[*at].address != remote.address);
                }
            }
        }
        // All at once, so that a server that drops packets does not delay one that is back. Their failures were logged
        // when they were deactivated.
        let mut attempts = JoinSet::new();
        for at in untried {
            let address = self.remotes[at].address.clone();
            attempts.spawn(async move { (at, dial(&address, DIAL_TIMEOUT).await) });
        }
        while let Some(attempt) = attempts.join_next().await {
            if let Ok((at, Ok(server))) = attempt {
                self.activate(&self.remotes[at]);
                return Some(server);
            }
        }
        None
    }

    fn activate(&self, remote: &Remote) {
        if remote.is_inactive.swap(false, Ordering::Relaxed) {
            self.logger.info("activated", &[("address", (&remote.address).into())]);
        }
    }

    async fn serve(&self, mut client: TcpStream) {
        let Some(mut server) = self.connect().await else { return };
        // If either side has already gone, copying ends at once.
        let _broken_or_not = tokio::io::copy_bidirectional(&mut client, &mut server).await;
    }

    fn fields(&self, remote: &Remote, error: String) -> [(&'static str, telemetry::logging::Value); 3] {
        [("address", (&remote.address).into()), ("interval", self.interval.into()), ("error", error.into())]
    }

    /// Checks at intervals whether inactive servers can be reached again.
    async fn revive(self: Arc<Self>) {
        loop {
            tokio::time::sleep(self.interval).await;
            let gone = (0..self.remotes.len()).filter(|at| !self.remotes[*at].is_active());
            for at in gone {
                let gateway = self.clone();
                tokio::spawn(async move {
                    let remote = &gateway.remotes[at];
                    match dial(&remote.address, DIAL_TIMEOUT).await {
                        Ok(_) => gateway.activate(remote),
                        Err(error) => gateway.logger.warn(
                            "failed to activate endpoint (stay inactive for another interval)",
                            &gateway.fields(remote, error),
                        ),
                    }
                });
            }
        }
    }
}

/// Connects to `host:port`; the error has the text that Go gives it.
pub(super) async fn dial(address: &str, limit: Duration) -> Result<TcpStream, String> {
    let stream = client::tcp::connect(address, Instant::now() + limit, None).await?;
    prepare(&stream).map_err(|error| format!("dial tcp {address}: {}", os_words(&error)))?;
    Ok(stream)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A gateway to servers with these priorities and weights, on ports from 0 on.
    fn gateway(servers: &[(u16, u16)]) -> Gateway {
        let record = |(port, (priority, weight)): (usize, &(u16, u16))| {
            Remote::new(Srv { target: "h".into(), port: port as u16, priority: *priority, weight: *weight })
        };
        let remotes = servers.iter().enumerate().map(record).collect();
        Gateway { remotes, turn: AtomicUsize::new(0), interval: INTERVAL, logger: Logger::silent() }
    }

    #[test]
    fn equal_servers_take_turns_and_a_worse_priority_is_used_only_when_the_better_ones_are_gone() {
        let gateway = gateway(&[(1, 0), (2, 0), (1, 0)]);
        let next = || gateway.pick(|_| 0).map(|remote| remote.record.port);
        assert_eq!([next(), next(), next()], [Some(0), Some(2), Some(0)]);
        for (gone, left) in [(0, Some(2)), (2, Some(1)), (1, None)] {
            gateway.remotes[gone].is_inactive.store(true, Ordering::Relaxed);
            assert_eq!(next(), left);
        }
    }

    #[test]
    fn servers_are_drawn_by_weight() {
        let gateway = gateway(&[(1, 3), (1, 1), (1, 0)]);
        let drawn = |lot: u32| {
            gateway.pick(|below| if below == 100 { 1 } else { lot }).map(|remote| remote.record.port)
        };
        assert_eq!([drawn(0), drawn(2), drawn(3)], [Some(0), Some(0), Some(1)]);
        assert_eq!(gateway.pick(|_| 0).map(|remote| remote.record.port), Some(2), "once in a hundred times");
    }
}
