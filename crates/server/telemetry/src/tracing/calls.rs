//! The spans of the calls that one network thread serves, from their beginning to their end.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use api::methods::Method;
use api::otlp::{Span, SpanKind};
use bytes::Bytes;
use foldhash::fast::FixedState;
use grpc::tally::{Ended, Tally};
use grpc::{Metadata, Replies};
use hashbrown::HashMap;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use super::context::{Context, Sampler};
use super::export::{Finished, Scope, Traces};
use super::requests::{self, Work};

/// Limit of calls with open spans. Further calls are not traced.
const OPEN_MAX: usize = 16 << 10;
/// Limit of open spans below one call: a stream may have any number of watchers.
const WORK_MAX: usize = 4096;

/// Flags of a span: it is known whether its parent is in another process, and it is.
const KNOWS_REMOTE: u32 = 0x100;
const IS_REMOTE: u32 = 0x200;

/// Connection and stream.
type CallId = (u32, u32);

/// What is kept of one call.
struct Open {
    /// The parent of all spans below the call.
    context: Context,
    /// `None` for calls that a service of this process makes.
    span: Option<Span>,
    /// Open spans below the call, each with the key that ends it.
    work: Vec<(i64, Work, Span)>,
    is_stream: bool,
    /// The call goes through the log but has no span below it, so its own span gets the events of the
    /// proposal.
    is_proposed: bool,
}

/// The spans of calls under way on one network thread.
pub struct CallTraces {
    traces: Traces,
    sampler: Sampler,
    random: SmallRng,
    open: HashMap<CallId, Open, FixedState>,
}

impl CallTraces {
    /// The state of a new network thread.
    pub fn new(traces: &Traces) -> CallTraces {
        CallTraces {
            sampler: Sampler::new(traces.per_million),
            traces: traces.clone(),
            random: SmallRng::from_os_rng(),
            open: HashMap::default(),
        }
    }

    /// Begins a call. A stream has no message yet. Calls that a service of this process makes belong to the
    /// client's call, and have no span of their own.
    pub fn begin(
        &mut self,
        id: CallId,
        (method, message): (Method, Option<&[u8]>),
        meta: &Metadata,
        is_inside: bool,
        replies: &mut Replies,
    ) {
        let parent = Context::of_caller(meta);
        let is_wanted = match &parent {
            Some(parent) => parent.is_sampled(),
            None => !is_inside && !self.sampler.is_off(),
        };
        if !is_wanted || self.open.len() >= OPEN_MAX {
            return;
        }
        let trace = self.random.random::<u128>().max(1);
        if parent.is_none() && !self.sampler.takes(trace) {
            return;
        }
        replies.tally().keep_calls();
        let is_stream = message.is_none();
        let is_proposed = message.is_some_and(|message| requests::is_proposed(method, message));
        let (context, span) = match parent {
            Some(context) if is_inside => (context, None),
            parent => {
                let above = parent.as_ref().map(|parent| parent.span);
                let context = Context::below(parent, trace, self.random.random::<u64>().max(1));
                let mut span = span(&context, above, SpanKind::Server);
                // The caller is in another process, even if it names no span.
                span.flags |= IS_REMOTE;
                span.name = method.path().trim_start_matches('/').into();
                span.attributes = requests::of_call(&span.name);
                (context, Some(span))
            }
        };
        self.open.insert(id, Open { context, span, work: Vec::new(), is_stream, is_proposed });
        self.begin_work(id, 0, || requests::of_message(method, message?));
    }

    /// Begins a span below a call, if the call is traced.
    pub fn begin_work(&mut self, id: CallId, key: i64, work: impl FnOnce() -> Option<Work>) {
        let Some(open) = self.open.get_mut(&id).filter(|open| open.work.len() < WORK_MAX) else { return };
        let Some(work) = work() else { return };
        let context = Context { span: self.random.random::<u64>().max(1), ..open.context.clone() };
        let mut span = span(&context, Some(open.context.span), SpanKind::Internal);
        span.name = work.name.into();
        open.work.push((key, work, span));
    }

