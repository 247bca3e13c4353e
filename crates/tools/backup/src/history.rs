//! Decides which history is meant. `backup`, `restore`, `standby` and `setup` all call [`decide`], which does no I/O.
//!
//! A timeline is live until a later one replaces it. Normally only the newest is live. If a cluster goes on after it
//! was replaced, or comes back, several are, and only the operator knows which one the clients use.
//!
//! Invariants:
//! - The newest timeline is always live.
//! - A timeline that has gained revisions since another cluster's timeline began is not replaced by that one.
//! - Clocks decide only for timelines of earlier releases, which have no [`Succession`], and for idle clusters.

use serde::{Deserialize, Serialize};

use crate::checkpoint::Checkpoint;
use crate::{Life, cluster_of};

/// A timeline records this many of the timelines before it.
const PREDECESSORS_MAX: usize = 16;
/// A replaced cluster that is running but idle stays a candidate until its successor has outlasted it by this much,
/// which is twice the longest interval between polls.
const OUTLAST_MS: i64 = 60_000;

/// What the repository records about one timeline.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    /// The name of the timeline.
    pub name: String,
    /// The cluster ID.
    pub cluster: u64,
    /// The newest revision that it is known to have reached.
    pub last_revision: i64,
    first_revision: i64,
    begun_ms: i64,
    /// When its newest snapshot or change file was written.
    written_ms: i64,
    /// When its writer last recorded that the cluster was running.
    polled_ms: i64,
    succession: Option<Succession>,
}

/// What the repository held when a timeline began.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Succession {
    first_revision: i64,
    /// Oldest first. It includes timelines that have expired since.
    pub(crate) predecessors: Vec<Mark>,
    /// Whether the cluster had none of the keys that the last predecessor had sampled.
    #[serde(default)]
    pub(crate) is_unrelated: bool,
}

/// How far a timeline had come at some moment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    pub(crate) timeline: String,
    revision: i64,
    polled_ms: i64,
    /// Whether the cluster that began the later timeline is proven to have another history.
    #[serde(default)]
    pub(crate) differs: bool,
}

/// What a host records about the restore that created its cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Provenance {
    /// The kind of source and the flags that selected its state, without its location.
    pub selectors: String,
    /// Every history that the source had.
    pub histories: Vec<Mark>,
}

/// A request to restore, on a host that has restored before.
#[derive(Clone, Copy, Debug)]
pub struct Repetition<'a> {
    /// Earlier releases recorded none.
    pub provenance: Option<&'a Provenance>,
    /// The IDs that the restored cluster has had.
    pub clusters: &'a [u64],
    /// The revision at which it started, which is above all that its source had.
    pub first_revision: i64,
    /// As in [`Provenance`], for this request.
    pub selectors: &'a str,
    /// Whether they select a state that later revisions do not change.
    pub is_pinned: bool,
    /// Whether the location and the flags are those of the earlier command.
    pub is_same_command: bool,
    /// Whether the source is a standby that has not been promoted.
    pub is_unused_standby: bool,
}

/// Which history a command wants.
#[derive(Clone, Copy, Debug)]
pub enum Claim<'a> {
    /// A restore or a new standby: the one that the clients used last.
    Latest,
    /// A backup: that of this cluster. The writer still has to compare the data.
    Cluster(u64),
    /// A standby: this timeline.
    Timeline(&'a str),
    /// `setup`: the one that this host has restored.
    Restored(Repetition<'a>),
}

/// Whether the claimed history is the one that counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// It is, and there is no other candidate.
    Live,
    /// It is one of several candidates.
    Contested,
    /// Another one has replaced it.
    Replaced,
    /// The records do not show it.
    Unknown,
}

/// The result of [`decide`]. Numbers are indexes into its histories.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decision {
    /// Whether a command may go ahead.
    pub verdict: Verdict,
    /// The claimed history, if it is there.
    pub claimed: Option<usize>,
    /// Those that nothing has replaced, oldest first.
    pub live: Vec<usize>,
}

impl History {
    pub(crate) fn of(life: &Life, checkpoint: Option<&Checkpoint>) -> History {
        History {
            name: life.name.clone(),
            cluster: life.cluster,
            last_revision: life.last().max(checkpoint.map_or(0, |checkpoint| checkpoint.revision)),
            first_revision: life.first(),
            begun_ms: life.begun(),
            written_ms: life.written(),
            polled_ms: checkpoint.map_or(0, |checkpoint| checkpoint.time_ms),
            succession: checkpoint.and_then(|checkpoint| checkpoint.succession.clone()),
        }
    }

    /// The history in a standby or a snapshot file.
    pub fn single(name: String, cluster: u64, last_revision: i64) -> History {
        History { name, cluster, last_revision, ..History::default() }
    }

    /// How far it has come.
    pub fn mark(&self) -> Mark {
        let (timeline, revision) = (self.name.clone(), self.last_revision);
        Mark { timeline, revision, polled_ms: self.polled_ms, differs: false }
    }

    fn predecessors(&self) -> &[Mark] {
        self.succession.as_ref().map_or(&[], |succession| &succession.predecessors)
    }

    fn mark_of(&self, name: &str) -> Option<&Mark> {
        self.predecessors().iter().find(|mark| mark.timeline == name)
    }
}

