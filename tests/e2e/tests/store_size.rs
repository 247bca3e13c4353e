//! The size of the database under lasting updates, compared with upstream etcd's. It counts against the quota, so a
//! larger file stops writes that upstream would accept.

use std::ops::RangeInclusive;

use api::etcdserverpb as pb;
use bytes::Bytes;
use e2e::rpc::{Link, runtime};
use harness::{Binaries, Member, Options, go_release, ours};
use pb::request_op::Request;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

const RATIO_MAX: f64 = 1.05;
/// The limit for the bytes that are written, with values of two distinct sizes.
const WRITTEN_RATIO_MAX: f64 = 1.25;
/// How often each key is replaced on average. By then, most leaves have been through several compactions.
const TURNOVERS: f64 = 1.5;
const ROUNDS_MIN: usize = 12;
const TXN_BYTES_MAX: usize = 1 << 20;
/// The keys and value size of Kubernetes' node leases, which are updated far more often than other objects.
const LEASE_KEYS: usize = 20;
const LEASE_BYTES: usize = 500;
/// Bytes that a record takes beside its value.
const RECORD_OVERHEAD: usize = 85;

#[derive(Clone, Debug)]
struct Workload {
    seed: u64,
    store_bytes: usize,
    /// Sizes are distributed evenly on a logarithmic scale.
    value_bytes: RangeInclusive<usize>,
    large: Option<LargeValues>,
    /// The share of the keys that is updated between two compactions.
    updated: f64,
    /// The share of the updates that delete their key, and create another.
    deleted: f64,
    has_leases: bool,
    txn_ops: usize,
    /// Whether each transaction is a commit of the database, as at a low rate of requests.
    is_slow: bool,
}

/// Values of a second size, which varies by 30%.
#[derive(Clone, Copy, Debug)]
struct LargeValues {
    bytes: usize,
    share: f64,
}

fn logarithmic(rng: &mut SmallRng, range: RangeInclusive<f64>) -> f64 {
    range.start() * (range.end() / range.start()).powf(rng.random())
}

impl Workload {
    fn scattered(value_bytes: usize) -> Workload {
        Workload {
            seed: 0,
            store_bytes: 21_000_000,
            value_bytes: value_bytes..=value_bytes,
            large: None,
            updated: 0.02,
            deleted: 0.0,
            has_leases: false,
            txn_ops: 60,
            is_slow: false,
        }
    }

    fn mixed(small_bytes: usize, large: LargeValues) -> Workload {
        Workload { large: Some(large), updated: 0.05, ..Workload::scattered(small_bytes) }
    }

    fn random(seed: u64) -> Workload {
        let mut rng = SmallRng::seed_from_u64(seed);
        let [first, second] = [(); 2].map(|()| logarithmic(&mut rng, 100.0..=65_536.0) as usize);
        let value_bytes = if rng.random() { first..=first } else { first.min(second)..=first.max(second) };
        Workload {
            seed,
            updated: logarithmic(&mut rng, 0.001..=0.5),
            deleted: [0.0, 0.1, 0.5][rng.random_range(0..3)],
            has_leases: rng.random(),
            // Small transactions of small values would take too long.
            txn_ops: if *value_bytes.start() > 3000 { [2, 8, 60][rng.random_range(0..3)] } else { 120 },
            is_slow: rng.random(),
            value_bytes,
            ..Workload::scattered(0)
        }
    }
}

/// Generates the requests of a workload, and sends them in transactions.
struct Writer<'a> {
    workload: &'a Workload,
    rng: SmallRng,
    link: Link,
    values: Bytes,
    /// The keys that the next transaction changes, which must differ, and its operations.
    txn: Vec<(Bytes, Request)>,
    txn_bytes: usize,
    revision: i64,
}

