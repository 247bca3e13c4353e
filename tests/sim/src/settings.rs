//! What a seed picks before a run begins.

use std::fmt;

use etcdserver::config::Batching;
use etcdserver::limits::{Buffers, INLINE_READ_WORK};
use etcdserver::now::MILLISECOND;
use etcdserver::space;

use crate::random::Random;

/// Everything that is fixed for a run. Times are in milliseconds unless stated otherwise.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The seed from which everything else follows.
    pub seed: u64,
    /// Founders.
    pub members: usize,
    /// Time between two ticks.
    pub heartbeat_ms: u64,
    /// Ticks in an election timeout.
    pub election_ticks: u64,
    /// Whether candidates first ask whether they could win.
    pub pre_vote: bool,
    /// Whether members run with `--fast-failover`.
    pub fast_failover: bool,
    /// Entries between snapshots on disk.
    pub snapshot_count: u64,
    /// Entries kept for followers that lag.
    pub catch_up: u64,
    /// Most learners.
    pub max_learners: usize,
    /// Longest time that applied entries wait for the file.
    pub batch_interval_ms: u64,
    /// Changes that make a batch.
    pub batch_ops: u64,
    /// Records a compaction step looks at.
    pub compaction_step: usize,
    /// Length of a log segment.
    pub segment_bytes: u64,
    /// Pages in a leaf of the database.
    pub leaf_pages: u32,
    /// Whether a commit's meta page waits for the next commit.
    pub lazy_sync: bool,
    /// Space quota of the database; 0 for etcd's default, which no run reaches.
    pub quota_bytes: i64,
    /// Whether disks are full now and then.
    pub fills_disks: bool,
    /// Whether databases are corrupted or lost now and then.
    pub corrupts: bool,
    /// Typical delay of a message, in microseconds.
    pub network_us: u64,
    /// Messages lost, per thousand.
    pub loss: u64,
    /// Messages delivered twice, per thousand.
    pub duplicates: u64,
    /// Typical duration of a sync of the log, in microseconds.
    pub sync_us: u64,
    /// Typical duration of a commit of the database, in microseconds.
    pub commit_us: u64,
    /// Typical delay of events on their way to a watch hub, in microseconds.
    pub hub_us: u64,
    /// Average number of ticks between two faults; 0 for no faults.
    pub fault_ticks: u64,
    /// How often clients send requests: all clients together send about twice this many in a thousand ticks.
    pub request_milliticks: u64,
    /// Average number of ticks between two membership changes; 0 for none.
    pub member_ticks: u64,
    /// Watchers at one time.
    pub watchers: usize,
    /// Messages that may wait for a slow reader before its stream counts as full.
    pub stream_room: usize,
    /// Keys in use.
    pub keys: u64,
    /// Ticks of the first phase.
    pub safety_ticks: u64,
    /// Whether checkpoints of leases are written.
    pub lease_checkpoint: bool,
    /// Whether members speak the newest version; else they speak 3.5, and their directories are as that left them.
    pub is_migrated: bool,
    /// Changes of users, roles and permissions per thousand requests; with 0, auth is never enabled.
    pub auth_per_mille: u64,
    /// Whether each defragmentation is followed by another one.
    pub is_moving: bool,
    /// Bytes that may be applied and not yet in the file.
    pub unflushed_bytes: usize,
    /// How much longer a database may be on its way to another member, in microseconds.
    pub transfer_us: u64,
    /// Whether members have so little memory that the limits on work in progress are reached.
    pub is_short_of_memory: bool,
    /// Whether some values are so large that a few of them fill a message between members.
    pub has_large_values: bool,
    /// Whether some leases last for so long that the log records how much time they have left.
    pub has_long_leases: bool,
    /// What members do about the quota by themselves.
    pub space: space::Settings,
    /// Whether members run with autopilot, and lose their directories or WALs now and then.
    pub has_autopilot: bool,
    /// Whether members have different priorities as the leader.
    pub has_priorities: bool,
    /// Whether members keep a checkpoint of the key index, however small their databases are.
    pub has_checkpoints: bool,
    /// Work that the ranges of a transaction may do during apply. Beyond it they are read afterwards.
    pub apply_read_work: u64,
}

