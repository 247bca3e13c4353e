//! Corrupts one member at a time under load, and checks that the cluster repairs it without a wrong response or a lost write.
//!
//! The cluster runs with TLS, authentication and `--autopilot`. A member that exits is started again, as a supervisor would.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use api::etcdserverpb as pb;
use client::{Client, Config, Context};
use harness::{PATIENCE, ours};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use crate::corrupt::Damage;
use crate::rpc::runtime;
use crate::secured::{SecuredCluster, until};
use crate::steady::{Writers, missing, value_of};

const MEMBERS: usize = 3;
const FLAGS: [&str; 6] = [
    "--autopilot",
    "--autopilot-promote-after=300ms",
    "--autopilot-replacements-per-hour=1000",
    "--snapshot-count=50",
    "--snapshot-catchup-entries=20",
    "--scrub-interval=1s",
];
/// A member that misses this many entries needs a snapshot.
const ENTRIES_FOR_SNAPSHOT: usize = 150;
const PREFIX: &str = "key/";
const INITIAL_KEYS: usize = 2_000;
const KEYS_PER_TXN: usize = 100;
const WRITERS: usize = 2;
const STARTS_MAX: u32 = 3;
const CONNECT_TIMEOUT: Duration = Duration::from_millis(300);
/// A member logs one of these for each repair.
const REPAIR_MESSAGES: [&str; 2] = ["repaired the database from", "joined the cluster"];

/// What a round has shown.
#[derive(Clone, Copy, Debug)]
pub struct Outcome {
    /// Whether the member needed a repair. If not, the damage hit unused space, or the WAL made up for it.
    pub was_repaired: bool,
    /// The time from the damage until the member served linearizable reads again.
    pub took: Duration,
}

/// When the files are damaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moment {
    /// After SIGTERM.
    Stopped,
    /// After SIGKILL.
    Killed,
    /// While the member runs. Only for damage within pages of the database.
    Running,
}

/// A cluster, and all keys whose writes it has acknowledged.
pub struct CorruptionLoop {
    secured: SecuredCluster,
    random: SmallRng,
    acknowledged: Vec<String>,
    rounds: u32,
    /// The errors that clients of the other members have seen, with their numbers.
    pub write_errors: BTreeMap<String, usize>,
}

