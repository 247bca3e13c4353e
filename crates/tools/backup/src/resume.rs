//! Decides whether the writer continues the timeline of its cluster or starts a new one.
//!
//! Invariants:
//! - Changes continue where the newest file ends, even if another process wrote that file, and only if the cluster
//!   still has what is in it. A restored cluster has another history, often under the same id and address, so it gets
//!   its own timeline.
//! - Revisions that were compacted before they were saved leave a gap, and a full snapshot follows the gap. The timeline
//!   continues only if the cluster's keys agree with its sample (`sample.rs`).
//! - No private key is needed.

use std::time::Duration;

use api::ErrorCode;
use api::etcdserverpb::{RangeRequest, ResponseHeader};
use api::mvccpb::KeyValue;
use client::{Client, Config, Context};
use keyspace::cluster::is_too_large;
use prost::Message;
use snapcopy::Sha256;

use super::changes::{self, Change, Fingerprint};
use super::checkpoint::{Checkpoint, Origin};
use super::feed::{Begun, Feed, now};
use super::history::{Claim, History, Succession, Verdict, decide};
use super::log::log;
use super::probe::read_at;
use super::sample::{Evidence, Sample};
use super::{Life, Store, encryption, record};
use crate::{Disruption, Error};

/// Range requests grow towards this size, and to at most this many keys.
const PAGE_BYTES: usize = 4 << 20;
const PAGE_KEYS: usize = 500;
/// A response of several keys that exceeds this is not received, and fewer are requested.
const PAGE_BYTES_MAX: usize = 16 << 20;
const PAGE_WAIT: Duration = Duration::from_secs(120);
/// The number of keys among which those of a sample are searched.
const SEARCHED_KEYS: usize = 50_000;

/// A timeline, and a watch that continues it.
pub(super) struct Position {
    pub(super) life: Life,
    pub(super) checkpoint: Checkpoint,
    pub(super) feed: Feed,
    /// What the watch has already delivered.
    pub(super) changes: Vec<Change>,
    /// Everything up to this revision is saved, or in `changes`, or will be in the full snapshot that is due.
    pub(super) revision: i64,
}

/// What the cluster still has of a timeline.
enum Standing {
    /// All that was saved last. The watch continues after it, and has delivered these changes.
    Same(Feed, Vec<Change>),
    /// The revisions to compare are compacted.
    Compacted,
    /// Another history.
    Other,
    /// There is nothing to compare with.
    Unknown,
}

/// What the decision depends on.
pub(super) struct Resume<'a> {
    pub(super) client: &'a Client,
    pub(super) store: &'a Store,
    /// The current state of the cluster.
    pub(super) header: ResponseHeader,
    /// Whether new files are encrypted.
    pub(super) encrypted: bool,
}

