//! Follows calls from their start to their end for the audit log.
//!
//! Invariant: each call of a client is submitted exactly once. The codec reports the end of every call, however it
//! ends. The calls that a lock or an election consists of are not recorded, because the client's own call is.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::Status;
use api::error::Code;
use api::etcdserverpb::WatchCreateRequest;
use api::methods::Method;
use audit::{AuditLog, Outcome, Record, Subject};
use etcdserver::effect::ReplyTo;
use grpc::Replies;

use super::{Clients, Handler, Services, Waiting};
use crate::mail::{Done, Door, Mail};

/// The memory of the records of open calls on one thread. Further calls are submitted at once, with an unknown outcome.
const OPEN_BYTES_MAX: usize = 64 << 20;

struct OpenCall {
    record: Record,
    /// Its part of [`CallAudit::bytes`].
    bytes: usize,
}

/// The records of the open calls of a network thread.
pub(super) struct CallAudit {
    log: Arc<AuditLog>,
    /// By connection and stream.
    open: BTreeMap<(u32, u32), OpenCall>,
    bytes: usize,
}

impl CallAudit {
    pub(super) fn new(log: Arc<AuditLog>) -> CallAudit {
        CallAudit { log, open: BTreeMap::new(), bytes: 0 }
    }

    fn begin(&mut self, id: (u32, u32), record: Record) {
        let bytes = record.weight();
        if self.bytes + bytes > OPEN_BYTES_MAX {
            return self.log.submit(record);
        }
        self.end(id, Outcome::UNKNOWN, 0);
        self.bytes += bytes;
        self.open.insert(id, OpenCall { record, bytes });
    }

    fn end(&mut self, id: (u32, u32), outcome: Outcome, revision: i64) {
        let Some(OpenCall { mut record, bytes }) = self.open.remove(&id) else { return };
        self.bytes -= bytes;
        record.ended(outcome, revision);
        self.log.submit(record);
    }

    fn record(&mut self, to: ReplyTo) -> Option<&mut Record> {
        self.open.get_mut(&(to.connection, to.stream)).map(|call| &mut call.record)
    }

    /// Notes the results that this mail brings, before they are sent.
    pub(super) fn observe(&mut self, mail: &Mail, clients: &Clients) {
        match mail {
            Mail::Replies(replies) => {
                for (to, result) in replies {
                    // A write that waits for the NOSPACE alarm gets the reply to a query of the alarms.
                    let waiting = clients.get(&to.connection).and_then(|client| client.calls.get(&to.stream));
                    if let (Ok(reply), Some(record)) = (result, self.record(*to))
                        && !matches!(waiting, Some(Waiting::Alarm))
                    {
                        record.applied(reply);
                    }
                }
            }
            Mail::Done(to, Done::Answer(Ok(response))) => {
                if let Some(record) = self.record(*to) {
                    record.responded(response);
                }
            }
            Mail::HiddenError(to, status) => {
                self.end((to.connection, to.stream), Outcome::of_status(status.code, &status.message), 0);
            }
            _ => {}
        }
    }
}

/// The thread stops before these calls have ended.
impl Drop for CallAudit {
    fn drop(&mut self) {
        std::mem::take(&mut self.open).into_values().for_each(|call| self.log.submit(call.record));
    }
}

impl Handler<'_> {
    /// Begins the record of a call. A stream has an empty message.
    #[inline]
    pub(super) fn audit_call(&mut self, replies: &mut Replies, call: u32, method: Method, message: &[u8]) {
        if self.services.audit.is_some() {
            self.begin_record(replies, call, method, message);
        }
    }

    /// Kept out of line, so that a member without an audit log pays for one comparison.
    #[inline(never)]
    fn begin_record(&mut self, replies: &mut Replies, call: u32, method: Method, message: &[u8]) {
        let Some(audit) = &mut self.services.audit else { return };
        if self.connection != Door::Services.connection() {
            replies.tally().keep_calls();
            let (client, subject) =
                (self.attribution.source.id.clone(), Subject::of_request(method, message));
            audit.begin((self.connection, call), Record::new(client, method.path(), subject));
        }
    }

    /// Records a request that was rejected before it was read, so that its keys are unknown.
    pub(super) fn audit_rejection(&self, method: Method) {
        let Some(audit) = &self.services.audit else { return };
        let mut record =
            Record::new(self.attribution.source.id.clone(), method.path(), Subject::of_unread(method));
        record.ended(Outcome::of_status(Code::ResourceExhausted.number(), ""), 0);
        audit.log.submit(record);
    }

    /// Names the user of a call whose token was not known yet when it began.
    pub(super) fn audit_user(&mut self, call: u32) {
        let to = self.reply_to(call);
        if let Some(record) = self.services.audit.as_mut().and_then(|audit| audit.record(to)) {
            record.client = self.attribution.source.id.clone();
        }
    }

    /// Begins the record of a request to create a watcher, for [`Handler::audit_watcher`].
    pub(super) fn watcher_record(&self, create: &WatchCreateRequest) -> Option<Record> {
        self.services.audit.as_ref().filter(|_| self.connection != Door::Services.connection())?;
        let subject = Subject::of_watcher(&create.key, &create.range_end, create.start_revision);
        Some(Record::new(self.attribution.source.id.clone(), Method::Watch.path(), subject))
    }

    /// Submits the record of a watcher, whose stream stays open whether or not it was created.
    pub(super) fn audit_watcher(&self, mut record: Record, allowed: &Result<(), Status>, is_created: bool) {
        let Some(audit) = &self.services.audit else { return };
        let outcome = match allowed {
            Err(status) => Outcome::of_status(status.code, &status.message),
            Ok(()) if is_created => Outcome::OK,
            Ok(()) => Outcome::of_status(Code::InvalidArgument.number(), ""),
        };
        record.ended(outcome, self.state().store.view.revision());
        audit.log.submit(record);
    }
}

impl Services {
    /// Submits the records of the calls that have ended. It must come before [`Services::end_traces`], which takes them.
    pub(super) fn end_audits(&mut self, connection: u32, replies: &mut Replies) {
        let Some(audit) = &mut self.audit else { return };
        let revision = self.shared.published.load().store.view.revision();
        for ended in replies.tally().calls() {
            audit.end((connection, ended.call), Outcome::of_status(ended.code, &ended.text), revision);
        }
        if self.traces.is_none() {
            replies.tally().take_calls(drop);
        }
    }
}
