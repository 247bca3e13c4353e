//! The slowest recent requests.
//!
//! Time is divided into windows, each of which keeps its slowest requests. So an old incident leaves the list, and does
//! not hide a new one while it is there.

use std::collections::VecDeque;
use std::time::Duration;

use usage::report::SlowRequest;

/// Faster requests are never listed.
pub const SLOW_MIN: Duration = Duration::from_millis(10);
const WINDOW_MS: u64 = 60_000;
const WINDOWS: u64 = 10;
const REQUESTS_PER_WINDOW: usize = 10;

/// Requests that are not slower than this cannot enter the list before that time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Threshold {
    /// How slow.
    pub duration_us: u64,
    /// Until when.
    pub until_ms: u64,
}

#[derive(Debug)]
struct Window {
    number: u64,
    /// The slowest first.
    requests: Vec<SlowRequest>,
}

/// The list. Times are milliseconds on a monotonic clock.
#[derive(Debug, Default)]
pub struct SlowLog {
    windows: VecDeque<Window>,
}

impl SlowLog {
    /// Offers a request that has just finished.
    pub fn record(&mut self, now_ms: u64, request: SlowRequest) -> Threshold {
        let number = now_ms / WINDOW_MS;
        if self.windows.front().is_none_or(|window| window.number < number) {
            self.windows.push_front(Window { number, requests: Vec::new() });
            self.windows.truncate(WINDOWS as usize);
        }
        let requests = &mut self.windows[0].requests;
        requests.insert(requests.partition_point(|other| other.duration_us >= request.duration_us), request);
        requests.truncate(REQUESTS_PER_WINDOW);
        let duration_us = requests.get(REQUESTS_PER_WINDOW - 1).map_or(0, |fastest| fastest.duration_us);
        Threshold { duration_us, until_ms: (number + 1) * WINDOW_MS }
    }

    /// The slowest first.
    pub fn report(&self, now_ms: u64) -> Vec<SlowRequest> {
        let recent = self.windows.iter().filter(|window| window.number + WINDOWS > now_ms / WINDOW_MS);
        let mut requests: Vec<SlowRequest> = recent.flat_map(|window| &window.requests).cloned().collect();
        requests.sort_by_key(|request| std::cmp::Reverse(request.duration_us));
        requests
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(duration_us: u64) -> SlowRequest {
        SlowRequest { duration_us, ..SlowRequest::default() }
    }

    #[test]
    fn an_incident_hides_no_later_request_and_is_forgotten() {
        let mut log = SlowLog::default();
        let threshold = (1..=1000).map(|number| log.record(5, request(1000 + number))).last();
        assert_eq!(threshold, Some(Threshold { duration_us: 1991, until_ms: WINDOW_MS }));
        assert_eq!(log.record(WINDOW_MS, request(7)).duration_us, 0);
        let durations = |now_ms| log.report(now_ms).iter().map(|row| row.duration_us).collect::<Vec<_>>();
        assert_eq!(durations(WINDOW_MS), (1991..=2000).rev().chain([7]).collect::<Vec<_>>());
        assert_eq!(durations(WINDOWS * WINDOW_MS), [7]);
    }
}
