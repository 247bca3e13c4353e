//! `--plan`: generates long sequences that repeat one kind of fault under `+stress`, or the life of two sites.

use clap::ValueEnum;
use e2e::corrupt::Damage;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{Rng, SeedableRng};

use crate::plan::Action::{self, *};
use crate::plan::{MACHINES, Plan, Setting, Step};

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Name {
    Kills,
    Partitions,
    Corruption,
    Sites,
}

#[derive(clap::Args)]
#[group(skip)]
pub(crate) struct Options {
    /// Let the seeds generate this plan
    #[arg(long, value_name = "NAME", conflicts_with = "is_enabled")]
    plan: Option<Name>,
    /// The number of kills, partitions or repairs
    #[arg(long, requires = "plan", value_name = "N", default_value_t = 50)]
    rounds: usize,
    /// The size of the cluster; `kills` always has one member
    #[arg(long, requires = "plan", value_name = "N", default_value_t = 3)]
    members: usize,
    /// How many members run upstream etcd; in `kills`, it takes every other turn
    #[arg(long, requires = "plan", value_name = "N", default_value_t = 0)]
    upstream: usize,
    /// The release of those members [default: 3.7]
    #[arg(long, requires = "plan", value_name = "VERSION")]
    pub(crate) release: Option<String>,
}

#[derive(Clone, Copy)]
enum Partition {
    /// The leader is cut off with less than half of the members.
    Minority,
    /// Two halves reach only the member between them.
    Bridge,
    /// No member reaches another.
    Total,
    Leader(Action),
    Follower(Action),
}

/// Long enough for a member to notice that it has no leader, and to cancel the watches that require one.
const LEADERLESS_MS: u64 = 5000;

struct Generator {
    random: SmallRng,
    plan: Plan,
}

impl Options {
    pub(crate) fn validate(&self) -> Result<(), String> {
        if !(3..=MACHINES).contains(&self.members) || self.upstream > self.members {
            return Err(format!("--members must be 3 to {MACHINES}, and no less than --upstream"));
        }
        if self.plan == Some(Name::Corruption) && self.upstream > 0 {
            return Err("upstream etcd does not repair itself, so `corruption` takes no --upstream".into());
        }
        Ok(())
    }

    pub(crate) fn plan(&self, seed: u64) -> Option<Plan> {
        let name = self.plan?;
        let voters = if name == Name::Kills { 1 } else { self.members };
        let old_peer = [Setting::Peer35, Setting::Peer36].into_iter().find(|peer| {
            let versions = self.release.as_ref().zip(peer.peer_version());
            self.upstream > 0 && versions.is_some_and(|(release, minor)| release.starts_with(minor))
        });
        let settings = old_peer.into_iter().chain([Setting::Stress]).collect();
        let mut generator = Generator {
            random: SmallRng::seed_from_u64(seed),
            plan: Plan { voters, settings, steps: Vec::new() },
        };
        match name {
            Name::Sites => return Some(crate::sites::generate::plan(seed)),
            Name::Kills => generator.kills(self),
            Name::Partitions => {
                // With an old peer, the last voter already runs upstream etcd.
                (0..self.upstream - usize::from(old_peer.is_some())).for_each(|i| generator.push(Swap, &[i]));
                generator.partitions(self.rounds);
            }
            Name::Corruption => generator.corruption(self.rounds),
        }
        Some(generator.plan)
    }
}

impl Generator {
    fn push(&mut self, action: Action, members: &[usize]) {
        self.plan.steps.push(Step::new(action, members.to_vec()));
    }

    fn push_timed(&mut self, action: Action, millis: std::ops::Range<u64>) {
        self.plan
            .steps
            .push(Step { seed: self.random.random_range(millis), ..Step::new(action, Vec::new()) });
    }

