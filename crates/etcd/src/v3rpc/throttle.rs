//! Holds the requests that limits delay. Each allowance has a queue.

use std::collections::{BTreeMap, VecDeque};
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

use api::Status;
use api::error::ErrorCode;
use api::methods::Method;
use authn::Credentials;
use bytes::Bytes;
use etcdserver::effect::ReplyTo;
use grpc::Replies;
use limits::{Allowance, Charge, Request};
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore};

use super::rights::Task;
use super::{Clients, Handler, Services, Waiting, on_stream};
use crate::mail::Mail;
use crate::member::handle::Shared;

/// The memory of the requests that wait on a thread, and for one allowance. Further ones get `too many requests`.
const THREAD_BYTES_MAX: usize = 32 << 20;
const QUEUE_BYTES_MAX: usize = 16 << 20;
/// What a request takes besides its encoding.
const REQUEST_BYTES: usize = 128;
/// A new limits file or a compaction can shorten a wait.
const RETRY_INTERVAL_MAX: Duration = Duration::from_secs(1);

/// The delayed requests of a network thread.
pub(super) struct Throttle {
    queues: BTreeMap<Allowance, Weak<Queue>>,
    write_memory: Arc<Semaphore>,
    /// Separate, because a watch request that finds no space ends its stream.
    watch_memory: Arc<Semaphore>,
}

struct Queue {
    /// Held by the first request. The lock is fair.
    head: Mutex<()>,
    memory: Arc<Semaphore>,
}

/// A wait, which ends with [`Mail::Admitted`] unless it is dropped.
pub(super) struct Delay {
    _task: Task,
    budgets: [Arc<Semaphore>; 2],
}

struct Message {
    encoded: Bytes,
    _memory: [OwnedSemaphorePermit; 2],
}

/// The requests of one call that wait. On a watch stream, later requests wait behind the first.
pub(crate) struct Delayed {
    delay: Delay,
    messages: VecDeque<Message>,
}

impl Delayed {
    pub(super) fn new(delay: Delay, message: &[u8]) -> Result<Box<Delayed>, Status> {
        let mut delayed = Box::new(Delayed { delay, messages: VecDeque::new() });
        delayed.push(message)?;
        Ok(delayed)
    }

    pub(super) fn push(&mut self, message: &[u8]) -> Result<(), Status> {
        let bytes = (message.len() + REQUEST_BYTES).min(QUEUE_BYTES_MAX) as u32;
        let [Ok(thread), Ok(queue)] =
            self.delay.budgets.clone().map(|budget| budget.try_acquire_many_owned(bytes))
        else {
            return Err(ErrorCode::TooManyRequests.into());
        };
        self.messages
            .push_back(Message { encoded: Bytes::copy_from_slice(message), _memory: [thread, queue] });
        Ok(())
    }
}

impl Throttle {
    pub(super) fn new() -> Throttle {
        let [write_memory, watch_memory] = [(); 2].map(|()| Arc::new(Semaphore::new(THREAD_BYTES_MAX)));
        Throttle { queues: BTreeMap::new(), write_memory, watch_memory }
    }

    fn existing(&self, allowance: &Allowance) -> Option<Rc<Queue>> {
        self.queues.get(allowance)?.upgrade()
    }

    fn queue(&mut self, allowance: &Allowance) -> Rc<Queue> {
        self.existing(allowance).unwrap_or_else(|| {
            let queue =
                Rc::new(Queue { head: Mutex::new(()), memory: Arc::new(Semaphore::new(QUEUE_BYTES_MAX)) });
            self.queues.retain(|_, queue| queue.strong_count() > 0);
            self.queues.insert(allowance.clone(), Rc::downgrade(&queue));
            queue
        })
    }
}

fn pay(shared: &Shared, charge: &Charge) -> Result<(), Duration> {
    let space = super::limits::space(shared);
    shared.limits.as_ref().map_or(Ok(()), |limiter| limiter.pay(charge, space, shared.uptime()))
}