impl Succession {
    /// For a timeline that `cluster` begins at `revision`. `differing` names a timeline with the same cluster ID whose
    /// data the cluster does not have.
    pub(crate) fn new(
        histories: &[History],
        cluster: u64,
        revision: i64,
        differing: Option<&str>,
    ) -> Succession {
        let inherited = histories.last().map_or(&[][..], History::predecessors).iter();
        let expired = inherited.filter(|mark| histories.iter().all(|history| history.name != mark.timeline));
        let mut predecessors: Vec<Mark> =
            expired.cloned().chain(histories.iter().map(History::mark)).collect();
        for mark in &mut predecessors {
            mark.differs = cluster_of(&mark.timeline) != Some(cluster) || differing == Some(&mark.timeline);
        }
        predecessors.sort_by(|one, other| one.timeline.cmp(&other.timeline));
        predecessors.drain(..predecessors.len().saturating_sub(PREDECESSORS_MAX));
        Succession { first_revision: revision, predecessors, is_unrelated: false }
    }

    /// Whether this timeline began directly after `earlier`, and with other data.
    pub(crate) fn is_unrelated_to(&self, earlier: &str) -> bool {
        self.is_unrelated && self.predecessors.last().is_some_and(|mark| mark.timeline == earlier)
    }
}

/// Judges a claim. `histories` are in the order of their names.
pub fn decide(histories: &[History], claim: Claim<'_>) -> Decision {
    let is_live = |old: &usize| !(old + 1..histories.len()).any(|new| replaces(histories, *old, new));
    let live: Vec<usize> = (0..histories.len()).filter(is_live).collect();
    let claimed = match claim {
        Claim::Latest => live.last().copied(),
        Claim::Cluster(id) => histories.iter().rposition(|history| history.cluster == id),
        Claim::Timeline(name) => histories.iter().position(|history| history.name == name),
        Claim::Restored(request) => {
            return Decision { verdict: repeats(histories, request), claimed: None, live };
        }
    };
    let verdict = match (claimed, claim) {
        (Some(claimed), _) if live == [claimed] => Verdict::Live,
        (Some(claimed), _) if live.contains(&claimed) => Verdict::Contested,
        (Some(_), _) => Verdict::Replaced,
        (None, Claim::Timeline(name)) if histories.iter().any(|history| follows(history, name)) => {
            Verdict::Replaced
        }
        (None, _) => Verdict::Unknown,
    };
    Decision { verdict, claimed, live }
}

/// Whether a history came after a timeline that is no longer there.
fn follows(history: &History, name: &str) -> bool {
    history.mark_of(name).is_some() || (cluster_of(name) == Some(history.cluster) && *history.name > *name)
}

fn replaces(histories: &[History], old: usize, new: usize) -> bool {
    let (earlier, later) = (&histories[old], &histories[new]);
    if earlier.cluster == later.cluster {
        // Two writers can save one cluster in two timelines, so growth alone proves no second cluster.
        let mark = later.mark_of(&earlier.name).filter(|mark| mark.differs);
        return mark.is_none_or(|mark| earlier.last_revision <= mark.revision);
    }
    // The later cluster may have begun several timelines, and has run beside the earlier one since the first.
    let first = histories[old..new].iter().find(|history| history.cluster == later.cluster).unwrap_or(later);
    let has_ended = match first.mark_of(&earlier.name) {
        Some(mark) => {
            let is_outlasted = later.written_ms.max(later.polled_ms) > earlier.polled_ms + OUTLAST_MS;
            earlier.last_revision <= mark.revision && (earlier.polled_ms == mark.polled_ms || is_outlasted)
        }
        None => earlier.written_ms <= first.begun_ms,
    };
    // A cluster ID that was here before belongs to a failback only if the cluster has the revisions in between.
    let was_here = |name: &str| *name < *earlier.name && cluster_of(name) == Some(later.cluster);
    let has_returned = histories.iter().any(|history| was_here(&history.name))
        || first.predecessors().iter().any(|mark| was_here(&mark.timeline));
    let start = first.succession.as_ref().map_or(first.first_revision, |it| it.first_revision);
    has_ended && (!has_returned || start >= earlier.last_revision) && !predates(first, &histories[..=old])
}

/// Whether a cluster has keys of the earlier timelines, but a revision from before all of them. It was then not restored
/// from this repository, and may be the cluster that they have replaced.
fn predates(later: &History, earlier: &[History]) -> bool {
    let Some(own) = later.succession.as_ref().filter(|own| !own.is_unrelated) else { return false };
    let is_present = |mark: &Mark| earlier.iter().any(|history| history.name == mark.timeline);
    let began_after = |history: &History| {
        let succession = history.succession.as_ref();
        succession.is_some_and(|it| {
            it.first_revision > own.first_revision && it.predecessors.iter().all(is_present)
        })
    };
    earlier.iter().all(began_after)
}

/// A source is the one that was restored if it has gained nothing but the restored cluster's own history.
fn repeats(histories: &[History], request: Repetition<'_>) -> Verdict {
    let mut others = histories.iter().filter(|history| !request.clusters.contains(&history.cluster));
    let Some(provenance) = request.provenance else {
        let is_newer =
            |history: &History| request.is_unused_standby || history.last_revision >= request.first_revision;
        let is_other = !request.is_same_command || others.any(is_newer);
        return if is_other { Verdict::Replaced } else { Verdict::Unknown };
    };
    let recorded = |history: &History| provenance.histories.iter().find(|mark| mark.timeline == history.name);
    let is_unchanged = |history: &History| {
        recorded(history).is_some_and(|mark| request.is_pinned || history.last_revision == mark.revision)
    };
    if provenance.selectors != request.selectors || !others.all(is_unchanged) {
        Verdict::Replaced
    } else if histories.iter().any(|history| recorded(history).is_some()) {
        Verdict::Live
    } else if !request.is_same_command || (request.is_unused_standby && histories.is_empty()) {
        Verdict::Replaced
    } else if histories.is_empty() {
        Verdict::Unknown
    } else {
        // The retention has deleted what was restored.
        Verdict::Live
    }
}

#[cfg(test)]
mod tests;
