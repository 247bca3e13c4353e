//! Counts of sent messages and ended calls, for metrics: one row per method and kind of event.

/// One kind of event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// A message was written to the output, or to the queue of its stream.
    Sent,
    /// A call that the sink knew of ended with this status code.
    Ended(i32),
    /// Such a call ended because a message of its client was malformed or too large.
    ReceiveFailed,
    /// Such a call ended because a message was too large to send, or because its client did not read.
    SendFailed,
}

/// How often one kind of event happened to calls of one method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Row {
    /// The server's number for the method.
    pub method: u16,
    /// What happened.
    pub event: Event,
    /// How often.
    pub count: u32,
}

/// A call that the sink knew of, and that has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ended {
    /// Its stream id.
    pub call: u32,
    /// Its status code.
    pub code: i32,
    /// Its status message; may be empty.
    pub text: Box<str>,
}

/// Events since the last [`Tally::take`]. One turn of a connection sees few methods, so the rows are few, and
/// a linear search is fast.
#[derive(Debug, Default)]
pub struct Tally {
    rows: Vec<Row>,
    sent_bytes: u64,
    /// Method and start time of each call that ended; only after [`Tally::keep_times`].
    ended: Option<Vec<(u16, u64)>>,
    /// The calls that ended; only after [`Tally::keep_calls`].
    calls: Option<Vec<Ended>>,
}

/// How many ended calls are kept until they are taken. A connection answers fewer in one turn. Any more are
/// not measured.
const ENDED_MAX: usize = 16 << 10;
/// The same limit for [`Tally::keep_calls`]. All open calls can end in one turn, and the audit log needs each of them.
const CALLS_MAX: usize = 4 * crate::limits::OPEN_STREAMS_MAX as usize;

impl Tally {
    #[inline]
    pub(crate) fn add(&mut self, method: u16, event: Event) {
        match self.rows.iter_mut().find(|row| row.method == method && row.event == event) {
            Some(row) => row.count += 1,
            None => self.rows.push(Row { method, event, count: 1 }),
        }
    }

    #[inline]
    pub(crate) fn sent(&mut self, method: u16, bytes: usize) {
        self.add(method, Event::Sent);
        self.sent_bytes += bytes as u64;
    }

    /// Records that a call has ended. The tuple holds its stream id, its method and its start time.
    #[inline]
    pub(crate) fn ended(&mut self, (call, method, opened_ms): (u32, u16, u64), code: i32, text: &str) {
        self.add(method, Event::Ended(code));
        if let Some(ended) = self.ended.as_mut().filter(|ended| ended.len() < ENDED_MAX) {
            ended.push((method, opened_ms));
        }
        if let Some(calls) = self.calls.as_mut().filter(|calls| calls.len() < CALLS_MAX) {
            calls.push(Ended { call, code, text: text.into() });
        }
    }

    /// Starts to keep every call that ends, until [`Tally::take_calls`].
    pub fn keep_calls(&mut self) {
        self.calls.get_or_insert_default();
    }

    /// The calls that [`Tally::take_calls`] would pass on.
    pub fn calls(&self) -> &[Ended] {
        self.calls.as_deref().unwrap_or_default()
    }

    /// Passes the calls that ended to `each`, if they are kept.
    pub fn take_calls(&mut self, each: impl FnMut(Ended)) {
        if let Some(calls) = &mut self.calls {
            calls.drain(..).for_each(each);
        }
    }

    /// Starts to keep the start time of every call that ends, until [`Tally::take_times`].
    pub fn keep_times(&mut self) {
        self.ended.get_or_insert_default();
    }

    /// Passes method and start time of the calls that ended to `each`, if they are kept.
    pub fn take_times(&mut self, each: impl FnMut((u16, u64))) {
        if let Some(ended) = &mut self.ended {
            ended.drain(..).for_each(each);
        }
    }

    /// Whether there were no events.
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Passes the rows to `each`. Returns the bytes of all messages sent, before compression.
    pub fn take(&mut self, mut each: impl FnMut(Row)) -> u64 {
        self.rows.drain(..).for_each(&mut each);
        std::mem::take(&mut self.sent_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_of_one_kind_share_a_row() {
        let mut tally = Tally::default();
        for _ in 0..3 {
            tally.sent(7, 10);
            tally.ended((1, 7, 1), 0, "");
        }
        tally.add(7, Event::Ended(1));
        let mut rows = Vec::new();
        assert_eq!(tally.take(|row| rows.push((row.method, row.event, row.count))), 30);
        assert_eq!(rows, [(7, Event::Sent, 3), (7, Event::Ended(0), 3), (7, Event::Ended(1), 1)]);
        assert!(tally.is_empty());
        tally.take_times(|_| panic!("nobody asked for times"));
        tally.keep_times();
        tally.ended((1, 7, 5), 0, "");
        let mut times = Vec::new();
        tally.take_times(|row| times.push(row));
        assert_eq!(times, [(7, 5)]);
        tally.take_calls(|_| panic!("nobody asked for calls"));
        tally.keep_calls();
        tally.ended((3, 7, 5), 5, "gone");
        let mut calls = Vec::new();
        tally.take_calls(|ended| calls.push(ended));
        assert_eq!(calls, [Ended { call: 3, code: 5, text: "gone".into() }]);
    }
}