impl CorruptionLoop {
    /// Starts the cluster, and writes enough keys for a tree with branch pages.
    pub fn start(seed: u64) -> CorruptionLoop {
        let secured = SecuredCluster::start(&[&ours(); MEMBERS], &FLAGS);
        let acknowledged: Vec<String> =
            (0..INITIAL_KEYS).map(|key| format!("{PREFIX}initial/{key}")).collect();
        let put = |key: &String| {
            let put =
                pb::PutRequest { key: key.clone().into(), value: value_of(key).into(), ..<_>::default() };
            pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) }
        };
        for keys in acknowledged.chunks(KEYS_PER_TXN) {
            secured.ok(0, pb::TxnRequest { success: keys.iter().map(put).collect(), ..<_>::default() });
        }
        let random = SmallRng::seed_from_u64(seed);
        let mut this =
            CorruptionLoop { secured, random, acknowledged, rounds: 0, write_errors: BTreeMap::new() };
        (0..MEMBERS).for_each(|i| this.catch_up_by_snapshot(i));
        this
    }

    /// Afterwards the member's WAL cannot rebuild its database, as in any cluster that has run for a while.
    fn catch_up_by_snapshot(&mut self, i: usize) {
        self.secured.cluster.member_mut(i).stop();
        let put = pb::PutRequest { key: "filler".into(), ..<_>::default() };
        for _ in 0..ENTRIES_FOR_SNAPSHOT {
            until("a write succeeds", || self.secured.call((i + 1) % MEMBERS, put.clone()).is_ok());
        }
        self.secured.cluster.member_mut(i).launch();
        self.await_all_keys(i);
    }

    /// The number of writes that were acknowledged, and found again after every round since.
    pub fn acknowledged(&self) -> usize {
        self.acknowledged.len()
    }

    /// Picks a kind of damage, and a moment that suits it.
    pub fn pick(&mut self) -> (Damage, Moment) {
        let damage = Damage::ALL[self.random.random_range(0..Damage::ALL.len())];
        let is_within_pages = damage < Damage::Truncated;
        let moments = [Moment::Stopped, Moment::Killed, Moment::Running];
        (damage, moments[self.random.random_range(0..2 + usize::from(is_within_pages))])
    }

    /// Damages a random member while clients write through the others, and waits until it serves again.
    ///
    /// Panics if it does not, if any member returns a wrong value, or if an acknowledged write is missing.
    pub fn round(&mut self, damage: Damage, moment: Moment) -> Outcome {
        self.rounds += 1;
        let victim = self.random.random_range(0..MEMBERS);
        let others: Vec<usize> = (0..MEMBERS).filter(|i| *i != victim).collect();
        let (id, repairs) = (self.await_all_keys(victim), self.repairs(victim));
        let prefix = format!("{PREFIX}{}/", self.rounds);
        let writers = Writers::start(&self.secured.config_for(&others), &prefix, WRITERS);
        writers.go_on();

        let member = self.secured.cluster.member_mut(victim);
        match moment {
            Moment::Stopped => assert_eq!(member.stop(), Some(0)),
            Moment::Killed => member.kill(),
            Moment::Running => {}
        }
        damage.inflict(member.data_dir(), &mut self.random).expect("the files can be changed");
        let began = Instant::now();
        if moment == Moment::Running {
            self.await_verification(victim, repairs);
        } else {
            member.launch();
        }
        let new_id = self.await_all_keys(victim);
        let outcome = Outcome { was_repaired: self.repairs(victim) > repairs, took: began.elapsed() };
        assert!(new_id == id || !damage.spares_wal(), "{damage:?} has cost the member its id");

        writers.go_on();
        let (keys, errors) = writers.end();
        self.acknowledged.extend(keys);
        errors.into_iter().for_each(|(error, count)| *self.write_errors.entry(error).or_default() += count);
        (0..MEMBERS).for_each(|i| _ = self.await_all_keys(i));
        // The files that were moved aside also count the repairs of the last hour, which are limited.
        let archive = self.secured.cluster.member(victim).data_dir().join("member/mainstay/corrupt");
        if archive.exists() {
            std::fs::remove_dir_all(archive).expect("it can be removed");
        }
        outcome
    }

    fn repairs(&self, i: usize) -> usize {
        let log = self.secured.cluster.member(i).log();
        REPAIR_MESSAGES.iter().map(|message| log.matches(message).count()).sum()
    }

    fn config_for(&self, i: usize) -> Config {
        Config { dial_timeout: CONNECT_TIMEOUT, ..self.secured.config_for(&[i]) }
    }

    /// Waits until a running member has either sent a snapshot, which verifies every page, or has repaired itself.
    fn await_verification(&self, i: usize, repairs: usize) {
        let send_snapshot = async || {
            let client = Client::connect(self.config_for(i)).await?;
            let mut chunks = client.stream(pb::SnapshotRequest {}, Context::timeout(PATIENCE)).await?;
            while chunks.message().await.map_err(|status| client::Error::of_stream(&status))?.is_some() {}
            Ok::<(), client::Error>(())
        };
        if runtime().block_on(send_snapshot()).is_err() {
            until("the running member repairs itself", || self.repairs(i) > repairs);
        }
    }

    /// Waits until a member serves a linearizable read, whose first response must be complete. Returns the member's id.
    fn await_all_keys(&mut self, i: usize) -> u64 {
        let (mut starts, mut id) = (1, 0);
        until("the member serves", || {
            let member = self.secured.cluster.member_mut(i);
            if member.has_exited() {
                assert!(starts < STARTS_MAX, "member {i} exits at every start");
                starts += 1;
                member.kill();
                member.launch();
            }
            let read = async {
                let client = Client::connect(self.config_for(i)).await?;
                let lost = missing(&client, PREFIX, &self.acknowledged).await?;
                assert!(lost.is_empty(), "member {i} lacks these keys, or has wrong values: {lost:?}");
                client.call(pb::StatusRequest {}, Context::timeout(PATIENCE)).await
            };
            id = runtime().block_on(read).ok().and_then(|status| status.header).map_or(0, |it| it.member_id);
            id != 0
        });
        id
    }
}
