//! Generates a short sequence for a comparison: perhaps a lasting mild fault, and then one or two episodes.
//! How the clients connect is chosen independently of those.
//!
//! A measure covers the entire run, so in a long sequence the worst fault would hide the others.

use std::collections::BTreeSet;
use std::ops::Range;

use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{Rng, SeedableRng};

use super::side::{HASH_CHECK_SECONDS, LARGE_PUT_MEAN_KB, UPLOAD_KB};
use crate::plan::Action::{self, *};
use crate::plan::{Plan, Setting, Step, name};

/// The steps that the clients perform.
pub(super) const WORKLOADS: &[Action] = &[
    LargePuts, BulkLoad, BulkDelete, Lists, SlowLists, Watchers, SlowFanOut, Mirror, Poll, Contend,
    NewWatches, CtlCalls,
];
/// Large calls that continue during the following steps.
pub(super) const TRANSFERS: &[Action] = &[GoList, JsonList, ProxyList, ProxyPut, CtlList, CtlPut, CtlSave];
pub(super) const LINK_FAULTS: &[Action] = &[DelayClients, LimitClients];
pub(super) const HICCUPS: &[Action] = &[Stall, Blip, Unplug];
/// An action that is listed twice is twice as likely.
const CONDITIONS: &[Action] = &[LimitBandwidth, LimitBandwidth, LosePackets, SlowSyncs, StopDns];
const OUTAGES: &[Action] = &[Kill, Pause, Isolate, Cut, FillDisk, FillDisk, HangDisk, FailSyncs];
const DAMAGE: &[Action] =
    &[ChangeValue, ChangeHistory, ChangeHistory, BadBlock, ChangeUnchecked, LoseDb, DeleteDb];
const PROCEDURES: &[Action] = &[Restart, Compact, Defrag, MoveLeader];
const OWN_STEPS: &[&[Action]] =
    &[WORKLOADS, TRANSFERS, LINK_FAULTS, HICCUPS, CONDITIONS, &[LimitMemory, Idle, Recover]];
const SHARED_STEPS: &[&[Action]] =
    &[OUTAGES, DAMAGE, PROCEDURES, &[Heal, Age, StallLog, DropCaches, Save, AddLearner, Remove]];
const SETTINGS: &[Setting] = &[
    Setting::Restored,
    Setting::Names,
    Setting::SmallMemory,
    Setting::Peer35,
    Setting::Peer36,
    Setting::Gzip,
    Setting::Proxy,
];
const SHARED_SETTINGS: &[Setting] = &[Setting::SnapshotCount, Setting::Tls, Setting::Auth];
/// Limits on the data of a transfer. Writing it takes most of the CPU time.
const SINGLE_MEMBER_KB: u64 = 45_000;
const CLUSTER_KB: u64 = 9000;
const SMALL_KEYS_MAX: u64 = 12_000;

pub(super) fn has_proxy(plan: &Plan) -> bool {
    plan.has(Setting::Proxy) || plan.has_step(ProxyList) || plan.has_step(ProxyPut)
}

/// A setting or step that only ordinary drills have.
pub(super) fn unsupported(plan: &Plan) -> Option<String> {
    let known = [OWN_STEPS, SHARED_STEPS].concat().concat();
    let step = plan.steps.iter().find(|step| !known.contains(&step.action)).map(Step::to_string);
    let known = [SETTINGS, SHARED_SETTINGS].concat();
    step.or_else(|| plan.settings.iter().find(|setting| !known.contains(setting)).map(name))
}

/// Whether it has a setting or step that only comparisons have.
pub(crate) fn is_comparison(plan: &Plan) -> bool {
    SETTINGS.iter().any(|setting| plan.has(*setting))
        || plan.steps.iter().any(|step| OWN_STEPS.concat().contains(&step.action))
}

struct Generator {
    random: SmallRng,
    plan: Plan,
}

pub(crate) fn plan(seed: u64) -> Plan {
    let mut random = SmallRng::seed_from_u64(seed);
    let voters = match random.random_range(0..100) {
        0..30 => 1,
        30..97 => 3,
        _ => 5,
    };
    let mut generator =
        Generator { random, plan: Plan { voters, settings: BTreeSet::new(), steps: Vec::new() } };
    match generator.random.random_range(0..100) {
        0..35 => generator.transfers(),
        _ if voters == 1 => generator.single_member(),
        35..45 => generator.running_member_falls_behind(),
        _ => generator.cluster(),
    }
    generator.vary_clients();
    generator.plan
}

