//! Collects the revisions and hashes of the members. It uses upstream's route for hashes, so upstream members take part.
//!
//! Each round begins with a linearizable read on every member, so that revisions can be compared although they change. The
//! first round finds a revision, the second gets the hashes at that revision, and the third shows what has happened since.

use std::time::{Duration, Instant};

use ::transport::http::client::Dialer;
use etcdserver::membership::Member;
use etcdserver::repair::compare::{Comparison, Reading, Sample};
use etcdserver::repair::quarantine::Health;
use futures_util::future::{LocalBoxFuture, join_all};
use mvcc::HashKv;
use telemetry::logging::Logger;
use tokio::runtime::Runtime;

use super::call::{self, HashError, PeerHash};
use super::repair::{self, Report};

/// Longest wait for the report of a member.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);
/// Longest wait for the hash of a member, which has to read all its keys.
pub const HASH_TIMEOUT: Duration = Duration::from_secs(60);
/// Requests the hash at whichever revision a member has.
const LATEST: i64 = 0;

/// The member that makes a survey. It may be unable to reach its own peer URL.
pub trait LocalMember {
    /// Its id.
    fn id(&self) -> u64;
    /// What it would report to a peer.
    fn own_report(&self) -> LocalBoxFuture<'_, Report>;
    /// Its current keys.
    fn view(&self) -> mvcc::View;
    /// Where it computes its own hash.
    fn workers(&self) -> &Runtime;
    /// Where it logs.
    fn logger(&self) -> &Logger;
}

/// Who surveys the members.
pub struct Surveyor<'a> {
    pub dialer: &'a Dialer,
    pub cluster_id: u64,
    /// This member, if it runs.
    pub local: Option<&'a dyn LocalMember>,
}

/// The result of a survey.
pub struct Survey {
    pub comparison: Comparison,
    /// For each sample, the peer URL that has responded. It is empty for this member.
    pub urls: Vec<String>,
    /// How long the members took to compute their hashes.
    pub cost: Duration,
}

/// A member that has responded.
struct Respondent {
    url: String,
    sample: Sample,
    round: u8,
    is_current: bool,
    /// Whether it lacked the revision of the last hash that was requested.
    lacks_revision: bool,
    /// The revision of that request.
    requested: i64,
}

impl Respondent {
    fn take_report(&mut self, report: Report) {
        self.is_current = report.database.map_or(report.health == Health::Healthy, |it| it.is_current);
        (self.sample.health, self.sample.can_send) = (report.health, report.can_send);
        if let Some(database) = report.database {
            (self.sample.id, self.sample.database) = (database.member_id, Some(database));
            self.take_revision(database.revision);
        }
    }

    fn take_revision(&mut self, revision: i64) {
        self.sample.readings.push(Reading { round: self.round, revision, is_current: self.is_current });
    }

    fn revision(&self) -> Option<i64> {
        self.sample.readings.last().map(|reading| reading.revision)
    }

    fn has_data(&self) -> bool {
        self.sample.health != Health::Repairing
    }
}