impl Writer<'_> {
    fn new_key(&mut self) -> Bytes {
        format!("/registry/pods/ns/{:016x}", self.rng.random::<u64>()).into()
    }

    fn value_len(&mut self) -> usize {
        if let Some(large) = self.workload.large.filter(|large| self.rng.random_bool(large.share)) {
            return self.rng.random_range(large.bytes * 7 / 10..large.bytes * 13 / 10);
        }
        let range = &self.workload.value_bytes;
        logarithmic(&mut self.rng, *range.start() as f64..=*range.end() as f64) as usize
    }

    async fn put(&mut self, key: &Bytes, len: usize) {
        let put = pb::PutRequest { key: key.clone(), value: self.values.slice(..len), ..Default::default() };
        self.add(key, len, Request::RequestPut(put)).await;
    }

    async fn add(&mut self, key: &Bytes, len: usize, request: Request) {
        let is_full = self.txn.len() == self.workload.txn_ops || self.txn_bytes + len > TXN_BYTES_MAX;
        if is_full || self.txn.iter().any(|(other, _)| other == key) {
            self.send().await;
        }
        self.txn.push((key.clone(), request));
        self.txn_bytes += len;
    }

    async fn send(&mut self) {
        let success =
            self.txn.drain(..).map(|(_, request)| pb::RequestOp { request: Some(request) }).collect();
        let response = self.link.call(pb::TxnRequest { success, ..Default::default() }).await;
        (self.revision, self.txn_bytes) =
            (response.expect("a transaction").header.expect("a header").revision, 0);
    }

    async fn update(&mut self, key: &mut Bytes) {
        if self.rng.random_bool(self.workload.deleted) {
            let delete = pb::DeleteRangeRequest { key: key.clone(), ..Default::default() };
            self.add(key, 0, Request::RequestDeleteRange(delete)).await;
            *key = self.new_key();
        }
        let len = self.value_len();
        self.put(key, len).await;
    }

    async fn run(&mut self) {
        let (mut keys, mut bytes, mut renewals) = (Vec::new(), 0, 0);
        while bytes < self.workload.store_bytes {
            let (key, len) = (self.new_key(), self.value_len());
            self.put(&key, len).await;
            keys.push(key);
            bytes += len + RECORD_OVERHEAD;
        }
        let updates = (keys.len() as f64 * self.workload.updated).ceil() as usize;
        let rounds = (keys.len() as f64 * TURNOVERS) as usize / updates;
        // There are about as many bytes of renewals as of small values, and several renewals for each large value.
        let renewal_chance = (bytes as f64 / keys.len() as f64 / (4 * LEASE_BYTES) as f64).min(0.7);
        for _ in 0..rounds.max(ROUNDS_MIN) {
            for _ in 0..updates {
                let index = self.rng.random_range(0..keys.len());
                self.update(&mut keys[index]).await;
                while self.workload.has_leases && self.rng.random_bool(renewal_chance) {
                    renewals += 1;
                    self.put(&format!("/registry/leases/{}", renewals % LEASE_KEYS).into(), LEASE_BYTES)
                        .await;
                }
            }
            self.send().await;
            let compaction = pb::CompactionRequest { revision: self.revision, physical: true };
            self.link.call(compaction).await.expect("a compaction");
        }
    }
}

/// The size of the database at the end of a workload, and the bytes that the process has written.
fn measure(binaries: &Binaries, workload: &Workload) -> (f64, f64) {
    let scratch = tempfile::tempdir().expect("scratch is writable");
    let mut flags =
        vec!["--unsafe-no-fsync", "--compaction-sleep-interval=1us", "--quota-backend-bytes=8000000000"];
    flags.extend(workload.is_slow.then_some("--backend-batch-limit=1"));
    let options = Options { flags: flags.into_iter().map(String::from).collect(), ..Options::default() };
    let member = Member::start(binaries, &scratch.path().join("member"), options.with_manual_space());
    let size = runtime().block_on(async {
        let mut writer = Writer {
            workload,
            rng: SmallRng::seed_from_u64(workload.seed),
            link: Link::new(&member.client_url()),
            values: vec![b'v'; TXN_BYTES_MAX].into(),
            txn: Vec::new(),
            txn_bytes: 0,
            revision: 0,
        };
        writer.run().await;
        writer.link.call(pb::StatusRequest {}).await.expect("a status").db_size
    });
    let io = std::fs::read_to_string(format!("/proc/{}/io", member.pid())).expect("the process runs");
    let written = io.lines().find_map(|line| line.strip_prefix("wchar: ")?.parse().ok());
    (size as f64, written.expect("Linux counts written bytes"))
}

fn compare(workloads: impl IntoIterator<Item = Workload>) {
    let Some(upstream) = go_release("3.7") else { return };
    let mut larger = Vec::new();
    for workload in workloads {
        let (theirs, ours) = (measure(&upstream, &workload), measure(&ours(), &workload));
        let (size, written) = (ours.0 / theirs.0, ours.1 / theirs.1);
        let result =
            format!("size {size:.3} of {:.1} MB, written {written:.2}: {workload:?}", theirs.0 / 1e6);
        println!("{result}");
        let writes_more = workload.large.is_some() && written > WRITTEN_RATIO_MAX;
        larger.extend((size > RATIO_MAX || writes_more).then_some(result));
    }
    assert!(
        larger.is_empty(),
        "larger than upstream's database, or more bytes written:\n{}",
        larger.join("\n")
    );
}

/// Leaves that compactions had left with one record stayed that way, and the file grew up to 42% larger than upstream's.
#[test]
fn scattered_updates_take_no_more_space_than_upstream() {
    compare([1000, 4200, 9000].map(Workload::scattered));
}

/// A compaction that was written in one commit needed space for a copy of nearly every leaf.
#[test]
fn a_large_compaction_takes_no_more_space_than_upstream() {
    compare([Workload { updated: 0.15, ..Workload::scattered(3900) }]);
}

/// Small records shared the leaves of large ones, so their deletion copied the large values.
#[test]
fn values_of_two_sizes_take_no_more_space_and_writes_than_upstream() {
    compare(
        [2500, 10_000, 20_000, 200_000].map(|bytes| Workload::mixed(150, LargeValues { bytes, share: 0.05 })),
    );
}

#[test]
fn long_random_workloads() {
    compare(property::seeds(0..20).map(Workload::random));
}

#[test]
fn long_kubernetes_workload_of_a_gigabyte() {
    compare([Workload {
        store_bytes: 1_000_000_000,
        value_bytes: 500..=20_000,
        updated: 0.03,
        deleted: 0.1,
        has_leases: true,
        ..Workload::scattered(0)
    }]);
}
