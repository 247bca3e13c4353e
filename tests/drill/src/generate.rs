//! Generates a plan from a seed.
//!
//! Each plan draws its steps from only a few families, so that the same features meet repeatedly. See Groce et al.,
//! "Swarm Testing" (ISSTA 2012).

use std::collections::BTreeSet;

use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, IteratorRandom, SliceRandom};
use rand::{Rng, SeedableRng};

use crate::plan::Action::{self, *};
use crate::plan::{MACHINES, Plan, Setting, Step};

/// An action that is listed twice is twice as likely.
const PROCEDURES: &[&[Action]] = &[
    &[Save, Restore, RestoreBumped, RestoreWipingOthers, RestoreWipingOthers, RestoreKeepingWal],
    &[Restart, Toggle, Toggle, Toggle, RotateCertificate],
    &[ToUpstream, ToUpstream, ToCurrent],
    &[Add, AddLearner, Join, Promote, Remove, Replace],
    &[CopyDir, RollBack, RollBack, CloneDir, CloneDb],
    &[OfflineCheck, OfflineDefrag, OfflineRepair],
    &[Compact, Compact, Compact, Defrag, MoveLeader],
];
const DATA_FAULTS: &[&[Action]] = &[
    &[ChangeValue, ChangeHistory],
    &[ChangeUnchecked, ChangeUnchecked, LoseDb, LoseChecksums],
    &[DamageDb, DamageDb, DamageWal, BadBlock, BadBlock],
    &[LoseDb, LoseWal, LoseDir],
    &[DeleteDb, DeleteWal, DeleteDir],
];
const OUTAGES: &[&[Action]] = &[
    &[Kill, Kill, Pause],
    &[Kill, Isolate, Isolate, Cut],
    &[FillDisk, HangDisk, HangDisk, FailSyncs],
    &[SlowWatcher, StalledWatcher],
    &[StallLog, StallLog, DropCaches],
];
/// The outages that can last until their member needs a snapshot.
const LASTING: &[Action] = &[FillDisk, FillDisk, FillDisk, FillDisk, Kill, Pause, Isolate, HangDisk];
/// What happens in any cluster from time to time.
const BETWEEN: &[Action] = &[Wait, Wait, Compact, Compact, Toggle, Heal, Heal, Check];

const SETTING_CHANCES: [(Setting, f64); 10] = [
    (Setting::Tls, 0.1),
    (Setting::Auth, 0.15),
    (Setting::WalDir, 0.35),
    (Setting::FromUpstream, 0.06),
    (Setting::MaxLearners, 0.1),
    (Setting::SnapshotCount, 0.4),
    (Setting::Quota, 0.05),
    (Setting::MaxTxnOps, 0.05),
    (Setting::LimitsFile, 0.1),
    (Setting::NoAutoRepair, 0.05),
];

struct Generator {
    random: SmallRng,
    plan: Plan,
    /// The machines that are members if every step so far succeeds.
    members: BTreeSet<usize>,
}

pub(crate) fn plan(seed: u64) -> Plan {
    let mut random = SmallRng::seed_from_u64(seed);
    let voters = [1, 1, 3, 3, 3, 3, 3, 3, 3, 5][random.random_range(0..10)];
    let plan = Plan { voters, settings: BTreeSet::new(), steps: Vec::new() };
    let mut generator = Generator { random, plan, members: (0..voters).collect() };
    generator.choose_settings();
    generator.choose_origin();
    if voters > 1 && generator.random.random_bool(0.25) {
        generator.choose_lasting_outage(voters);
    } else {
        generator.choose_steps();
    }
    generator.plan
}