    /// Sets the id of a lease that the server has chosen.
    pub fn lease_is(&mut self, id: CallId, lease: i64) {
        let Some(open) = self.open.get_mut(&id) else { return };
        for (_, work, _) in &mut open.work {
            work.attributes[0] = requests::number("id", lease);
        }
    }

    /// Ends the span with this key below a stream.
    pub fn end_work(&mut self, id: CallId, key: i64) {
        let Some(open) = self.open.get_mut(&id) else { return };
        if let Some(at) = open.work.iter().position(|(known, _, _)| *known == key) {
            let (_, work, span) = open.work.swap_remove(at);
            self.traces.put(finish_work(work, span, 0, ""));
        }
    }

    /// The header that names the span of a call, for calls that are made on its behalf.
    pub fn header(&self, id: CallId) -> Option<String> {
        Some(self.open.get(&id)?.context.header())
    }

    /// Ends the spans of all calls of a connection that have ended. `local` is the address that the client
    /// has connected to.
    pub fn end_calls(&mut self, connection: u32, tally: &mut Tally, local: impl Fn() -> String) {
        tally.take_calls(|ended| {
            if let Some(open) = self.open.remove(&(connection, ended.call)) {
                self.finish(open, &ended, &local);
            }
        });
    }

    /// Drops the open spans of a connection that is gone.
    pub fn forget(&mut self, connection: u32) {
        self.open.retain(|(known, _), _| *known != connection);
    }

    fn finish(&self, open: Open, ended: &Ended, local: impl Fn() -> String) {
        let is_refused = !open.is_stream && requests::is_refused_early(&ended.text);
        for (_, work, span) in open.work.into_iter().filter(|_| !is_refused) {
            self.traces.put(finish_work(work, span, ended.code, &ended.text));
        }
        if let Some(mut span) = open.span {
            span.end_time_unix_nano = now();
            if open.is_proposed && !is_refused {
                let times = (span.start_time_unix_nano, span.end_time_unix_nano);
                span.events = requests::events(ended.code, &ended.text, times);
            }
            span.attributes.extend(requests::of_address(&local()));
            let (attribute, status) = requests::of_end(ended.code, &ended.text);
            span.attributes.push(attribute);
            span.status = Some(status);
            self.traces.put(Finished { scope: Scope::Grpc, span });
        }
    }
}

impl Traces {
    /// Records the read of a health check, which belongs to no call.
    pub fn checked(&self, took: Duration) {
        let mut random = rand::rng();
        let trace = random.random::<u128>().max(1);
        if !Sampler::new(self.per_million).takes(trace) {
            return;
        }
        let mut span =
            span(&Context::below(None, trace, random.random::<u64>().max(1)), None, SpanKind::Internal);
        let work = requests::check();
        span.name = work.name.into();
        span.start_time_unix_nano -= took.as_nanos() as u64;
        self.put(finish_work(work, span, 0, ""));
    }
}

fn finish_work(work: Work, mut span: Span, code: i32, text: &str) -> Finished {
    span.end_time_unix_nano = now();
    if work.is_proposed {
        span.events = requests::events(code, text, (span.start_time_unix_nano, span.end_time_unix_nano));
    }
    span.attributes = work.attributes;
    span.status = Some(api::otlp::SpanStatus::default());
    Finished { scope: Scope::Server, span }
}

fn span(context: &Context, above: Option<u64>, kind: SpanKind) -> Span {
    Span {
        trace_id: Bytes::copy_from_slice(&context.trace.to_be_bytes()),
        span_id: Bytes::copy_from_slice(&context.span.to_be_bytes()),
        parent_span_id: above.map_or_else(Bytes::new, |above| Bytes::copy_from_slice(&above.to_be_bytes())),
        trace_state: context.state.clone(),
        kind: kind.into(),
        start_time_unix_nano: now(),
        flags: u32::from(context.flags) | KNOWS_REMOTE,
        ..Span::default()
    }
}

fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_nanos() as u64)
}
