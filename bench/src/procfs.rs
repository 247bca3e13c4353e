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

/// Zero if the process has exited.
pub(crate) fn anonymous_kb(pid: u32) -> u64 {
    number_after(&fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default(), "RssAnon:")
}

/// Whether a process has the IPv4 TCP connection between these ports open.
pub(crate) fn owns_connection(pid: u32, local_port: u16, remote_port: u16) -> bool {
    let table = fs::read_to_string("/proc/net/tcp").unwrap_or_default();
    let [local, remote] = [local_port, remote_port].map(|port| format!(":{port:04X}"));
    let socket = table.lines().find_map(|line| {
        let mut fields = line.split_whitespace().skip(1);
        let matches = fields.next()?.ends_with(&local) && fields.next()?.ends_with(&remote);
        matches.then(|| fields.nth(6)).flatten().map(|inode| format!("socket:[{inode}]"))
    });
    let mut descriptors = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    socket.is_some_and(|socket| {
        descriptors.any(|fd| fs::read_link(fd.path()).is_ok_and(|to| to.as_os_str() == &*socket))
    })
}

/// The CPU time of this process, its children and the kernel threads, which do their writeback.
fn own_ticks() -> u64 {
    /// The parent of all kernel threads.
    const KTHREADD: u64 = 2;
    /// `PF_KTHREAD`. In a PID namespace, process 2 is an ordinary one.
    const KERNEL_THREAD: u64 = 0x0020_0000;
    let own = u64::from(std::process::id());
    let ticks = |entry: fs::DirEntry| {
        let pid: u64 = entry.file_name().to_str()?.parse().ok()?;
        let stat = fs::read_to_string(entry.path().join("stat")).ok()?;
        let fields = stat.rsplit_once(')')?.1.split_whitespace();
        let fields: Vec<u64> = fields.take(15).map(|field| field.parse().unwrap_or(0)).collect();
        let (parent, flags) = (*fields.get(1)?, *fields.get(6)?);
        let counts = pid == own || parent == own || (parent == KTHREADD && flags & KERNEL_THREAD != 0);
        // User and system time, then the same for the children that have exited.
        counts.then(|| fields.iter().skip(11).sum::<u64>())
    };
    fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(ticks).sum()
}

/// The time of all processors since the machine started.
#[derive(Clone, Copy)]
pub(crate) struct Ticks {
    all: u64,
    /// What the host of a virtual machine gave to others, although this one had work.
    stolen: u64,
    /// User and system time. Interrupts are left out, because the load itself causes them.
    busy: u64,
    /// See [`own_ticks`].
    own: u64,
}

impl Ticks {
    pub(crate) fn now() -> Result<Ticks, String> {
        let stat = fs::read_to_string("/proc/stat").map_err(|e| format!("/proc/stat: {e}"))?;
        let ticks = Ticks::parse(&stat).ok_or("/proc/stat does not begin with the CPU times")?;
        Ok(Ticks { own: own_ticks(), ..ticks })
    }

    /// The eighth number is the stolen time. Those behind it are part of the first two already.
    fn parse(stat: &str) -> Option<Ticks> {
        let numbers = stat.strip_prefix("cpu ")?.split_whitespace().take(8);
        let times: Vec<u64> = numbers.map(|number| number.parse().ok()).collect::<Option<_>>()?;
        Some(Ticks { all: times.iter().sum(), stolen: *times.get(7)?, busy: times[..3].iter().sum(), own: 0 })
    }

    /// The share of the time since `earlier` that unrelated processes used. It is derived by subtraction, because
    /// processes in other containers are not visible.
    pub(crate) fn foreign_since(self, earlier: Ticks) -> f64 {
        let foreign =
            self.busy.saturating_sub(earlier.busy).saturating_sub(self.own.saturating_sub(earlier.own));
        foreign as f64 / self.all.saturating_sub(earlier.all).max(1) as f64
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
    fn foreign_time_is_busy_time_that_is_not_our_own() {
        let earlier = Ticks { own: 5, ..Ticks::parse("cpu  10 0 10 80 0 0 0 0").unwrap() };
        let later = Ticks::parse("cpu  50 0 30 110 0 0 10 0").unwrap();
        let foreign = |own| Ticks { own, ..later }.foreign_since(earlier);
        assert_eq!([foreign(40), foreign(70)], [0.25, 0.0]);
    }

    #[test]
    fn the_owner_of_a_connection_is_found() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let stream = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (local, remote) = (stream.local_addr().unwrap().port(), stream.peer_addr().unwrap().port());
        assert!(super::owns_connection(std::process::id(), local, remote));
        assert!(!super::owns_connection(std::os::unix::process::parent_id(), local, remote));
    }

    #[test]
    fn own_process() {
        let s = super::sample(&[std::process::id()]).unwrap();
        assert!(s.rss_kb > 100);
    }
}