    fn kills(&mut self, options: &Options) {
        let mut kills = 0;
        while kills < options.rounds {
            self.push_timed(Idle, 20..350);
            if self.random.random_bool(0.3) {
                self.push(Pause, &[]);
                self.push_timed(Idle, 30..500);
                if self.random.random() {
                    self.push(Heal, &[]);
                    self.push_timed(Idle, 0..100);
                }
            }
            let exit = if self.random.random_ratio(1, 8) { Stop } else { Kill };
            self.push(exit, &[]);
            kills += usize::from(exit == Kill);
            if options.upstream > 0 {
                self.push(Swap, &[]);
            }
            if self.random.random_bool(0.15) && kills < options.rounds {
                self.push_timed(KillStarting, 0..120);
                kills += 1;
            }
            self.push(Heal, &[]);
        }
    }

    /// Every kind occurs once before any is repeated, and the members lead in turns.
    fn partitions(&mut self, rounds: usize) {
        let mut kinds = vec![Partition::Minority, Partition::Bridge, Partition::Total];
        for action in [Isolate, Mute, Deafen, Pause, Kill] {
            kinds.extend([Partition::Leader(action), Partition::Follower(action)]);
        }
        let voters = self.plan.voters;
        for round in 0..rounds {
            if round.is_multiple_of(kinds.len()) {
                kinds[1..].shuffle(&mut self.random);
            }
            let members: Vec<usize> = (round..round + voters).map(|i| i % voters).collect();
            let (minority, majority) = members.split_at((voters - 1) / 2);
            let (kind, follower) = (kinds[round % kinds.len()], members[self.random.random_range(1..voters)]);
            self.push(MoveLeader, &members[..1]);
            match kind {
                Partition::Minority => self.push(Isolate, minority),
                Partition::Bridge => {
                    for one in minority {
                        majority[1..].iter().for_each(|other| self.push(Cut, &[*one, *other]));
                    }
                }
                Partition::Total => self.push(Cut, &[]),
                Partition::Leader(action) => self.push(action, &members[..1]),
                Partition::Follower(action) => self.push(action, &[follower]),
            }
            let is_long = matches!(kind, Partition::Minority | Partition::Total);
            self.push_timed(Idle, if is_long { LEADERLESS_MS..LEADERLESS_MS + 100 } else { 300..2500 });
            self.push(Heal, &[]);
        }
    }

    /// Every kind of damage occurs once before any is repeated.
    fn corruption(&mut self, rounds: usize) {
        self.plan.settings.extend([Setting::Auth, Setting::Autopilot, Setting::SnapshotCount]);
        // After a snapshot, the WAL cannot rebuild the database, as in any cluster that has run for a while.
        for i in 0..self.plan.voters {
            self.push(Stop, &[i]);
            self.push(Age, &[]);
            self.push(Heal, &[]);
        }
        for (kind, damage) in Damage::ALL.into_iter().enumerate().cycle().take(rounds) {
            let moments = 2 + usize::from(damage.is_within_pages());
            let action =
                [CorruptStopped, CorruptKilled, CorruptRunning][self.random.random_range(0..moments)];
            let seed = (kind + Damage::ALL.len() * self.random.random_range(0..1000)) as u64;
            let member = self.random.random_range(0..self.plan.voters);
            self.plan.steps.push(Step { seed, ..Step::new(action, vec![member]) });
        }
    }
}

#[cfg(test)]
pub(crate) fn samples() -> impl Iterator<Item = Plan> {
    let options =
        |name: &Name| Options { plan: Some(*name), rounds: 50, members: 5, upstream: 1, release: None };
    Name::value_variants().iter().filter_map(move |name| options(name).plan(1))
}

#[cfg(test)]
mod tests {
    #[test]
    fn named_plans_can_be_replayed() {
        for plan in super::samples().chain((0..500).map(crate::sites::generate::plan)) {
            crate::sites::check_supported(&plan).unwrap();
            crate::stress::check_supported(&plan).unwrap();
            assert_eq!(plan.to_string().parse(), Ok(plan));
        }
    }
}
