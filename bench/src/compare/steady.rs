//! Both servers at the same rate of Kubernetes-style updates, with a watcher and a compaction.

use std::fmt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use harness::Binaries;

use super::Options;
use super::cluster::{Members, Setup};
use super::disturbance::Meter;
use super::error::{Error, Result};
use super::options::Length;
use super::read_limit::block_device;
use super::report::grouped;
use super::rounds::{MAINSTAY, Rounds, Series};
use super::server::{Measured, Target, abort, finish, measured, sync};

const PREFIX: &str = "/registry/leases/kube-node-lease/";
const KEY_BYTES: u64 = 64;
/// A round is this many times as long as `--seconds`, so that it spans many commits of the database.
const ROUND_FACTOR: f64 = 4.0;

struct Load {
    name: &'static str,
    setup: Setup,
    rate: u64,
    value_bytes: u64,
    length: Length,
    /// Only for rates that upstream holds on two cores.
    is_on_page: bool,
}

const fn load(name: &'static str, setup: Setup, rate: u64, value_bytes: u64) -> Load {
    Load {
        name,
        setup,
        rate,
        value_bytes,
        length: Length { seconds: 4.0, ..Length::SHORT },
        is_on_page: false,
    }
}

const LOADS: [Load; 8] = [
    Load { is_on_page: true, length: Length::LONG, ..load("steady-nodes-5k", Setup::THREE, 500, 500) },
    Load { is_on_page: true, length: Length::LONG, ..load("steady-nodes-20k", Setup::THREE, 2_000, 500) },
    load("steady-nodes-30k", Setup::THREE, 3_000, 500),
    load("steady-pods", Setup::THREE, 1_000, 15_000),
    Load { is_on_page: true, ..load("steady-single", Setup::ONE, 1_500, 15_000) },
    load("largest-nodes-130k", Setup::THREE, 13_000, 500),
    load("largest-nodes-1m", Setup::ONE, 100_000, 500),
    load("largest-pods", Setup::THREE, 3_334, 15_000),
];

/// A mostly idle cluster, where nearly every update causes a commit of the database. Its only round spans three of
/// the longer intervals.
const WEAR: Load = Load {
    is_on_page: true,
    length: Length { rounds: 1, seconds: 15.0 },
    ..load("wear-default", Setup::THREE, 10, 500)
};
const WEAR_LOADS: [Load; 2] = [
    WEAR,
    Load {
        name: "wear-5s",
        setup: Setup { flag: Some("--backend-batch-interval=5s"), ..WEAR.setup },
        ..WEAR
    },
];

pub(super) fn names() -> impl Iterator<Item = &'static str> {
    LOADS.iter().chain(&WEAR_LOADS).map(|load| load.name)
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
    pub(super) length: Length,
    pub(super) rate: f64,
    pub(super) series: Series<Steady>,
}

pub(super) fn measure(rounds: &Rounds<'_>, binaries: &[Binaries; 2]) -> Vec<Row> {
    let options = rounds.options;
    let length = |load: &Load| Length {
        seconds: options.seconds.map_or(load.length.seconds, |seconds| ROUND_FACTOR * seconds),
        ..options.length(load.length)
    };
    LOADS.iter().filter_map(|load| load.measure(rounds, binaries, length(load))).collect()
}

pub(super) fn measure_wear(rounds: &Rounds<'_>, binaries: &[Binaries; 2]) -> Vec<Row> {
    let seconds = WEAR.length.seconds * rounds.options.seconds.unwrap_or(1.0).max(1.0);
    WEAR_LOADS
        .iter()
        .filter_map(|load| load.measure(rounds, binaries, Length { seconds, ..load.length }))
        .collect()
}

impl Load {
    fn measure(&self, rounds: &Rounds<'_>, binaries: &[Binaries; 2], length: Length) -> Option<Row> {
        let (options, etcdctl) = (rounds.options, &binaries[MAINSTAY].etcdctl);
        if !options.wants(self.name, self.is_on_page) {
            return None;
        }
        let round = |side: usize, meter: &mut Meter| {
            self.run(&binaries[side], etcdctl, options, length.seconds, meter)
        };
        let flag = self.setup.flag.map_or(String::new(), |flag| format!(" with `{flag}`"));
        let title =
            format!("{}, {}, {} B{flag}", self.setup.members, grouped(self.rate), grouped(self.value_bytes));
        let series = rounds.attempt_setup(self.name, self.setup, length.rounds, round)?;
        Some(Row { title, length, rate: self.rate as f64, series })
    }

    fn run(
        &self,
        server: &Binaries,
        etcdctl: &Path,
        options: &Options,
        seconds: f64,
        meter: &mut Meter,
    ) -> Result<Steady> {
        let Load { setup, rate, value_bytes, .. } = *self;
        let cluster = Members::start(server, options, setup)?;
        let target = cluster.target();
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
        let load = measured(&values?);
        let written =
            device_bytes(&options.data).zip(before).map_or(f64::NAN, |(after, before)| after - before);
        let stored = load.ops * (setup.members as u64 * (KEY_BYTES + value_bytes)) as f64;
        Ok(Steady { load, amplification: written / stored, incident })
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
pub(super) fn device_bytes(dir: &Path) -> Option<f64> {
    sync(dir).ok()?;
    let path = block_device(dir).ok()?.join("stat");
    let sectors: f64 = std::fs::read_to_string(path).ok()?.split_whitespace().nth(6)?.parse().ok()?;
    Some(512.0 * sectors)
}
