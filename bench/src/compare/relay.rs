//! TCP relays in front of the members' peer ports, which delay or hold the bytes of either direction.
//!
//! Like a sidecar or a load balancer, a relay still accepts connections after its member has crashed. Held bytes are
//! delivered when the fault is lifted, as TCP would retransmit them.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, mpsc};
use std::time::{Duration, Instant};

use super::error::{Error, Result};
use super::slow_disk::hold;
use crate::procfs;

/// Reads in flight in one direction of a connection. Beyond that, the relay stops reading.
const IN_FLIGHT_LIMIT: usize = 1024;

/// Additional delays on all links of one member.
#[derive(Clone, Copy)]
pub(super) struct LinkFault {
    pub(super) member: usize,
    pub(super) pid: u32,
    pub(super) inbound: Duration,
    pub(super) outbound: Duration,
}

struct Links {
    /// In each direction, between any two members.
    latency: Duration,
    fault: Mutex<Option<LinkFault>>,
    closed: AtomicBool,
}

/// The relays of one cluster. They stop accepting when dropped, and their connections close with the members.
pub(super) struct Relays {
    links: Arc<Links>,
    addresses: Vec<SocketAddr>,
}

impl Relays {
    /// Starts one relay for each `host:port`.
    pub(super) fn start(peers: Vec<String>, latency: Duration) -> Result<Relays> {
        let links = Arc::new(Links { latency, fault: Mutex::new(None), closed: AtomicBool::new(false) });
        let mut relays = Relays { links, addresses: Vec::new() };
        for (member, peer) in peers.into_iter().enumerate() {
            let address = SocketAddr::from(([127, 0, 0, 1], harness::free_port()));
            let listener = TcpListener::bind(address).map_err(Error::io(address))?;
            relays.addresses.push(address);
            let links = relays.links.clone();
            std::thread::spawn(move || {
                for caller in
                    listener.incoming().take_while(|_| !links.closed.load(Ordering::SeqCst)).flatten()
                {
                    let (links, peer) = (links.clone(), peer.clone());
                    // A failure closes the caller's connection, which is all that a real relay would report.
                    std::thread::spawn(move || Connection::relay(&links, &caller, member, &peer));
                }
            });
        }
        Ok(relays)
    }

    /// The peer URL that a member advertises.
    pub(super) fn url(&self, member: usize) -> String {
        format!("http://{}", self.addresses[member])
    }

    pub(super) fn set_fault(&self, fault: Option<LinkFault>) {
        *self.links.fault.lock().unwrap() = fault;
    }
}

impl Drop for Relays {
    fn drop(&mut self) {
        self.set_fault(None);
        self.links.closed.store(true, Ordering::SeqCst);
        for address in &self.addresses {
            // This wakes the accepting thread, unless another connection has already done so.
            let _woken = TcpStream::connect(address);
        }
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Direction {
    ToCallee,
    ToCaller,
}

struct Connection<'a> {
    links: &'a Links,
    callee: usize,
    caller_port: u16,
    relay_port: u16,
    /// Whether the faulty member opened the connection. The lookup is slow, so it waits until there is a fault.
    caller_is_faulty: OnceLock<bool>,
}

impl Connection<'_> {
    fn relay(links: &Links, caller: &TcpStream, member: usize, peer: &str) -> std::io::Result<()> {
        let callee = TcpStream::connect(peer)?;
        caller.set_nodelay(true)?;
        callee.set_nodelay(true)?;
        let (caller_port, relay_port) = (caller.peer_addr()?.port(), caller.local_addr()?.port());
        let connection =
            Connection { links, callee: member, caller_port, relay_port, caller_is_faulty: OnceLock::new() };
        std::thread::scope(|scope| {
            scope.spawn(|| connection.forward(caller, &callee, Direction::ToCallee));
            connection.forward(&callee, caller, Direction::ToCaller);
        });
        Ok(())
    }

    /// Keeps reading while earlier bytes are delayed, so that latency does not limit the bandwidth.
    fn forward(&self, mut from: &TcpStream, mut to: &TcpStream, direction: Direction) {
        let (queue, in_flight) = mpsc::sync_channel::<(Instant, Vec<u8>)>(IN_FLIGHT_LIMIT);
        std::thread::scope(|scope| {
            scope.spawn(move || {
                for (received, bytes) in in_flight {
                    hold(received, || self.delay(direction));
                    if bytes.is_empty() || to.write_all(&bytes).is_err() {
                        break;
                    }
                }
                // This also stops the opposite direction. The socket may be closed already.
                let _closed = to.shutdown(Shutdown::Both);
            });
            let mut buffer = vec![0; 64 << 10];
            loop {
                // The end of the stream is queued as an empty read, so that it is delayed too.
                let size = from.read(&mut buffer).unwrap_or(0);
                if queue.send((Instant::now(), buffer[..size].to_vec())).is_err() || size == 0 {
                    break;
                }
            }
        });
    }

    fn delay(&self, direction: Direction) -> Duration {
        let Some(fault) = *self.links.fault.lock().unwrap() else { return self.links.latency };
        let lookup = || procfs::owns_connection(fault.pid, self.caller_port, self.relay_port);
        let inbound = if self.callee == fault.member {
            Direction::ToCallee
        } else if *self.caller_is_faulty.get_or_init(lookup) {
            Direction::ToCaller
        } else {
            return self.links.latency;
        };
        self.links.latency + if direction == inbound { fault.inbound } else { fault.outbound }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fault_applies_to_the_links_of_its_member_whoever_opened_them() {
        let ms = Duration::from_millis;
        let fault = LinkFault { member: 0, pid: 0, inbound: ms(10), outbound: ms(20) };
        let links = Links { latency: ms(1), fault: Mutex::new(Some(fault)), closed: AtomicBool::new(false) };
        let delays = |callee, faulty: bool| {
            let connection = Connection {
                links: &links,
                callee,
                caller_port: 0,
                relay_port: 0,
                caller_is_faulty: faulty.into(),
            };
            [Direction::ToCallee, Direction::ToCaller]
                .map(|direction| connection.delay(direction).as_millis())
        };
        assert_eq!([delays(0, false), delays(1, true), delays(1, false)], [[11, 21], [21, 11], [1, 1]]);
    }
}
