//! Members whose data differs, comparisons between them, and the checks that no repair spreads or keeps wrong data.
//!
//! Wrong data is a label that changes the hash that a member reports, and that a repair copies with the database. The bytes
//! stay correct, so that all other checkers still apply.

use std::collections::{BTreeMap, BTreeSet};

use etcdserver::membership::Member;
use etcdserver::repair::compare::{Comparison, DatabaseReport, Sample};
use etcdserver::repair::decision::Agreement;
use etcdserver::repair::provenance::Provenance;
use mvcc::HashKv;

use crate::failure::ensure;
use crate::world::World;

/// Who has wrong data, and what each member knows about that.
#[derive(Default)]
pub(super) struct Divergence {
    /// The member whose WAL leads to the wrong data.
    origin: Option<usize>,
    /// Whether that member has recorded that it differs.
    is_noticed: bool,
    wrong: BTreeSet<usize>,
    provenances: BTreeMap<usize, Provenance>,
}

impl Divergence {
    pub(super) fn provenance(&self, member: usize) -> Provenance {
        self.provenances.get(&member).copied().unwrap_or_default()
    }

    pub(super) fn rebuilt(&mut self, member: usize) {
        let is_origin = self.origin == Some(member);
        ensure!(
            !(is_origin && self.is_noticed),
            Hash,
            "member {member} knows that its data differs, and rebuilds the same data from its WAL"
        );
        if !is_origin {
            self.wrong.remove(&member);
        }
    }

    pub(super) fn copied(&mut self, member: usize, donor: usize, provenance: Provenance) {
        if self.wrong.contains(&donor) {
            self.wrong.insert(member);
        } else {
            self.wrong.remove(&member);
        }
        self.provenances.insert(member, provenance);
    }
}

impl World {
    /// Sometimes gives one member wrong data, lets the running members compare themselves, or resolves a difference.
    pub(super) fn diverge_and_compare(&mut self) {
        let running = self.running();
        if self.corruption.damaged.is_empty() && self.corruption.random.per_mille(400) {
            let origin =
                self.corruption.divergence.origin.is_none().then(|| self.corruption.random.pick(&running));
            self.corruption.divergence =
                Divergence { origin, wrong: origin.into_iter().collect(), ..Divergence::default() };
        }
        if self.corruption.random.per_mille(600) {
            running.iter().chain(&running).for_each(|member| self.compare_with_peers(*member));
        }
    }

    fn compare_with_peers(&mut self, member: usize) {
        let cluster = self.members[member].run.as_ref().expect("it runs").member.applier().cluster();
        let comparison = self.survey(member, cluster.members(), cluster.conf_state().voters.len());
        let Some(own) = comparison.samples.iter().find(|sample| sample.id == cluster.local_id()) else {
            return;
        };
        let (judgment, divergence) = (comparison.judge(own), &mut self.corruption.divergence);
        let is_wrong = divergence.wrong.contains(&member);
        if is_wrong && judgment.is_confirmed() {
            let agreeing = comparison.samples.iter().filter(|it| it.is_voter && it.hash == own.hash).count();
            ensure!(
                agreeing == comparison.voters,
                Hash,
                "copies of wrong data confirm it for member {member}"
            );
            // No voter has anything else, so this is now the data of the cluster.
            *divergence = Divergence::default();
            return;
        }
        let provenance = divergence.provenances.entry(member).or_default();
        let was_outvoted = provenance.agreement() == Agreement::Outvoted;
        provenance.observe(&judgment);
        ensure!(
            is_wrong || was_outvoted || provenance.agreement() != Agreement::Outvoted,
            Hash,
            "member {member} has correct data, but stops serving it: {comparison:?}"
        );
        if divergence.origin == Some(member) && is_wrong {
            divergence.is_noticed = provenance.divergence.is_some();
        }
    }

    /// What a member learns from those of `members` that it can reach.
    pub(super) fn survey<'a>(
        &self,
        from: usize,
        members: impl Iterator<Item = &'a Member>,
        voters: usize,
    ) -> Comparison {
        let (reached, divergence) = (self.poll_health(from), &self.corruption.divergence);
        let sample = |member: &Member| {
            let at = *self.by_id.get(&member.id)?;
            let health = if at == from { self.health(at)? } else { *reached.get(&member.id)? };
            let (provenance, runs) = (divergence.provenance(at), self.members[at].run.is_some());
            let database = DatabaseReport {
                is_outvoted: provenance.agreement() == Agreement::Outvoted,
                copy_of: provenance.copy_of,
                ..DatabaseReport::default()
            };
            let hash =
                HashKv { hash: divergence.wrong.contains(&at).into(), revision: 1, compact_revision: -1 };
            Some(Sample {
                id: member.id,
                is_voter: !member.is_learner,
                can_send: true,
                health,
                database: runs.then_some(database),
                readings: Vec::new(),
                hash: runs.then_some(hash),
            })
        };
        Comparison { voters, samples: members.filter_map(sample).collect() }
    }

    /// Wrong data may be copied only if no voter with correct data has responded.
    pub(super) fn check_sender(&self, member: usize, sender: &Sample, comparison: &Comparison) {
        let is_wrong = |sample: &Sample| self.corruption.divergence.wrong.contains(&self.by_id[&sample.id]);
        let is_witness =
            |it: &Sample| it.is_voter && it.database.is_some_and(|database| !database.is_outvoted);
        ensure!(
            !is_wrong(sender) || comparison.samples.iter().all(|it| !is_witness(it) || is_wrong(it)),
            Hash,
            "member {member} copies wrong data although a member with correct data has responded"
        );
    }
}