impl Generator {
    fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        *from.choose(&mut self.random).expect("the list is not empty")
    }

    fn choose_settings(&mut self) {
        use Setting::{Autopilot, Kubeadm, Rke2, Talos};
        let chosen = SETTING_CHANCES.into_iter().filter(|(_, chance)| self.random.random_bool(*chance));
        self.plan.settings.extend(chosen.map(|(setting, _)| setting));
        // Distributions manage members themselves, so they exclude autopilot.
        if self.random.random_bool(0.6) {
            let deployment = self.pick(&[Autopilot, Autopilot, Kubeadm, Talos, Rke2]);
            self.plan.settings.insert(deployment);
        }
        if !self.plan.has(Setting::FromUpstream) && self.random.random_bool(0.1) {
            self.plan.settings.insert(Setting::FromPrevious);
        }
    }

    /// Few real clusters still have the members, the WAL and the release that they started with.
    fn choose_origin(&mut self) {
        if self.plan.voters > 1 && self.random.random_bool(0.2) {
            self.plan.voters -= 2;
            self.plan.settings.insert(Setting::MaxLearners);
            let added = vec![self.plan.voters, self.plan.voters + 1];
            self.plan.steps.extend([Step::new(AddLearner, added), Step::new(Promote, Vec::new())]);
            if self.random.random_bool(0.5) {
                self.push(Toggle);
            }
        } else if self.random.random_bool(0.4) {
            self.plan.steps.push(Step::new(Restore, Vec::new()));
        }
        if self.random.random_bool(0.2) {
            self.push(AddLearner);
        }
        if self.plan.has(Setting::FromPrevious) || self.plan.has(Setting::FromUpstream) {
            self.push(ToCurrent);
        }
    }

    fn choose_steps(&mut self) {
        let mut families = vec![self.pick(PROCEDURES)];
        for (group, chance) in [(PROCEDURES, 0.4), (DATA_FAULTS, 0.75), (OUTAGES, 0.65), (OUTAGES, 0.15)] {
            if self.random.random_bool(chance) {
                families.push(self.pick(group));
            }
        }
        for _ in 0..self.random.random_range(1..=3) {
            let repeated = self.pick(&families);
            families.push(repeated);
        }
        families.shuffle(&mut self.random);
        for family in families {
            let action = self.pick(family);
            self.push(action);
            if self.random.random_bool(0.3) {
                let between = self.pick(BETWEEN);
                self.push(between);
            }
        }
    }

    /// One voter stays away, and the operator continues to work on the cluster.
    fn choose_lasting_outage(&mut self, voters: usize) {
        let away = self.random.random_range(0..voters);
        let other = (away + self.random.random_range(1..voters)) % voters;
        let outage = self.pick(LASTING);
        // A member that needs a snapshot cannot help the quorum, so some are only a little behind. Outgrowing the
        // default log takes much more CPU time than outgrowing a short one.
        let mut age = Step::new(Age, Vec::new());
        match self.random.random_range(0..10) {
            0..5 => self.plan.settings.extend([Setting::SnapshotCount]),
            5..9 => age.seed = 50,
            _ => {}
        }
        self.plan.steps.extend([Step::new(outage, vec![away]), age]);
        match self.random.random_range(0..4) {
            0 => match self.pick(&[Add, AddLearner, Remove, Replace]) {
                change @ (Remove | Replace) => self.plan.steps.push(Step::new(change, vec![other])),
                change => self.push(change),
            },
            // The operator stops the faulty member while another one reboots.
            1 => self.plan.steps.extend([
                Step::new(Kill, vec![other]),
                Step::new(Wait, Vec::new()),
                Step::new(Wait, Vec::new()),
                Step::new(Kill, vec![away]),
                Step::new(Restart, vec![other]),
            ]),
            2 => {
                let action = self.pick(&[Save, Compact, Defrag, MoveLeader, DropCaches, StallLog]);
                self.push(action);
            }
            _ => self.choose_steps(),
        }
    }

    fn choose_members(&mut self, action: Action) -> Vec<usize> {
        let chance_of_all = match action {
            Add | AddLearner | Join => {
                let free = (0..MACHINES).find(|i| !self.members.contains(i)).unwrap_or_default();
                self.members.insert(free);
                return vec![free];
            }
            Save | Promote | Compact | Wait | Heal | Check => 1.0,
            Restore | RestoreBumped | RestoreKeepingWal | ToCurrent => 0.7,
            Restart | Toggle | RotateCertificate | Defrag | StallLog | DropCaches => 0.5,
            ToUpstream | CopyDir | RollBack | HangDisk | Kill | FillDisk | LoseChecksums => 0.15,
            _ => 0.0,
        };
        if self.random.random_bool(chance_of_all) {
            return Vec::new();
        }
        // The newest member is often a learner, or has its data from a peer.
        if action != Cut && self.random.random_bool(0.25) {
            return self.members.last().copied().into_iter().collect();
        }
        let chance_of_two = match action {
            Cut => 1.0,
            RestoreWipingOthers => 0.5,
            _ => 0.12,
        };
        let count = 1 + usize::from(self.random.random_bool(chance_of_two));
        self.members.iter().copied().choose_multiple(&mut self.random, count)
    }

    fn push(&mut self, action: Action) {
        let mut step = Step::new(action, self.choose_members(action));
        let is_procedure = PROCEDURES.iter().any(|family| family.contains(&action));
        let is_atomic = matches!(action, Save | Promote | MoveLeader | CloneDb | CopyDir);
        step.is_interrupted = is_procedure && !is_atomic && self.random.random_bool(0.15);
        match action {
            Toggle => {
                let weight = |flag: &Setting| if self.plan.has(*flag) { 6 } else { 1 };
                step.flag = Setting::FLAGS.choose_weighted(&mut self.random, weight).ok().copied();
            }
            RollBack => {
                let at = self.random.random_range(self.plan.steps.len() / 2..=self.plan.steps.len());
                self.plan.steps.insert(at, Step::new(CopyDir, step.members.clone()));
            }
            Remove if self.members.len() > step.members.len() => {
                self.members.retain(|i| !step.members.contains(i));
            }
            RestoreKeepingWal => self.plan.settings.extend([Setting::WalDir]),
            RotateCertificate => self.plan.settings.extend([Setting::Tls]),
            _ => {}
        }
        let has_choices = matches!(action, ChangeValue | ChangeUnchecked | DamageDb | DamageWal | BadBlock);
        if step.flag.is_none() && (has_choices || step.is_interrupted) {
            step.seed = self.random.random_range(1..100);
        }
        self.plan.steps.push(step);
        // A quiet member logs nothing.
        if action == StallLog {
            let logged = self.pick(&[Compact, Compact, Defrag]);
            self.push(logged);
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::ValueEnum;

    use super::*;

    #[test]
    fn three_hundred_seeds_use_every_action_and_setting() {
        let plans: Vec<Plan> = (0..300)
            .map(plan)
            .chain((0..300).map(crate::compare::generate::plan))
            .chain(crate::named::samples())
            .chain((0..300).map(crate::sites::generate::plan))
            .collect();
        assert_eq!(plans[7], plan(7));
        for action in Action::value_variants() {
            assert!(
                plans.iter().flat_map(|plan| &plan.steps).any(|step| step.action == *action),
                "{action:?}"
            );
        }
        for setting in Setting::value_variants() {
            assert!(plans.iter().any(|plan| plan.has(*setting)), "{setting:?}");
        }
    }
}
