//! Decides which thread runs the connections between members.
//!
//! In a cluster with little to do, the member thread runs them while it waits for input. Otherwise each
//! message of a peer would wake two threads, and each answer two more. The thread `peers` runs them while the
//! member thread is busy or in a long apply, while a database is sent or received, and if there are no peers.
//!
//! Invariants:
//! - Only the member thread says whose turn it is, except at the end.
//! - Messages to be sent leave when the thread whose turn it is gets to them. `peers` must be notified of
//!   them. The member thread need not be, because it has sent them itself.

use std::pin::Pin;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Instant;

use parking_lot::{Condvar, Mutex, RwLock};
use tokio::runtime::Runtime;
use tokio::time::Sleep;

use super::transport::{Inner, Transport};

/// The upper limit of a counter for how busy the member thread is. The counter grows by `BUSY_STEP` each time
/// that more input is waiting when the thread has finished a turn, and shrinks by 1 each time that there is
/// none. So the thread counts as busy once this happens in more than a quarter of all turns. It counts as
/// calm again only at 0, so that the connections do not change threads all the time.
const BUSY: u32 = 64;
const BUSY_STEP: u32 = 3;

/// Whose turn it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Turn {
    Peers,
    Member,
    /// The connections have ended.
    Nobody,
}

/// The runtime of all connections between members.
#[derive(Debug)]
pub(super) struct Drive {
    runtime: RwLock<Option<Runtime>>,
    turn: Mutex<Turn>,
    changed: Condvar,
    busy: AtomicU32,
    /// Ends the member thread's wait at its deadline, which mostly is that of the last wait, too. To note a new timer
    /// that is due first, the runtime wakes itself by two system calls.
    alarm: Mutex<Option<Pin<Box<Sleep>>>>,
}

impl Drive {
    pub(super) fn new(runtime: Runtime) -> Drive {
        Drive {
            runtime: RwLock::new(Some(runtime)),
            turn: Mutex::new(Turn::Peers),
            changed: Condvar::new(),
            busy: AtomicU32::new(0),
            alarm: Mutex::new(None),
        }
    }

    fn is_turn_of(&self, who: Turn) -> bool {
        *self.turn.lock() == who
    }

    /// Whether `peers` must be told that there is something to send.
    pub(super) fn must_tell_peers(&self) -> bool {
        self.is_turn_of(Turn::Peers)
    }

    fn run(&self, until: impl Future<Output = ()>) {
        if let Some(runtime) = &*self.runtime.read() {
            runtime.block_on(until);
        }
    }

    /// Whether the member thread has time for connections, judged by how often it had input waiting.
    fn is_calm(&self, has_input: bool) -> bool {
        let before = self.busy.load(Ordering::Relaxed);
        let busy = if has_input { (before + BUSY_STEP).min(BUSY) } else { before.saturating_sub(1) };
        self.busy.store(busy, Ordering::Relaxed);
        if self.is_turn_of(Turn::Member) { busy < BUSY } else { busy == 0 }
    }
}

impl Inner {
    /// Runs the thread `peers`.
    pub(super) fn run(&self) {
        loop {
            let mut turn = self.drive.turn.lock();
            self.drive.changed.wait_while(&mut turn, |turn| *turn == Turn::Member);
            if *turn == Turn::Nobody {
                return;
            }
            drop(turn);
            self.drive.run(async {
                while self.drive.is_turn_of(Turn::Peers) {
                    self.route_all();
                    self.outgoing_ready.notified().await;
                }
            });
        }
    }

    fn give_turn(&self, who: Turn) {
        let mut turn = self.drive.turn.lock();
        if *turn == who || *turn == Turn::Nobody {
            return;
        }
        *turn = who;
        drop(turn);
        self.drive.changed.notify_all();
        self.outgoing_ready.notify_one();
    }

    /// Ends all connections, and the thread `peers` if it is given.
    pub(super) fn end_drive(&self, thread: Option<std::thread::JoinHandle<()>>) {
        self.give_turn(Turn::Nobody);
        self.member.wake();
        if thread.is_some_and(|thread| thread.join().is_err()) {
            self.logger.error("a thread panicked", &[]);
        }
        if let Some(runtime) = self.drive.runtime.write().take() {
            // Tasks that still read or write a file end by themselves.
            runtime.shutdown_background();
        }
    }
}

impl Transport {
    /// Has `peers` run the connections. The member thread calls this before it does something long.
    pub fn lend(&self) {
        self.inner().give_turn(Turn::Peers);
    }

