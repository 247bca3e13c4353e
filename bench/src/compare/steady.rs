//! Both servers at the same rate of Kubernetes-style updates, with a watcher and a compaction.

use std::fmt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use harness::Binaries;

use super::Options;
use super::cluster::{Members, Setup};
use super::disturbance::Meter;
use super::error::{Error, Result};
use super::report::grouped;
use super::rounds::{MAINSTAY, Rounds, Series};
use super::server::{Measured, Target, abort, finish, measured};

const PREFIX: &str = "/registry/leases/kube-node-lease/";
const KEY_BYTES: u64 = 64;
/// A round is this many times as long as one at saturation, so that it spans many commits of the database.
pub(super) const ROUND_FACTOR: f64 = 4.0;

struct Load {
    name: &'static str,
    members: usize,
    rate: u64,
    value_bytes: u64,
}

const LOADS: [Load; 7] = [
    Load { name: "steady-nodes-5k", members: 3, rate: 500, value_bytes: 500 },
    Load { name: "steady-nodes-30k", members: 3, rate: 3_000, value_bytes: 500 },
    Load { name: "steady-pods", members: 3, rate: 1_000, value_bytes: 15_000 },
    Load { name: "steady-single", members: 1, rate: 2_000, value_bytes: 15_000 },
    Load { name: "largest-nodes-130k", members: 3, rate: 13_000, value_bytes: 500 },
    Load { name: "largest-nodes-1m", members: 1, rate: 100_000, value_bytes: 500 },
    Load { name: "largest-pods", members: 3, rate: 3_334, value_bytes: 15_000 },
];

pub(super) fn names() -> impl Iterator<Item = &'static str> {
    LOADS.iter().map(|load| load.name)
}

pub(super) struct Steady {
    pub(super) load: Measured,
    /// Bytes written to the device per byte of keys and values. NaN if the file system has no block device.
    pub(super) amplification: f64,
    pub(super) incident: Option<Incident>,
}

/// Work that an overloaded server left out, which makes its other figures look better.
#[derive(Clone, Copy)]
pub(super) enum Incident {
    CompactionFailed,
    WatcherCanceled,
}

impl fmt::Display for Incident {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Incident::CompactionFailed => "compaction failed",
            Incident::WatcherCanceled => "watcher canceled",
        })
    }
}

impl fmt::Display for Steady {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, amplification {:.2}", self.load, self.amplification)
    }
}

pub(super) struct Row {
    pub(super) title: String,
    pub(super) series: Series<Steady>,
}

pub(super) fn measure(rounds: &Rounds<'_>, binaries: &[Binaries; 2]) -> Result<Vec<Row>> {
    let (options, etcdctl) = (rounds.options, &binaries[MAINSTAY].etcdctl);
    let row = |load: &Load| {
        let round = |side: usize, meter: &mut Meter| load.run(&binaries[side], etcdctl, options, meter);
        let title = format!("{}, {}, {} B", load.members, grouped(load.rate), grouped(load.value_bytes));
        Ok(Row { title, series: rounds.measure(load.name, options.rounds, round)? })
    };
    LOADS.iter().filter(|load| options.wants(load.name)).map(row).collect()
}

impl Load {
    fn run(&self, server: &Binaries, etcdctl: &Path, options: &Options, meter: &mut Meter) -> Result<Steady> {
        let Load { members, rate, value_bytes, .. } = *self;
        let cluster = Members::start(server, options, Setup { members, ..Setup::ONE })?;
        let (target, seconds) = (cluster.target(), ROUND_FACTOR * options.seconds);
        let before = device_bytes(&options.data);
        *meter = Meter::start()?;
        let mut watch = Command::new(etcdctl);
        watch.args([
            "--endpoints",
            &target.endpoints,
            "watch",
            "--prefix",
            PREFIX,
            "--prev-kv",
            "-w=protobuf",
        ]);
        let mut watcher = watch.stdout(Stdio::null()).spawn().map_err(Error::io(etcdctl.display()))?;
        // Every key is written three times.
        let keys = (rate as f64 * seconds / 3.0).ceil();
        let mut incident = None;
        let load = target.begin(&format!(
            "txn --clients 2000 --conns 6 --prefix {PREFIX} --key-size {KEY_BYTES} --val-size {value_bytes} \
             --key-space-size {keys} --sequential --rate {rate} --duration {seconds} --warmup 0 --allow-errors"
        ));
        let values = load.and_then(|load| {
            if let Err(error) = compact_first_half(&target, Duration::from_secs_f64(seconds)) {
                eprintln!("bench compare: {}: compaction: {error}", self.name);
                incident = Some(Incident::CompactionFailed);
            }
            finish(load)
        });
        match watcher.try_wait().map_err(Error::io("watcher"))? {
            Some(_) => incident = Some(Incident::WatcherCanceled),
            None => abort(watcher)?,
        }
        let mut values = values?;
        // Updates that were still queued at the end count in the latency, but were not made.
        let backlog = values["extra"]["backlog_at_end"].as_f64().unwrap_or(0.0);
        let updates = values["ops"].as_f64().unwrap_or(f64::NAN) - backlog;
        (values["ops"], values["throughput"]) = (updates.into(), (updates / seconds).into());
        let written =
            device_bytes(&options.data).zip(before).map_or(f64::NAN, |(after, before)| after - before);
        let stored = updates * (members as u64 * (KEY_BYTES + value_bytes)) as f64;
        Ok(Steady { load: measured(&values), amplification: written / stored, incident })
    }
}

/// After three quarters of a round, compacts the revisions of its first half.
fn compact_first_half(target: &Target, round: Duration) -> Result<()> {
    std::thread::sleep(round / 2);
    let revision = target.revision()?;
    std::thread::sleep(round / 4);
    finish(target.begin(&format!("compact --revision {revision}"))?).map(drop)
}

/// What anybody has written to the device of a directory. `/proc/PID/io` would count whole folios.
fn device_bytes(dir: &Path) -> Option<f64> {
    Command::new("sync")
        .arg("--file-system")
        .arg(dir)
        .status()
        .ok()
        .filter(std::process::ExitStatus::success)?;
    let device = dir.metadata().ok()?.dev();
    let path = format!("/sys/dev/block/{}:{}/stat", libc::major(device), libc::minor(device));
    let sectors: f64 = std::fs::read_to_string(path).ok()?.split_whitespace().nth(6)?.parse().ok()?;
    Some(512.0 * sectors)
}
