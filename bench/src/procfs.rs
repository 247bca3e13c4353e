//! CPU time, memory and disk writes of processes, and CPU time of the machine, from /proc.

use std::fs;

#[derive(Default, Clone, Copy, Debug)]
pub(crate) struct Sample {
    pub(crate) user_s: f64,
    pub(crate) sys_s: f64,
    pub(crate) rss_kb: u64,
    /// Without what is mapped from files.
    pub(crate) anonymous_kb: u64,
    pub(crate) write_bytes: u64,
    /// How often threads went to sleep: each time another one had to wake them.
    pub(crate) sleeps: u64,
}

/// Clock ticks per second, the unit of times in `/proc`.
fn hz() -> f64 {
    rustix::param::clock_ticks_per_second() as f64
}

/// The sum over `pids`; an error if any has gone.
pub(crate) fn sample(pids: &[u32]) -> Result<Sample, String> {
    let mut total = Sample::default();
    for pid in pids {
        let gone = |e| format!("/proc/{pid}: {e}");
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).map_err(gone)?;
        let after = stat.rsplit_once(')').map_or("", |(_, s)| s);
        let field = |n: usize| after.split_whitespace().nth(n).and_then(|s| s.parse::<f64>().ok());
        total.user_s += field(11).unwrap_or(0.0) / hz();
        total.sys_s += field(12).unwrap_or(0.0) / hz();
        let status = fs::read_to_string(format!("/proc/{pid}/status")).map_err(gone)?;
        total.rss_kb += number_after(&status, "VmRSS:");
        total.anonymous_kb += number_after(&status, "RssAnon:");
        // Unreadable for another user's process: then it counts as zero.
        let io = fs::read_to_string(format!("/proc/{pid}/io")).unwrap_or_default();
        total.write_bytes += number_after(&io, "\nwrite_bytes:");
        for thread in fs::read_dir(format!("/proc/{pid}/task")).map_err(gone)?.flatten() {
            // A thread that has just ended counts no more.
            let status = fs::read_to_string(thread.path().join("status")).unwrap_or_default();
            total.sleeps += number_after(&status, "\nvoluntary_ctxt_switches:");
        }
    }
    Ok(total)
}

pub(crate) fn rss_kb(pids: &[u32]) -> u64 {
    sample(pids).map_or(0, |s| s.rss_kb)
}

/// The time of all processors since the machine started.
#[derive(Clone, Copy)]
pub(crate) struct Ticks {
    all: u64,
    /// What the host of a virtual machine gave to others, although this one had work.
    stolen: u64,
}

impl Ticks {
    pub(crate) fn now() -> Result<Ticks, String> {
        let stat = fs::read_to_string("/proc/stat").map_err(|e| format!("/proc/stat: {e}"))?;
        Ticks::parse(&stat).ok_or_else(|| "/proc/stat does not begin with the processors' times".to_owned())
    }

    /// The eighth number is the stolen time. Those behind it are part of the first two already.
    fn parse(stat: &str) -> Option<Ticks> {
        let numbers = stat.strip_prefix("cpu ")?.split_whitespace().take(8);
        let times: Vec<u64> = numbers.map(|number| number.parse().ok()).collect::<Option<_>>()?;
        Some(Ticks { all: times.iter().sum(), stolen: *times.get(7)? })
    }

    /// The share of the time since `earlier` that was stolen.
    pub(crate) fn stolen_since(self, earlier: Ticks) -> f64 {
        self.stolen.saturating_sub(earlier.stolen) as f64 / self.all.saturating_sub(earlier.all).max(1) as f64
    }
}

fn number_after(text: &str, label: &str) -> u64 {
    text.split_once(label)
        .and_then(|(_, rest)| rest.split_whitespace().next())
        .and_then(|n| n.parse().ok())
        .unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::Ticks;

    #[test]
    fn stolen_time_is_a_share_of_all_time_that_passed() {
        let earlier = Ticks::parse("cpu  10 0 10 70 0 0 0 10 5 0\ncpu0 1 2 3").unwrap();
        let later = Ticks::parse("cpu  40 0 30 95 0 0 0 35 9 0\ncpu0 1 2 3").unwrap();
        assert_eq!(format!("{:.2}", later.stolen_since(earlier)), "0.25");
        assert!(Ticks::parse("cpu  1 2 3\ncpu0 1 2 3").is_none());
    }

    #[test]
    fn own_process() {
        let s = super::sample(&[std::process::id()]).unwrap();
        assert!(s.rss_kb > 100);
    }
}