impl Settings {
    /// The settings that a seed picks.
    pub fn of(seed: u64) -> Settings {
        let r = &mut Random::new(seed, 1);
        let heartbeat_ms = r.pick(&[10, 20, 50, 100]);
        let calm = r.per_mille(150);
        let quota_bytes = if r.per_mille(120) { r.pick(&[48 << 10, 80 << 10, 128 << 10]) } else { 0 };
        let mut settings = Settings {
            seed,
            members: r.pick(&[1, 2, 3, 3, 3, 3, 4, 5, 5, 7]),
            heartbeat_ms,
            election_ticks: r.pick(&[5, 8, 10, 10, 20]),
            pre_vote: !r.per_mille(150),
            fast_failover: Random::new(seed, 25).per_mille(500),
            snapshot_count: r.pick(&[10, 50, 200, 200, 1_000]),
            catch_up: r.pick(&[1, 10, 100, 500]),
            max_learners: r.pick(&[1, 1, 2]),
            batch_interval_ms: r.pick(&[5, 50, 100, 500]),
            batch_ops: r.pick(&[5, 50, 1_000]),
            compaction_step: r.pick(&[2, 10, 100]),
            segment_bytes: r.pick(&[16 << 10, 64 << 10, 256 << 10]),
            leaf_pages: r.pick(&[1, 4]),
            lazy_sync: r.per_mille(400),
            quota_bytes,
            network_us: r.pick(&[100, 500, 2_000, heartbeat_ms * 300]),
            loss: if calm { 0 } else { r.pick(&[0, 5, 20, 100]) },
            duplicates: if calm { 0 } else { r.pick(&[0, 10, 50]) },
            sync_us: r.pick(&[100, 1_000, heartbeat_ms * 200]),
            commit_us: r.pick(&[500, 5_000, heartbeat_ms * 1_000]),
            hub_us: r.pick(&[50, 2_000, heartbeat_ms * 2_000]),
            fault_ticks: if calm { 0 } else { r.pick(&[40, 100, 100, 200]) },
            request_milliticks: r.pick(&[300, 500, 1_000]),
            member_ticks: if r.per_mille(200) { 0 } else { r.pick(&[60, 150, 300]) },
            watchers: r.pick(&[2, 6, 12]),
            stream_room: r.pick(&[1, 4, 40]),
            keys: r.pick(&[3, 12, 40, 150]),
            safety_ticks: 4_500,
            lease_checkpoint: r.per_mille(300),
            is_migrated: !r.per_mille(150),
            is_moving: r.per_mille(if quota_bytes > 0 { 600 } else { 150 }),
            auth_per_mille: if r.per_mille(350) { r.pick(&[10, 40, 100]) } else { 0 },
            fills_disks: r.per_mille(150),
            corrupts: Random::new(seed, 21).per_mille(300),
            unflushed_bytes: r.pick(&[2 << 10, 16 << 10, 1 << 30, 1 << 30]),
            transfer_us: 0,
            is_short_of_memory: false,
            has_large_values: false,
            has_long_leases: false,
            space: space::Settings::default(),
            has_autopilot: false,
            has_checkpoints: false,
            has_priorities: Random::new(seed, 22).per_mille(300),
            apply_read_work: Random::new(seed, 23).pick(&[0, 20, INLINE_READ_WORK]),
        };
        settings.add_hardship(&mut Random::new(seed, 8));
        // This stream leaves the seeds of past failures, which `tests/seeds.rs` replays, as they were.
        if settings.members >= 3 && settings.fault_ticks > 0 && Random::new(seed, 124_999).per_mille(250) {
            settings.enable_autopilot();
        } else {
            settings.add_space_management(&mut Random::new(seed, 20));
        }
        // The checkers for corruption expect a start to verify every page.
        settings.has_checkpoints =
            !settings.corrupts && !settings.has_autopilot && Random::new(seed, 24).per_mille(300);
        settings
    }

    /// The settings of the second cluster of a seed, which loses files. Nothing else is wrong with it.
    pub(crate) fn for_disaster(&self) -> Settings {
        Settings {
            members: Random::new(self.seed, 32).pick(&[1, 2, 3, 3, 3, 3, 5]),
            heartbeat_ms: 100,
            election_ticks: 10,
            pre_vote: true,
            snapshot_count: 1_000,
            catch_up: 500,
            quota_bytes: 0,
            fills_disks: false,
            corrupts: false,
            network_us: self.network_us.min(2_000),
            sync_us: self.sync_us.min(1_000),
            commit_us: self.commit_us.min(5_000),
            fault_ticks: 0,
            is_moving: false,
            is_short_of_memory: false,
            space: space::Settings::default(),
            has_autopilot: false,
            has_priorities: false,
            ..self.clone()
        }
    }

