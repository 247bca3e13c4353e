//! Calls that start in this process: those of the JSON gateway, and those that `Lock` and `Election` consist
//! of.
//!
//! They reach the same handlers as the calls of clients, on a connection without a socket (`Door`).
//! The caller holds a [`Call`]. The thread prepares only a few messages for it at a time. The
//! rest waits in the same place as messages for a slow client, so a slow reader holds up only its own stream.

use std::sync::Arc;
use std::task::{Context, Poll};

use api::Status;
use api::error::Code;
use api::methods::Method;
use bytes::Bytes;
use grpc::Metadata;
use transport::http::slices::Slices;

use crate::mail::{Admission, Door, Mail, Order, Pipe, What};
use crate::member::handle::Shared;

/// Makes calls through one door of one network thread.
#[derive(Clone)]
pub(crate) struct Caller {
    pub(crate) shared: Arc<Shared>,
    pub(crate) thread: u16,
    pub(crate) door: Door,
    /// The common name in the certificate of the client for whom the calls are made, if it identifies a user.
    pub(crate) common_name: Option<Arc<str>>,
    /// That client.
    pub(crate) source: Arc<accounting::Source>,
}

impl Caller {
    /// Starts a call. `message` is the request of a method that takes a single one, and empty for other
    /// methods.
    pub(crate) fn open(&self, method: Method, meta: Metadata, message: Bytes) -> Call {
        let call = Call { caller: self.clone(), pipe: Arc::default(), is_over: false };
        call.order(What::Open(method, meta, message));
        call
    }

    /// Makes a call with one answer.
    pub(crate) async fn unary(
        &self,
        method: Method,
        meta: Metadata,
        message: Bytes,
    ) -> Result<Bytes, Status> {
        let mut call = self.open(method, meta, message);
        let answer = call.next().await?.unwrap_or_default();
        call.next().await.map(|_end| answer)
    }
}

/// The caller's side of a call. Dropping it before the end of the call cancels the call.
pub(crate) struct Call {
    caller: Caller,
    pipe: Arc<Pipe>,
    is_over: bool,
}

impl Call {
    fn order(&self, what: What) {
        let Caller { shared, thread, door, common_name, source } = &self.caller;
        let order = Order {
            door: *door,
            common_name: common_name.clone(),
            source: source.clone(),
            pipe: self.pipe.clone(),
            what,
        };
        shared.networks[usize::from(*thread)].push(Mail::Inside(order));
    }

    /// Sends a message on a call that takes several.
    pub(crate) fn give(&self, message: Bytes) {
        self.order(What::Message(message));
    }

    /// Tells the handler that no more messages follow.
    pub(crate) fn close_side(&self) {
        self.order(What::CloseSide);
    }

    /// Reports that the call fails for lack of memory.
    pub(crate) fn report_rejection(&self, purpose: budget::Use) {
        self.order(What::Rejected(purpose));
    }

    /// Makes the call get its messages in time slices. To be polled before each [`poll_next`](Call::poll_next).
    pub(crate) fn poll_slice(&self, slices: &mut Slices, cx: &mut Context<'_>) -> Poll<()> {
        let admission = &mut self.pipe.ready.lock().admission;
        match admission {
            Admission::Unlimited => *admission = Admission::IfUncrowded,
            Admission::Needed => return slices.poll_admit(cx).map(|()| *admission = Admission::Granted),
            Admission::IfUncrowded | Admission::Granted => {}
        }
        Poll::Ready(())
    }

    /// The next message; `None` after the last one.
    pub(crate) fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Status>> {
        if self.is_over {
            return Poll::Ready(Ok(None));
        }
        let mut ready = self.pipe.ready.lock();
        if let Some(message) = ready.messages.pop_front() {
            return Poll::Ready(Ok(Some(message)));
        }
        let Some(status) = ready.end.take() else {
            ready.waker = Some(cx.waker().clone());
            if std::mem::take(&mut ready.was_full) {
                drop(ready);
                self.order(What::More);
            }
            return Poll::Pending;
        };
        drop(ready);
        self.is_over = true;
        Poll::Ready(if status.code == Code::Ok.number() { Ok(None) } else { Err(status) })
    }

    /// Waits for the next message, like [`poll_next`](Call::poll_next).
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        std::future::poll_fn(|cx| self.poll_next(cx)).await
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        if !self.is_over {
            self.order(What::Cancel);
        }
    }
}