impl Handler<'_> {
    /// Pays the charges of a request, or begins to wait until that is possible.
    pub(super) fn delay(&mut self, call: u32, mut charges: Vec<Charge>) -> Option<Delay> {
        let to = self.reply_to(call);
        let Services { shared, throttle, .. } = &mut *self.services;
        let must_wait =
            |charge: &Charge| throttle.existing(&charge.allowance).is_some() || pay(shared, charge).is_err();
        let charges = charges.split_off(charges.iter().position(must_wait)?);
        shared.limits.as_ref()?.count_delay(&charges[0].allowance, &self.attribution.source.id);
        let queues: Vec<Rc<Queue>> = charges.iter().map(|charge| throttle.queue(&charge.allowance)).collect();
        let memory = match charges[0].allowance {
            Allowance::Watchers(_) => &throttle.watch_memory,
            Allowance::Requests(_) | Allowance::History(_) => &throttle.write_memory,
        };
        let (shared, budgets) = (shared.clone(), [memory.clone(), queues[0].memory.clone()]);
        let wait = async move {
            for (queue, charge) in queues.iter().zip(charges) {
                let _head = queue.head.lock().await;
                while let Err(wait) = pay(&shared, &charge) {
                    tokio::time::sleep(wait.min(RETRY_INTERVAL_MAX)).await;
                }
            }
            shared.tell_call(to, Mail::Admitted(to));
        };
        Some(Delay { _task: Task::start(wait), budgets })
    }

    /// Keeps a unary call until its delay is over.
    pub(super) fn postpone(
        &mut self,
        call: u32,
        method: Method,
        message: &[u8],
        delay: Delay,
    ) -> Result<(), Status> {
        self.calls.insert(call, Waiting::Delayed(method, self.who.clone(), Delayed::new(delay, message)?));
        Ok(())
    }

    /// Whether a request on a watch stream has to wait. If so, it is kept.
    pub(super) fn postpones_watch(
        &mut self,
        replies: &mut Replies,
        call: u32,
        message: &[u8],
    ) -> Result<bool, Status> {
        if let Some(Waiting::Watch { delayed: Some(delayed), .. }) = self.calls.get_mut(&call) {
            return delayed.push(message).map(|()| true);
        }
        let Some(delay) = self.delay_watch(call, message)? else { return Ok(false) };
        self.hold_watch(replies, call, Delayed::new(delay, message)?);
        Ok(true)
    }

    fn delay_watch(&mut self, call: u32, message: &[u8]) -> Result<Option<Delay>, Status> {
        if self.services.shared.limits.is_none() || !super::watch::is_creation(message)? {
            return Ok(None);
        }
        let charges = self.charges(Request::Watcher)?;
        Ok(self.delay(call, charges))
    }

    fn hold_watch(&mut self, replies: &mut Replies, call: u32, requests: Box<Delayed>) {
        if let Some(Waiting::Watch { delayed, .. }) = self.calls.get_mut(&call) {
            *delayed = Some(requests);
            replies.hold_input(call, true);
        }
    }

    fn resume_watch(
        &mut self,
        replies: &mut Replies,
        call: u32,
        mut delayed: Box<Delayed>,
    ) -> Result<(), Status> {
        while let Some(message) = delayed.messages.pop_front().filter(|_| replies.is_open(call)) {
            self.watch_message(replies, call, &message.encoded)?;
            if let Some(next) = delayed.messages.front()
                && let Some(delay) = self.delay_watch(call, &next.encoded)?
            {
                delayed.delay = delay;
                self.hold_watch(replies, call, delayed);
                return Ok(());
            }
        }
        replies.hold_input(call, false);
        Ok(())
    }

    fn resume(&mut self, replies: &mut Replies, call: u32) -> Result<(), Status> {
        match self.calls.get_mut(&call) {
            Some(Waiting::Watch { who, delayed, .. }) => {
                let (who, Some(delayed)) = (who.clone(), delayed.take()) else { return Ok(()) };
                self.act_for(who);
                self.resume_watch(replies, call, delayed).map_err(on_stream)
            }
            Some(Waiting::Delayed(method, who, delayed)) => {
                let (method, who, message) = (*method, who.clone(), delayed.messages[0].encoded.clone());
                self.calls.remove(&call);
                self.act_for(who);
                self.dispatch_delayed(replies, call, method, &message)
            }
            Some(Waiting::AlarmBarrier(_)) => self.pass_alarm_barrier(replies, call),
            // The call has ended.
            _ => Ok(()),
        }
    }

    pub(super) fn act_for(&mut self, who: Credentials) {
        self.who = who;
        self.attribute();
    }
}

impl Services {
    /// Continues a call whose delay is over.
    pub(super) fn resume(&mut self, to: ReplyTo, clients: &mut Clients) {
        let Some(client) = clients.get_mut(&to.connection) else { return };
        let (mut handler, replies) = client.handler_for(to, self);
        if let Err(status) = handler.resume(replies, to.stream) {
            handler.forget(to.stream);
            replies.finish(to.stream, status.code, &status.message);
        }
        self.touch(to.connection, client);
    }
}