impl Surveyor<'_> {
    /// The report of a member, and the first of its URLs that returns one.
    pub async fn reach(&self, member: &Member) -> Option<(String, Report)> {
        if let Some(local) = self.local.filter(|local| local.id() == member.id) {
            return Some((String::new(), local.own_report().await));
        }
        for url in &member.peer_urls {
            if let Some(report) = repair::report(self.dialer, url, self.cluster_id, REPORT_TIMEOUT).await {
                return Some((url.clone(), report));
            }
        }
        None
    }

    /// Compares these members of a cluster with this number of voters.
    pub async fn survey(&self, members: &[Member], voters: usize) -> Survey {
        let reached = members.iter().map(async |member| {
            let (url, report) = self.reach(member).await?;
            let sample = Sample { id: member.id, is_voter: !member.is_learner, ..Sample::default() };
            let mut respondent = Respondent {
                url,
                sample,
                round: 0,
                is_current: false,
                lacks_revision: false,
                requested: LATEST,
            };
            respondent.take_report(report);
            Some(respondent)
        });
        let mut all: Vec<Respondent> = Vec::new();
        for respondent in join_all(reached).await.into_iter().flatten() {
            // An outdated membership can list two members at one URL.
            if all.iter().all(|known| known.sample.id != respondent.sample.id) {
                all.push(respondent);
            }
        }
        let mut cost = Duration::ZERO;
        if all.iter().filter(|it| it.has_data()).count() > 1 {
            cost = self.collect_hashes(&mut all).await;
        }
        // A sole voter's reads do not wait for entries that only its learners have applied.
        for voter in all.iter_mut().filter(|it| voters == 1 && it.sample.is_voter) {
            voter.sample.readings.iter_mut().for_each(|reading| reading.is_current = false);
        }
        let (urls, samples) = all.into_iter().map(|it| (it.url, it.sample)).unzip();
        Survey { comparison: Comparison { voters, samples }, urls, cost }
    }

    async fn collect_hashes(&self, all: &mut [Respondent]) -> Duration {
        if all.iter().all(|it| it.revision().is_none()) {
            self.hash_all(all.iter_mut(), LATEST).await;
        }
        let newest = all.iter().filter(|it| it.is_current).filter_map(Respondent::revision).max();
        let revision = newest.or(all.iter().filter_map(Respondent::revision).min()).unwrap_or(LATEST);
        // For the revision of a compaction, a member returns the hash that it stored then, which covers other records.
        let is_compacted = |all: &[Respondent], revision: i64| {
            all.iter().filter_map(|it| it.sample.database).any(|it| it.compact_revision >= revision)
        };
        self.next_round(all).await;
        let (began, requested) =
            (Instant::now(), if is_compacted(all, revision) { LATEST } else { revision });
        self.hash_all(all.iter_mut(), requested).await;
        // Members that lack the revision have another history, which they may share.
        let mut others: Vec<&mut Respondent> =
            all.iter_mut().filter(|it| it.lacks_revision && it.is_current).collect();
        self.hash_all(others.iter_mut().map(|it| &mut **it), LATEST).await;
        if let Some(common) = others.iter().filter_map(|it| it.revision()).min() {
            self.hash_all(others.into_iter().filter(|it| it.revision() > Some(common)), common).await;
        }
        let cost = began.elapsed();
        self.next_round(all).await;
        if is_compacted(all, revision) {
            all.iter_mut().filter(|it| it.requested == revision).for_each(|it| it.sample.hash = None);
        }
        // Without any key, upstream's hash depends on how far its compaction has come (`mvcc/src/hash.rs`).
        if all.iter().filter_map(|it| it.sample.database).any(|it| it.keys == 0 && it.compact_revision > 0) {
            all.iter_mut().filter(|it| it.sample.database.is_none()).for_each(|it| it.sample.hash = None);
        }
        cost
    }

    fn as_local(&self, respondent: &Respondent) -> Option<&dyn LocalMember> {
        self.local.filter(|_| respondent.url.is_empty())
    }

    async fn next_round(&self, all: &mut [Respondent]) {
        let polls = all.iter_mut().map(async |it| {
            (it.round, it.is_current) = (it.round + 1, false);
            let report = match self.as_local(it) {
                Some(local) => Some(local.own_report().await),
                None => repair::report(self.dialer, &it.url, self.cluster_id, REPORT_TIMEOUT).await,
            };
            report.into_iter().for_each(|report| it.take_report(report));
        });
        join_all(polls).await;
    }

    /// A member that fails to return a hash has logged why, and is no witness.
    async fn hash_all(&self, respondents: impl Iterator<Item = &mut Respondent>, requested: i64) {
        let requests = respondents.filter(|it| it.has_data()).map(async |it| {
            let response = match self.as_local(it) {
                Some(local) => local_hash(local, requested).await,
                None => call::hashkv(self.dialer, &it.url, self.cluster_id, requested, HASH_TIMEOUT).await,
            };
            it.lacks_revision = matches!(response, Err(HashError::FutureRevision | HashError::Compacted));
            (it.requested, it.sample.hash) = (requested, None);
            if let Ok(PeerHash { current, hash, compact_revision, .. }) = response {
                let revision = if requested == LATEST { current } else { requested };
                it.sample.hash = Some(HashKv { hash, compact_revision, revision });
                it.take_revision(current);
            }
        });
        join_all(requests).await;
    }
}

/// The hash of this member at a revision, as a peer would return it.
pub async fn local_hash(local: &dyn LocalMember, requested: i64) -> Result<PeerHash, HashError> {
    let view = local.view();
    let current = view.revision();
    let error = match local.workers().spawn_blocking(move || view.hash_kv(requested)).await {
        Ok(Ok(HashKv { hash, compact_revision, revision })) => {
            return Ok(PeerHash { current, hash, compact_revision, revision });
        }
        Ok(Err(mvcc::Error::Compacted)) => return Err(HashError::Compacted),
        Ok(Err(mvcc::Error::FutureRevision)) => return Err(HashError::FutureRevision),
        Ok(Err(error)) => error.to_string(),
        Err(error) => error.to_string(),
    };
    local.logger().warn("failed to compare hashes with the other members", &[("error", (&error).into())]);
    Err(HashError::Other(error))
}

/// The revision, key count and hash of each member, for a log message.
pub fn describe(comparison: &Comparison) -> Vec<String> {
    let describe = |sample: &Sample| {
        let facts = [
            sample.readings.last().map(|reading| format!("revision {}", reading.revision)),
            sample.database.map(|database| format!("{} keys", database.keys)),
            sample.hash.map(|hash| format!("hash {} at revision {}", hash.hash, hash.revision)),
            (sample.origin() != sample.id).then(|| format!("a copy of {:x}", sample.origin())),
            Some(sample.health.name().to_owned()),
        ];
        format!("{:x}: {}", sample.id, facts.into_iter().flatten().collect::<Vec<_>>().join(", "))
    };
    comparison.samples.iter().map(describe).collect()
}