    /// In one run of six, members manage their space, under a quota that holds the keys but not their history.
    fn add_space_management(&mut self, r: &mut Random) {
        if r.below(6) == 0 && !self.has_large_values {
            self.quota_bytes = r.pick(&[384 << 10, 512 << 10]);
            let min_history_ns = r.pick(&[0, 100, 300]) * self.heartbeat_ms * MILLISECOND;
            self.space = space::Settings {
                defragments: true,
                disarms: true,
                compacts: r.per_mille(700),
                min_history_ns,
                retention: match self.seed % 3 {
                    0 => space::Retention::default(),
                    1 => space::Retention::Time(200 * self.heartbeat_ms * MILLISECOND),
                    _ => space::Retention::Revisions(100),
                },
            };
        }
    }

    /// Autopilot takes the place of the operator. Without pre-vote, a crash during the first boot could need one.
    fn enable_autopilot(&mut self) {
        (self.has_autopilot, self.pre_vote) = (true, true);
        (self.member_ticks, self.fills_disks, self.corrupts) = (0, false, false);
    }

    /// In half of the runs, one thing is hard all the time.
    fn add_hardship(&mut self, r: &mut Random) {
        let (tick_us, election_us) = (self.heartbeat_ms * 1_000, self.election_us());
        match r.below(12) {
            // Slow disks: an election takes a good part of its time.
            0 | 1 => (self.sync_us, self.commit_us) = (election_us / 10, election_us * 3 / 10),
            // Distant members: a message and its answer take up to a tenth of an election timeout, as etcd advises.
            2 if self.election_ticks >= 10 => self.network_us = tick_us / 2,
            3 => self.transfer_us = tick_us * 80,
            4 => self.is_short_of_memory = true,
            5 if self.quota_bytes == 0 && !self.fills_disks => self.has_large_values = true,
            // The same number of ticks takes long enough for such leases.
            6 => (self.heartbeat_ms, self.lease_checkpoint, self.has_long_leases) = (250, true, true),
            _ => {}
        }
    }

    /// An election timeout, in microseconds.
    pub(crate) fn election_us(&self) -> u64 {
        self.election_ticks * self.heartbeat_ms * 1_000
    }

    /// Group commit in every fourth run, scaled to the few requests that simulated clients make.
    pub(crate) fn batching(&self) -> Batching {
        let interval_ns = Random::new(self.seed, 97).pick(&[0, 0, 0, self.heartbeat_ms * 250_000]);
        Batching { interval_ns, concurrency: 2, returns: 0 }
    }

    /// The limits on work in progress.
    pub(crate) fn buffers(&self) -> Buffers {
        let full = Buffers {
            unflushed: self.unflushed_bytes,
            apply_read_work: self.apply_read_work,
            ..Buffers::default()
        };
        if self.is_short_of_memory {
            Buffers {
                waiting: 48 << 10,
                log: 24 << 10,
                log_lagging: 48 << 10,
                log_hard: 96 << 10,
                snapshot_interval: 24 << 10,
                apply_credit: 16 << 10,
                ..full
            }
        } else {
            full
        }
    }

    /// Whether requests fail only if something is wrong. Otherwise members refuse some for want of room or memory.
    pub(crate) fn promises_answers(&self) -> bool {
        self.quota_bytes == 0 && !self.is_short_of_memory && self.unflushed_bytes >= 1 << 30
    }

    /// Whether leadership can be handed over well within an election timeout. Before the leader hears that its successor
    /// asks for votes come two writes of the latter, each behind another one, and four messages. Each may take twice as
    /// long as usual, and turns may be slow.
    pub(crate) fn hands_over_in_time(&self) -> bool {
        let slow_turns_us = 100_000;
        2 * 4 * (self.sync_us + self.network_us) + slow_turns_us < self.election_us()
    }
}

impl fmt::Display for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = format!("{self:?}");
        f.write_str(text.trim_start_matches("Settings ").trim_matches(|c| c == '{' || c == '}').trim())
    }
}
