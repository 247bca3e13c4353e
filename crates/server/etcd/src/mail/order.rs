//! Calls that begin in this process: what the callers ask of a network thread, and what it has ready for
//! them.

use std::collections::VecDeque;
use std::sync::atomic::AtomicU32;
use std::sync::{Arc, OnceLock};
use std::task::Waker;

use accounting::Source;
use api::Status;
use api::error::Code;
use api::methods::Method;
use bytes::Bytes;
use foldhash::fast::FixedState;
use grpc::{Metadata, Taken};
use hashbrown::HashMap;
use parking_lot::Mutex;
use transport::http::slices::Slices;

/// Most messages that are made ready for a caller before it asks for them.
const AHEAD_MAX: usize = 4;
/// No further message is made ready after this many bytes. Each is a copy, while the connection shares long ones.
const AHEAD_BYTES: usize = 4 << 10;

/// Who calls from within this process. Each has a connection of its own, without a socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Door {
    /// The JSON gateway, which calls on behalf of the client connection with this number.
    Gateway(u32),
    /// A service that works by making other calls, such as locks. These calls are not counted, as in etcd.
    Services,
}

impl Door {
    /// The number of its connection. Connections with sockets never have it.
    pub(crate) const fn connection(self) -> u32 {
        match self {
            Door::Gateway(socket) => CONNECTIONS_MAX | socket,
            Door::Services => CONNECTIONS_MAX,
        }
    }

    /// Whether a connection is that of a [`Door::Gateway`].
    pub(crate) const fn is_gateway(connection: u32) -> bool {
        connection > CONNECTIONS_MAX
    }
}

/// Connections with sockets have numbers above 0 and below this.
pub(crate) const CONNECTIONS_MAX: u32 = 1 << 31;

/// What a caller wants of the network thread.
pub(crate) struct Order {
    pub(crate) door: Door,
    pub(crate) common_name: Option<Arc<str>>,
    pub(crate) source: Arc<Source>,
    pub(crate) pipe: Arc<Pipe>,
    pub(crate) what: What,
}

pub(crate) enum What {
    Open(Method, Metadata, Bytes),
    Message(Bytes),
    CloseSide,
    /// The caller has emptied the pipe, and more waits on the connection.
    More,
    Cancel,
    /// The caller has no memory for a response.
    Rejected(budget::Use),
}

/// What the network thread has ready for one call.
#[derive(Default)]
pub(crate) struct Pipe {
    /// The call's number on its connection; 0 before it has one.
    pub(crate) call: AtomicU32,
    /// The client for whom the call is made, with its user.
    pub(crate) source: OnceLock<Arc<Source>>,
    pub(crate) ready: Mutex<Ready>,
}

#[derive(Default)]
pub(crate) struct Ready {
    pub(crate) messages: VecDeque<Bytes>,
    pub(crate) end: Option<Status>,
    /// The pipe was full or its caller was not waiting, so there may be more on the connection.
    pub(crate) was_full: bool,
    pub(crate) waker: Option<Waker>,
    pub(crate) admission: Admission,
}

/// So little needs no time slice, and must not wait behind the large events of other clients.
const UNSLICED_BYTES: usize = 4 << 10;

/// Whether a pipe may be filled. A message waits for its time slice on the connection, where it is still shared.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Admission {
    #[default]
    Unlimited,
    IfUncrowded,
    Needed,
    Granted,
}

impl Pipe {
    /// Takes over messages of the call while there is room. Returns whether its end is known.
    fn fill(&self, queued_bytes: usize, mut take: impl FnMut() -> Taken) -> bool {
        let mut ready = self.ready.lock();
        if ready.waker.is_some() && ready.admission != Admission::Unlimited {
            let may_fill = queued_bytes <= UNSLICED_BYTES
                || ready.admission == Admission::Granted
                || !Slices::is_crowded();
            ready.admission = if may_fill { Admission::IfUncrowded } else { Admission::Needed };
            ready.waker.take_if(|_| !may_fill).into_iter().for_each(Waker::wake);
        }
        // A caller that is not waiting may have stalled, and would keep its copy.
        while ready.waker.is_some()
            && ready.messages.len() < AHEAD_MAX
            && ready.messages.iter().map(Bytes::len).sum::<usize>() < AHEAD_BYTES
        {
            match take() {
                Taken::Nothing => return ready.tell(),
                Taken::Message(message) => ready.messages.push_back(message),
                Taken::End(code, text) => {
                    ready.end = Some(Status { code, message: text.into_string().into(), malformed: None });
                    return ready.tell();
                }
            }
        }
        ready.was_full = true;
        ready.tell()
    }

    pub(crate) fn end(&self, status: Status) {
        let mut ready = self.ready.lock();
        ready.end.get_or_insert(status);
        ready.tell();
    }
}

impl Ready {
    /// Wakes the caller if there is something for it. Returns whether the end of the call is known.
    fn tell(&mut self) -> bool {
        let has_end = self.end.is_some();
        if (has_end || !self.messages.is_empty())
            && let Some(waker) = self.waker.take()
        {
            if self.admission != Admission::Unlimited && !has_end {
                Slices::charge(self.messages.iter().map(Bytes::len).sum());
            }
            waker.wake();
        }
        has_end
    }
}

/// The pipes of one connection without a socket.
#[derive(Default)]
pub(crate) struct Pipes {
    pub(crate) open: HashMap<u32, Arc<Pipe>, FixedState>,
    pub(crate) changed: Vec<u32>,
}

impl Pipes {
    /// Passes on what is new about calls to their pipes. `sent` gets the length of each message.
    pub(crate) fn fill(&mut self, connection: &mut grpc::Connection, mut sent: impl FnMut(&Source, usize)) {
        connection.take_changed(&mut self.changed);
        for call in self.changed.drain(..) {
            let Some(pipe) = self.open.get(&call) else { continue };
            let queued_bytes = connection.replies().buffered(call);
            let take = || {
                let taken = connection.take(call);
                if let (Taken::Message(message), Some(source)) = (&taken, pipe.source.get()) {
                    sent(source, message.len());
                }
                taken
            };
            if pipe.fill(queued_bytes, take) {
                self.open.remove(&call);
            } else if connection.replies().buffered(call) == 0
                && let Taken::End(code, text) = connection.take(call)
            {
                // A full pipe must not delay the status: until the caller has it, its response counts against no limit.
                pipe.end(Status { code, message: text.into_string().into(), malformed: None });
                self.open.remove(&call);
            }
        }
    }
}

impl Drop for Pipes {
    fn drop(&mut self) {
        for pipe in self.open.values() {
            pipe.end(Status::new(Code::Unavailable, "transport is closing"));
        }
    }
}