impl Resume<'_> {
    /// Continues the cluster's timeline if the cluster still has that history, and otherwise starts one. `histories`
    /// describe `timelines`.
    pub(super) async fn position(
        &self,
        mut timelines: Vec<(Life, Checkpoint)>,
        histories: &[History],
    ) -> Result<Position, Error> {
        let (until, cluster) = (self.header.revision, self.header.cluster_id);
        // The newest timeline has the last name, even after a clock was set back.
        let begun_at = timelines.last().map_or(0, |(life, _)| life.begun() + 1).max(now());
        let newest_sample = timelines.last().and_then(|(_, checkpoint)| checkpoint.sample.clone());
        let decision = decide(histories, Claim::Cluster(cluster));
        if matches!(decision.verdict, Verdict::Replaced | Verdict::Contested) {
            log(RIVAL_WARNING);
        }
        let (mut with_gap, mut evidence) = (None, Evidence::None);
        if let Some((mut life, checkpoint)) = decision.claimed.map(|nth| timelines.swap_remove(nth)) {
            match self.standing(&mut life, &checkpoint).await? {
                Standing::Same(feed, changes) => {
                    let revision = changes.last().map_or(life.followed(), Change::revision);
                    return Ok(Position { life, checkpoint, feed, changes, revision });
                }
                Standing::Compacted => evidence = self.compare_keys(&life, &checkpoint).await?,
                Standing::Other => evidence = Evidence::Differs,
                Standing::Unknown => {}
            }
            with_gap = (evidence == Evidence::Continues).then_some((life, checkpoint));
        }
        // The watch starts at the current revision, not after it, so that the next run has something to compare.
        let is_compacted =
            until > 1 && read_at(self.client, until - 1).await.map_err(Error::Request)?.is_none();
        let just_compacted = || Error::Disrupted(Disruption::Compacted);
        let Begun::Changes(feed, changes) = Feed::begin_at_present(self.client, until, is_compacted).await?
        else {
            return Err(just_compacted());
        };
        let has_first_change = changes.first().is_some_and(|change| change.revision() == until);
        let revision = changes.last().map_or(until, Change::revision);
        if let Some((life, mut checkpoint)) = with_gap.filter(|_| has_first_change) {
            let last = life.followed();
            log(&if last + 1 < until {
                format!(
                    "revisions after {last} were compacted before they were saved; taking a full snapshot"
                )
            } else {
                format!("revision {last} is compacted, so it cannot be compared; taking a full snapshot")
            });
            // A sample does not cover every key, so a restore must not depend on the earlier files.
            checkpoint.snapshot_needed = until;
            return Ok(Position { life, checkpoint, feed, changes, revision });
        }
        let own = decision.claimed.map(|nth| &histories[nth]);
        let differing = own.filter(|_| evidence == Evidence::Differs).map(|own| &own.name[..]);
        let mut succession = Succession::new(histories, cluster, until, differing);
        if let Some(sample) = newest_sample {
            succession.is_unrelated = sample.is_unrelated_to(&self.first_keys().await?);
        }
        let mut checkpoint = Checkpoint { succession: Some(succession), ..Checkpoint::default() };
        if until > 1 && !has_first_change {
            checkpoint.origin = Some(self.origin(until).await?.ok_or_else(just_compacted)?);
        }
        let life = Life { encrypted: self.encrypted, ..Life::new(begun_at, self.header.cluster_id) };
        if let Some(previous) = own.or(histories.last()) {
            log_new_timeline(&life, previous, evidence);
        }
        Ok(Position { life, checkpoint, feed, changes, revision })
    }

    /// Compares the cluster's keys with those that the timeline has sampled, or else changed last.
    async fn compare_keys(&self, life: &Life, checkpoint: &Checkpoint) -> Result<Evidence, Error> {
        let recorded = checkpoint.sample.as_ref().filter(|sample| sample.is_usable_at(life.last()));
        let sample = match (recorded, life.changes.iter().max_by_key(|changes| changes.last)) {
            (Some(sample), _) => sample.clone(),
            (None, Some(newest)) if !life.encrypted => {
                let bytes = self.store.read(&life.path(&newest.name())).await?;
                Sample::of_changes(&changes::read(&bytes).unwrap_or_default())
            }
            // An empty store is the beginning of every history.
            _ if life.last() <= 1 => return Ok(Evidence::Continues),
            _ => return Ok(Evidence::None),
        };
        Ok(sample.judge(&self.first_keys().await?))
    }

    /// The keys among which those of a sample are searched.
    async fn first_keys(&self) -> Result<Vec<KeyValue>, Error> {
        let (mut kvs, request) = (Vec::new(), RangeRequest { keys_only: true, ..Default::default() });
        let collect = |page: &[KeyValue]| {
            kvs.extend_from_slice(page);
            kvs.len() < SEARCHED_KEYS
        };
        self.scan(request, collect).await.map_err(Error::Request)?;
        Ok(kvs)
    }

    /// Compares the end of a timeline with the same revisions in the cluster.
    async fn standing(&self, life: &mut Life, checkpoint: &Checkpoint) -> Result<Standing, Error> {
        let header = &self.header;
        let term = life.changes.iter().map(|changes| changes.term).max().unwrap_or(0);
        let is_behind = life.last() > header.revision || term > header.raft_term;
        if is_behind {
            return Ok(Standing::Other);
        }
        if life.encrypted != self.encrypted {
            return Ok(Standing::Unknown);
        }
        let mut saved = self.last_saved(life).await?;
        if saved.is_empty() && life.last() > 1 {
            let Some(origin) = checkpoint.origin.as_ref().filter(|origin| origin.revision == life.last())
            else {
                return Ok(Standing::Unknown);
            };
            match self.origin(origin.revision).await? {
                Some(found) if found == *origin => {}
                Some(_) => return Ok(Standing::Other),
                None => return Ok(Standing::Compacted),
            }
        }
        loop {
            let from = saved.first().map_or(life.followed() + 1, |saved| saved.revision);
            // Only a response reveals that the revision is compacted.
            let count = saved.len().max(usize::from(from <= header.revision));
            match Feed::begin(self.client, from, count, header.revision).await? {
                Begun::Changes(_, changes) if !are_same(&changes, &saved) => return Ok(Standing::Other),
                Begun::Changes(feed, mut changes) if changes.len() >= saved.len() => {
                    return Ok(Standing::Same(feed, changes.split_off(saved.len())));
                }
                // Later revisions exist, so silence says nothing about the history.
                Begun::Changes(..) if life.followed() < header.revision => {
                    return Err(Error::Disrupted(Disruption::WatchSilent));
                }
                Begun::Changes(..) => return Ok(Standing::Unknown),
                Begun::Compacted(oldest) => {
                    let count = saved.len();
                    saved.retain(|saved| saved.revision >= oldest);
                    if saved.is_empty() || saved.len() == count {
                        return Ok(Standing::Compacted);
                    }
                }
            }
        }
    }

    /// The fingerprints in the newest intact change file. Corrupt files are dropped from `life`, so that their
    /// revisions are saved again.
    async fn last_saved(&self, life: &mut Life) -> Result<Vec<Fingerprint>, Error> {
        while let Some(newest) = life.changes.iter().max_by_key(|changes| changes.last).cloned() {
            let file = life.path(&newest.name());
            let saved = if life.encrypted {
                encryption::fingerprints(&self.store.head(&file).await?)
            } else {
                let changes = changes::read(&self.store.read(&file).await?).unwrap_or_default();
                changes.iter().map(Fingerprint::of).collect()
            };
            if saved.last().is_some_and(|saved| saved.revision == newest.last) {
                return Ok(saved);
            }
            log(&format!("{file} is corrupt; saving its revisions again"));
            life.changes.retain(|changes| *changes != newest);
        }
        Ok(Vec::new())
    }

    /// Hashes the keyspace at a revision; `None` if that is compacted. `HashKV` does not serve here, because its
    /// result changes with compaction.
    async fn origin(&self, revision: i64) -> Result<Option<Origin>, Error> {
        let mut hash = Sha256::default();
        let add = |page: &[KeyValue]| {
            page.iter().for_each(|kv| hash.update(kv.encode_length_delimited_to_vec()));
            true
        };
        match self.scan(RangeRequest { revision, ..Default::default() }, add).await {
            Ok(()) => Ok(Some(Origin { revision, sha256: record::hex(hash) })),
            Err(error) if error.is(ErrorCode::Compacted) => Ok(None),
            Err(error) => Err(Error::Request(error)),
        }
    }

    /// Reads the keyspace in pages with the options of `request`, for as long as `visit` returns true.
    async fn scan(
        &self,
        request: RangeRequest,
        mut visit: impl FnMut(&[KeyValue]) -> bool,
    ) -> Result<(), client::Error> {
        let config = Config { max_answer_bytes: PAGE_BYTES_MAX, log: None, ..self.client.config().clone() };
        let bounded = Client::connect(config).await?;
        let (mut key, mut limit) = (vec![0], 1_usize);
        loop {
            let range_end = "\0".into();
            let request =
                RangeRequest { key: key.clone().into(), range_end, limit: limit as i64, ..request.clone() };
            let client = if limit > 1 { &bounded } else { self.client };
            let page = match client.call(request, Context::timeout(PAGE_WAIT)).await {
                Err(error) if limit > 1 && is_too_large(&error) => {
                    limit = limit.div_ceil(8);
                    continue;
                }
                page => page?,
            };
            limit = (limit * PAGE_BYTES / page.encoded_len().max(1)).clamp(1, PAGE_KEYS.min(limit * 2));
            let wants_more = visit(&page.kvs);
            match page.kvs.last().filter(|_| page.more && wants_more) {
                Some(last) => key = [&last.key[..], &[0]].concat(),
                None => return Ok(()),
            }
        }
    }
}

const RIVAL_WARNING: &str = "Warning: another cluster has also written to this repository since this cluster's backup \
     began. If that one has replaced this cluster, stop this cluster and its backup. Otherwise give each cluster its \
     own directory or prefix";

fn log_new_timeline(life: &Life, previous: &History, evidence: Evidence) {
    let cause = if previous.cluster != life.cluster {
        format!(
            "the cluster id differs: {:x}, not {:x}; unless this cluster replaces that one, give it its own \
             directory or prefix",
            life.cluster, previous.cluster
        )
    } else if evidence == Evidence::Differs {
        "Warning: it was restored or has started empty; the old timeline is kept".to_owned()
    } else {
        "Warning: its history cannot be compared, so it may have been restored or have started empty; the old \
         timeline is kept"
            .to_owned()
    };
    log(&format!(
        "starting timeline {}: the cluster does not continue {} ({cause})",
        life.name, previous.name
    ));
}

/// Whether changes are those that were saved, as far as both go.
fn are_same(changes: &[Change], saved: &[Fingerprint]) -> bool {
    changes.iter().zip(saved).all(|(change, saved)| Fingerprint::of(change) == *saved)
}
