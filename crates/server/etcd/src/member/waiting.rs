//! Requests to the member thread that do not come from a network thread. Their answers arrive through
//! channels.

use etcdserver::effect::{Asker, ReplyTo};
use foldhash::fast::FixedState;
use hashbrown::HashMap;
use parking_lot::Mutex;
use tokio::sync::oneshot;

/// Most requests that may wait at once.
const WAITING_MAX: usize = 4096;

/// Requests that wait for an answer of type `T`.
#[derive(Debug)]
pub(crate) struct Waiting<T> {
    /// Where these requests come from.
    asker: Asker,
    table: Mutex<Table<T>>,
}

#[derive(Debug)]
struct Table<T> {
    next: u32,
    waiting: HashMap<u32, oneshot::Sender<T>, FixedState>,
}

/// An entry in the table, which is removed when this is dropped.
pub(crate) struct Place<'a, T> {
    waiting: &'a Waiting<T>,
    pub(crate) to: ReplyTo,
}

impl<T> Drop for Place<'_, T> {
    fn drop(&mut self) {
        self.waiting.table.lock().waiting.remove(&self.to.connection);
    }
}

impl<T> Waiting<T> {
    pub(crate) fn new(asker: Asker) -> Waiting<T> {
        Waiting { asker, table: Mutex::new(Table { next: 0, waiting: HashMap::default() }) }
    }

    /// Registers a request; `None` if too many wait already.
    pub(crate) fn open(&self) -> Option<(Place<'_, T>, oneshot::Receiver<T>)> {
        let mut table = self.table.lock();
        if table.waiting.len() >= WAITING_MAX {
            return None;
        }
        table.next = table.next.wrapping_add(1);
        let (number, (tell, wait)) = (table.next, oneshot::channel());
        table.waiting.insert(number, tell);
        let to = ReplyTo { asker: self.asker, connection: number, stream: 0 };
        Some((Place { waiting: self, to }, wait))
    }

    /// Sends the answer to a request, if it still waits.
    pub(crate) fn tell(&self, to: ReplyTo, answer: T) {
        let waiting = self.table.lock().waiting.remove(&to.connection);
        if let Some(waiting) = waiting {
            // The receiver may have been dropped.
            let _gone = waiting.send(answer);
        }
    }
}
