//! The size of the database and the bytes written, for values from 100 bytes to 1 MB at equal load.

use std::fmt;
use std::time::Duration;

use harness::Binaries;

use super::Options;
use super::error::{Error, Result};
use super::rounds::{Rounds, Series};
use super::server::{Server, measured};
use super::steady::device_bytes;

pub(super) const NAME: &str = "value-sizes";
/// Most are slightly larger than a page, half a page or a few pages, because such values leave the most space unused.
const VALUE_BYTES: [u64; 13] =
    [100, 500, 1_000, 2_100, 4_200, 6_200, 9_000, 12_400, 17_000, 33_000, 64_000, 250_000, 1_000_000];
const KEY_BYTES: u64 = 32;
/// What a record needs in the database beside its value, roughly. It keeps the number of small puts within reach.
const RECORD_OVERHEAD: u64 = 100;
pub(super) const TOTAL_BYTES: u64 = 20_000_000;
pub(super) const SECONDS: u64 = 4;
pub(super) const TXN_BYTES: u64 = 50_000;
/// Both servers commit to the database file in batches, every 100 ms.
const COMMIT_WAIT: Duration = Duration::from_millis(500);

pub(super) struct Sizes {
    /// Bytes of the database after the puts.
    pub(super) written: f64,
    pub(super) defragmented: f64,
    /// Bytes written to the device per byte of keys and values. NaN if the file system has no block device.
    pub(super) amplification: f64,
    /// Puts per second.
    pub(super) achieved: f64,
}

impl fmt::Display for Sizes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Sizes { written, defragmented, amplification, .. } = self;
        write!(f, "{written} bytes, {defragmented} defragmented, amplification {amplification:.2}")
    }
}

pub(super) struct Row {
    pub(super) value_bytes: u64,
    /// Puts per second.
    pub(super) rate: f64,
    pub(super) series: Series<Sizes>,
}

#[derive(Clone, Copy)]
struct Load {
    value_bytes: u64,
    puts_per_txn: u64,
    txns: u64,
}

pub(super) fn measure(rounds: &Rounds<'_>, binaries: &[Binaries; 2]) -> Vec<Row> {
    if rounds.options.no_store || !rounds.options.wants(NAME, true) {
        return Vec::new();
    }
    let row = |value_bytes| {
        let (load, name) = (Load::of(value_bytes), format!("{NAME}-{value_bytes}"));
        let round = |side: usize, _: &mut _| load.run(&binaries[side], rounds.options);
        let series = rounds.attempt(&name, || rounds.measure(&name, 1, round))?;
        Some(Row { value_bytes, rate: load.puts() as f64 / SECONDS as f64, series })
    };
    VALUE_BYTES.into_iter().filter_map(row).collect()
}

impl Load {
    fn of(value_bytes: u64) -> Load {
        let record = value_bytes + RECORD_OVERHEAD;
        let puts_per_txn = (TXN_BYTES / record).max(1);
        Load { value_bytes, puts_per_txn, txns: TOTAL_BYTES.div_ceil(record * puts_per_txn) }
    }

    fn puts(self) -> u64 {
        self.txns * self.puts_per_txn
    }

    fn run(self, binaries: &Binaries, options: &Options) -> Result<Sizes> {
        let Load { value_bytes, puts_per_txn, txns } = self;
        let server = Server::start(binaries, &options.data)?;
        let before = device_bytes(&options.data);
        let load = server.run(&format!(
            "fill --key-size {KEY_BYTES} --val-size {value_bytes} --key-space-size {} --per-txn {puts_per_txn} \
             --total {txns} --rate {} --warmup 0",
            self.puts(),
            txns as f64 / SECONDS as f64
        ))?;
        std::thread::sleep(COMMIT_WAIT);
        let device =
            device_bytes(&options.data).zip(before).map_or(f64::NAN, |(after, before)| after - before);
        let defragmentation = server.run("defrag")?;
        let size = |name: &str| {
            defragmentation["extra"][name]
                .as_f64()
                .ok_or_else(|| Error::Load(format!("the response has no {name}")))
        };
        Ok(Sizes {
            written: size("db_size_before")?,
            defragmented: size("db_size_after")?,
            amplification: device / (self.puts() * (KEY_BYTES + value_bytes)) as f64,
            achieved: measured(&load).throughput * puts_per_txn as f64,
        })
    }
}