    /// Runs the connections on the calling thread, which must be the member thread, until there is input for
    /// it or the deadline has passed. Returns false if the caller must wait without them.
    pub fn drive(&self, deadline: Instant) -> bool {
        let inner = self.inner();
        let has_input = !inner.member.is_empty();
        if !inner.has_company() || !inner.drive.is_calm(has_input) {
            self.lend();
            return false;
        }
        inner.give_turn(Turn::Member);
        inner.drive.run(async {
            inner.route_all();
            if !inner.member.is_empty() || deadline <= Instant::now() {
                // Connections get a turn even if input is waiting, which may have come just now, and even if the
                // member thread is to go on at once. It may have to apply for seconds, and its heartbeats must leave.
                tokio::task::yield_now().await;
            }
            let filled = async {
                while inner.member.is_empty() && inner.drive.is_turn_of(Turn::Member) {
                    inner.member.woken().notified().await;
                }
            };
            let deadline = tokio::time::Instant::from(deadline);
            let kept = inner.drive.alarm.lock().take();
            let mut alarm = kept.unwrap_or_else(|| Box::pin(tokio::time::sleep_until(deadline)));
            if alarm.deadline() != deadline {
                alarm.as_mut().reset(deadline);
            }
            // The member thread looks into its mailbox in any case.
            tokio::select! { biased; () = filled => {}, () = &mut alarm => {} }
            *inner.drive.alarm.lock() = Some(alarm);
        });
        inner.drive.is_turn_of(Turn::Member)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, mpsc};
    use std::thread::{self, ThreadId};
    use std::time::Duration;

    use ::transport::http::client::Dialer;
    use api::raftpb::{Message, MessageType};
    use telemetry::logging::Logger;
    use telemetry::metrics;

    use super::*;
    use crate::Local;
    use crate::event::{Events, Inbox};

    /// Starts a task beside the connections. It says which thread has run it.
    fn task(transport: &Transport) -> mpsc::Receiver<ThreadId> {
        let (tell, told) = mpsc::channel();
        transport.spawn(async move {
            let _gone = tell.send(thread::current().id());
        });
        told
    }

    /// Connections to one peer, which the present thread has begun to run.
    fn driven_here(peer: &std::net::TcpListener, member: Arc<Events>) -> Transport {
        let transport = Transport::new(Local {
            member_id: 1,
            cluster_id: 7,
            version: api::version::SERVER,
            peer_urls: vec!["http://127.0.0.1:1".into()],
            dialer: Dialer::new(Duration::from_secs(20), ::transport::tls::ClientTls::for_tests()),
            logger: Logger::silent(),
            counts: Arc::new(metrics::Peers::default()),
            member,
            lacks_memory: Box::new(|| false),
        });
        transport.add_peer(2, vec![format!("http://{}", peer.local_addr().unwrap())]);
        let here = thread::current().id();
        assert_ne!(task(&transport).recv().unwrap(), here, "the thread `peers` begins");
        let is_driven_here = |_| {
            let runner = task(&transport);
            transport.drive(Instant::now() + Duration::from_millis(20));
            runner.try_recv() == Ok(here)
        };
        assert!((0..1000).any(is_driven_here));
        transport
    }

    /// A member that had more to apply at the end of each turn neither sent heartbeats nor heard any.
    #[test]
    fn connections_get_a_turn_although_the_member_is_to_go_on_at_once() {
        let start = Instant::now();
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let transport = driven_here(&silent, Arc::default());
        let runner = task(&transport);
        transport.drive(start);
        assert_eq!(runner.try_recv(), Ok(thread::current().id()));
        transport.stop();
    }

    /// Messages to one peer that found no room made the thread turn to its mailbox at once, and those to the others
    /// waited until it was done with that.
    #[test]
    fn connections_get_a_turn_although_input_comes_meanwhile() {
        // It takes connections and never answers.
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let member = Arc::new(Events::default());
        let transport = driven_here(&silent, member.clone());
        let heartbeat =
            Message { r#type: Some(MessageType::MsgHeartbeat as i32), to: Some(2), ..Message::default() };
        assert!(member.is_empty());
        let runner = task(&transport);
        transport.send(vec![heartbeat; 1000]);
        transport.drive(Instant::now() + Duration::from_secs(20));
        assert!(!member.is_empty(), "a peer was sent too much");
        assert_eq!(runner.try_recv(), Ok(thread::current().id()));
        transport.stop();
    }
}