impl Generator {
    fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        *from.choose(&mut self.random).expect("the list is not empty")
    }

    /// Each order of magnitude is equally likely.
    fn size(&mut self, range: Range<u64>) -> u64 {
        (range.start as f64 * (range.end as f64 / range.start as f64).powf(self.random.random())) as u64
    }

    /// Its steps come first, so that they apply to the entire sequence.
    fn vary_clients(&mut self) {
        let has_link = LINK_FAULTS.iter().any(|action| self.plan.has_step(*action));
        // Chance decides which member has the proxy's streams, and thus whether such a fault hits them.
        let has_faulty_member = [OUTAGES, HICCUPS, DAMAGE].concat().iter().any(|it| self.plan.has_step(*it));
        let episodes = std::mem::take(&mut self.plan.steps);
        let security =
            self.pick(&[None, None, None, Some(Setting::Tls), Some(Setting::Auth), Some(Setting::Auth)]);
        self.plan.settings.extend(security);
        self.plan.settings.extend(self.random.random_bool(0.2).then_some(Setting::Gzip));
        self.plan
            .settings
            .extend((!has_faulty_member && self.random.random_bool(0.2)).then_some(Setting::Proxy));
        // A watch stream keeps the token with which it was opened.
        let new_watches = if security == Some(Setting::Auth) { 0.8 } else { 0.1 };
        let delay = if has_link { 0.0 } else { 0.15 };
        for (action, probability) in [(DelayClients, delay), (NewWatches, new_watches), (CtlCalls, 0.12)] {
            if self.random.random_bool(probability) {
                self.push(action);
            }
        }
        self.plan.steps.extend(episodes);
    }

    /// Large calls cross a distant or slow link, and a procedure may meet them.
    fn transfers(&mut self) {
        let faults = self.pick(&[&[DelayClients][..], &[LimitClients], LINK_FAULTS]);
        // Distance alone slows down only a lot of data, which a single member stores at the least cost.
        if faults == [DelayClients] && self.random.random_bool(0.7) {
            self.plan.voters = 1;
        }
        faults.iter().for_each(|fault| self.push(*fault));
        let link = std::mem::take(&mut self.plan.steps);
        let size_of = |action| link.iter().find(|step| step.action == action).map(|step| step.seed);
        let (millis, most) =
            (self.size(3000..9000), if self.plan.voters == 1 { SINGLE_MEMBER_KB } else { CLUSTER_KB });
        let kilobytes = size_of(LimitClients).map_or(most, |megabits| (megabits * millis / 8).min(most));
        // The data is written before the link slows down.
        if kilobytes > SMALL_KEYS_MAX || self.random.random() {
            self.push_sized(LargePuts, Vec::new(), kilobytes.div_ceil(LARGE_PUT_MEAN_KB));
        } else {
            self.push_sized(BulkLoad, Vec::new(), kilobytes);
        }
        self.plan.steps.extend(link.iter().cloned());
        let (member, kinds) =
            (self.random.random_range(0..self.plan.voters), self.random.random_range(1..=2));
        for &action in TRANSFERS.choose_multiple(&mut self.random, kinds) {
            let count = match action {
                ProxyPut => kilobytes.div_ceil(UPLOAD_KB).min(8),
                _ if kilobytes > CLUSTER_KB => 1,
                _ => self.size(1..4),
            };
            let members = if matches!(action, ProxyList | ProxyPut) { Vec::new() } else { vec![member] };
            self.push_sized(action, members, count);
        }
        if self.random.random_bool(0.6) {
            // Base64 adds a third.
            let sent = if self.plan.has_step(JsonList) { kilobytes * 4 / 3 } else { kilobytes };
            let millis = size_of(LimitClients).map_or(0, |megabits| sent * 8 / megabits);
            // A connection with TLS and a login takes five round trips. A member that is stopped waits for 7 seconds,
            // so a transfer that still needs longer would fail on both sides.
            self.interrupt_transfers(
                member,
                5 * size_of(DelayClients).unwrap_or(0) + millis.saturating_sub(3000),
            );
        }
    }

    fn interrupt_transfers(&mut self, member: usize, earliest: u64) {
        self.idle(earliest + 700..earliest + 2000);
        let action = self.pick(&[Restart, Restart, Restart, Defrag, Compact]);
        self.push_sized(action, if action == Compact { Vec::new() } else { vec![member] }, 0);
    }

    /// The member keeps its clients' connections while it comes to need a snapshot.
    fn running_member_falls_behind(&mut self) {
        self.plan.settings.insert(Setting::SnapshotCount);
        self.push_one_of(&[Pause, Isolate]);
        // Until its peers' connections time out, they would deliver the entries later.
        self.idle(5500..7000);
        self.push(Age);
        self.push(Recover);
        self.idle(2000..4000);
    }

    /// Heavy use costs the least CPU time here.
    fn single_member(&mut self) {
        match self.random.random_range(0..10) {
            0..2 => self.damage(&[ChangeHistory]),
            2..5 => {
                self.plan.settings.extend(self.random.random_bool(0.6).then_some(Setting::SmallMemory));
                self.push(LimitMemory);
                self.heavy_use();
            }
            _ => self.heavy_use(),
        }
    }

    fn cluster(&mut self) {
        let condition = self.random.random_bool(0.45).then(|| self.push_one_of(CONDITIONS));
        if self.random.random_bool(0.2) {
            self.push(Contend);
        }
        match self.random.random_range(0..25) {
            // Upstream 3.5 keeps far more entries.
            21.. => return self.lasting_outage(),
            // Limited bandwidth matters only under load.
            _ if condition == Some(LimitBandwidth) => self.heavy_use(),
            0..7 => self.hiccups(),
            7..12 => self.outage(),
            // Upstream peers would not take part in a repair.
            12..15 => return self.damage(DAMAGE),
            20 => {
                self.push(StallLog);
                self.push(Compact);
                self.idle(3000..5000);
            }
            15..18 => self.heavy_use(),
            _ => {
                self.push_one_of(PROCEDURES);
                self.idle(1000..2000);
                self.push_one_of(PROCEDURES);
            }
        }
        if self.random.random_bool(0.2) {
            let peer = self.pick(&[Setting::Peer35, Setting::Peer36]);
            self.plan.settings.insert(peer);
        }
    }

    /// The same fault recurs, which makes a race more likely.
    fn hiccups(&mut self) {
        self.push_one_of(HICCUPS);
        let step = self.plan.steps.last().expect("it was just added").clone();
        for _ in 0..(1500 / step.seed).min(3) {
            self.idle(1000..2000);
            self.plan.steps.push(step.clone());
        }
    }

    fn outage(&mut self) {
        // A full disk matters only once files have to grow.
        if self.push_one_of(OUTAGES) == FillDisk {
            self.push_one_of(&[LargePuts, BulkLoad]);
        }
        self.idle(3000..7000);
        if self.random.random_bool(0.25) {
            self.push_one_of(HICCUPS);
        }
    }

    /// A member stays away until it needs a snapshot, and receives it while the mild faults continue.
    fn lasting_outage(&mut self) {
        // Outgrowing the default log takes much more CPU time.
        self.plan.settings.extend(self.random.random_bool(0.7).then_some(Setting::SnapshotCount));
        self.push_one_of(&[FillDisk, FillDisk, Kill]);
        self.push_one_of(&[LargePuts, BulkLoad]);
        self.idle(1000..3000);
        self.push(Age);
        self.push_one_of(&[Save, Save, Compact, DropCaches, AddLearner]);
        self.push(Recover);
        self.idle(2000..4000);
        if self.random.random_bool(0.2) {
            self.push(Remove);
        }
    }

    fn damage(&mut self, kinds: &[Action]) {
        self.plan.settings.extend(self.random.random_bool(0.6).then_some(Setting::Restored));
        let kind = self.push_one_of(kinds);
        self.push_one_of(&[Compact, Compact, Defrag]);
        let overdue = (HASH_CHECK_SECONDS + 2) * 1000;
        let millis = if kind == ChangeUnchecked { overdue..overdue + 3000 } else { 3000..5000 };
        self.idle(millis.clone());
        // Upstream's member cannot restart without DNS, so its wrong answers only begin when that returns.
        if kind == ChangeUnchecked && self.plan.steps[0].action == StopDns {
            self.plan.steps.push(Step::new(Heal, Vec::new()));
            self.idle(millis);
        }
    }

    fn heavy_use(&mut self) {
        let count = self.random.random_range(1..=3);
        let (mut before, mut after) = (Vec::new(), Vec::new());
        for &reader in [Lists, SlowLists, Watchers, SlowFanOut, Mirror, Mirror, Poll]
            .choose_multiple(&mut self.random, count)
        {
            let is_early =
                matches!(reader, Watchers | SlowFanOut) || (reader == Mirror && self.random.random());
            if is_early { &mut before } else { &mut after }.push(reader);
        }
        after.shuffle(&mut self.random);
        before.into_iter().for_each(|reader| self.push(reader));
        self.push_one_of(&[LargePuts, BulkLoad]);
        if self.random.random_bool(0.3) {
            self.push(DropCaches);
        }
        after.into_iter().for_each(|reader| self.push(reader));
        if self.random.random_bool(0.6) {
            self.push_one_of(&[LargePuts, BulkDelete, Compact]);
        }
    }

    fn idle(&mut self, millis: Range<u64>) {
        let seed = self.size(millis);
        self.push_sized(Idle, Vec::new(), seed);
    }

    fn push_sized(&mut self, action: Action, members: Vec<usize>, seed: u64) {
        self.plan.steps.push(Step { seed, ..Step::new(action, members) });
    }

    fn push_one_of(&mut self, actions: &[Action]) -> Action {
        let action = self.pick(actions);
        self.push(action);
        action
    }

    fn push(&mut self, action: Action) {
        let voters = self.plan.voters;
        let member = if self.random.random_bool(0.4) { 0 } else { self.random.random_range(0..voters) };
        let members = match action {
            LimitBandwidth | StopDns | LimitMemory | Compact | Age | Recover | Save | DropCaches => {
                Vec::new()
            }
            AddLearner => vec![voters],
            _ if WORKLOADS.contains(&action) || LINK_FAULTS.contains(&action) => Vec::new(),
            SlowSyncs | LosePackets | Restart if self.random.random() => Vec::new(),
            Cut => vec![member, (member + 1) % voters],
            MoveLeader => vec![1],
            _ => vec![member],
        };
        let seed = match action {
            Stall | Blip | Unplug => self.size(100..3000),
            LimitBandwidth => self.size(15..100),
            DelayClients => self.random.random_range(20..=300),
            LimitClients => self.size(3..40),
            LosePackets => self.size(1..6),
            SlowSyncs => self.size(5..100),
            LimitMemory => self.pick(&[512, 1024, 2048]),
            LargePuts => self.size(if voters == 1 { 6..60 } else { 3..7 }),
            BulkLoad => self.size(if voters == 1 { 4000..20_000 } else { 2000..6000 }),
            Contend => self.size(2..6),
            Lists => self.size(1..5),
            SlowLists => self.size(3..16),
            Watchers | SlowFanOut => self.size(200..900),
            Mirror => self.size(2000..8000),
            _ => 0,
        };
        self.plan.settings.extend((action == StopDns).then_some(Setting::Names));
        self.push_sized(action, members, seed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_value_is_also_observed_after_a_dns_outage() {
        let actions = |seed| Vec::from_iter(plan(seed).steps.iter().map(|step| step.action));
        let found =
            (0..30_000).map(actions).find(|all| all.starts_with(&[StopDns, ChangeUnchecked, Compact]));
        assert_eq!(found.unwrap()[3..], [Idle, Heal, Idle]);
    }

    #[test]
    fn a_few_hundred_seeds_use_every_kind_of_client() {
        let plans: Vec<Plan> = (0..300).map(plan).collect();
        for action in [TRANSFERS, LINK_FAULTS, &[NewWatches, CtlCalls]].concat() {
            assert!(plans.iter().any(|plan| plan.has_step(action)), "{action:?}");
        }
        for setting in [Setting::Tls, Setting::Auth, Setting::Gzip, Setting::Proxy] {
            assert!(plans.iter().any(|plan| plan.has(setting)), "{setting:?}");
        }
    }

    #[test]
    fn each_mode_accepts_its_own_sequences_only() {
        for seed in 0..300 {
            assert_eq!(unsupported(&plan(seed)), None);
            assert!(!is_comparison(&crate::generate::plan(seed)));
        }
        assert_eq!(unsupported(&"voters=3 kill:0 restore".parse().unwrap()).unwrap(), "restore");
        assert!(is_comparison(&"voters=3 stall:0@300".parse().unwrap()));
    }
}
