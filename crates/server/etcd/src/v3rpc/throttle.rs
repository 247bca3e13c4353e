//! Holds the requests that limits delay. Each allowance has a queue.

use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::time::Duration;

use api::Status;
use limits::{Allowance, Charge, Request};
use tokio::sync::Mutex;

use super::call::{self, Wait};
use super::{Handler, Services};
use crate::member::handle::Shared;

/// What a request takes besides its encoding.
const REQUEST_BYTES: usize = 128;
/// A new limits file or a compaction can shorten a wait.
const RETRY_INTERVAL_MAX: Duration = Duration::from_secs(1);

/// The delayed requests of a network thread.
#[derive(Default)]
pub(super) struct Throttle {
    queues: BTreeMap<Allowance, Weak<Queue>>,
}

struct Queue {
    /// Held by the first request. The lock is fair.
    head: Mutex<()>,
    requests: call::Queue,
}

impl Throttle {
    fn existing(&self, allowance: &Allowance) -> Option<Rc<Queue>> {
        self.queues.get(allowance)?.upgrade()
    }

    fn queue(&mut self, allowance: &Allowance) -> Rc<Queue> {
        self.existing(allowance).unwrap_or_else(|| {
            let queue = Rc::new(Queue { head: Mutex::new(()), requests: call::Queue::new(REQUEST_BYTES) });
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
    pub(super) fn delay(&mut self, call: u32, mut charges: Vec<Charge>) -> Option<Wait> {
        let Services { shared, throttle, .. } = &mut *self.services;
        let must_wait =
            |charge: &Charge| throttle.existing(&charge.allowance).is_some() || pay(shared, charge).is_err();
        let charges = charges.split_off(charges.iter().position(must_wait)?);
        shared.limits.as_ref()?.count_delay(&charges[0].allowance, &self.attribution.source.id);
        let queues: Vec<Rc<Queue>> = charges.iter().map(|charge| throttle.queue(&charge.allowance)).collect();
        let shared = shared.clone();
        Some(self.wait(call, queues[0].requests.clone(), async move {
            for (queue, charge) in queues.iter().zip(charges) {
                let _head = queue.head.lock().await;
                while let Err(wait) = pay(&shared, &charge) {
                    tokio::time::sleep(wait.min(RETRY_INTERVAL_MAX)).await;
                }
            }
        }))
    }

    /// The same for a request on a watch stream.
    pub(super) fn delay_watch(&mut self, call: u32, message: &[u8]) -> Result<Option<Wait>, Status> {
        if self.services.shared.limits.is_none() || !super::watch::is_creation(message)? {
            return Ok(None);
        }
        let charges = self.charges(Request::Watcher)?;
        Ok(self.delay(call, charges))
    }
}
