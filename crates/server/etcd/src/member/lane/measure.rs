//! Metrics and log lines of the member thread about its own work.

use std::sync::Arc;
use std::time::Instant;

use mvcc::{CompactionProgress, Store};
use telemetry::metrics;

use super::Lane;
use crate::member::lines::size_fields;

/// What is measured about compactions.
#[derive(Debug, Default)]
pub(super) struct Compaction {
    /// When the current compaction was requested, and whether it has made a step yet.
    start: Option<(Instant, bool)>,
    /// Records that earlier compactions have removed.
    taken: u64,
}

impl Compaction {
    /// Notes that a compaction was requested.
    pub(super) fn begin(&mut self) {
        self.start.get_or_insert((Instant::now(), false));
    }

    /// Starts over with another store, which has replaced the one before.
    pub(super) fn restart(&mut self, store: &Store) {
        *self = Compaction { start: None, taken: store.counts().compacted };
    }
}

impl Lane {
    /// Measures a compaction step that has just ended.
    pub(super) fn measure_compaction(&mut self, step: Instant, progress: &CompactionProgress) {
        let lane = &self.shared.metrics.lane;
        let (start, has_begun) = self.compaction.start.unwrap_or((step, false));
        let pause = metrics::as_millis(step.elapsed());
        // The first step only compacts the index, the others remove records.
        if has_begun {
            lane.compaction_pause.observe(pause);
        } else {
            lane.index_compaction_pause.observe(pause);
        }
        self.compaction.start = Some((start, true));
        if let CompactionProgress::Finished(revision) = progress {
            lane.compaction_total.observe(metrics::as_millis(start.elapsed()));
            lane.compaction_last.set((self.shared.now().wall_ns / 1_000_000_000) as i64);
            self.compaction.start = None;
            self.compaction_line(*revision, start);
        }
    }

    fn compaction_line(&mut self, revision: i64, asked: Instant) {
        let store = self.member.applier().store();
        let (taken, view) = (store.counts().compacted, store.view());
        let hash = view.compaction_hashes().iter().rev().find(|hash| hash.revision == revision);
        let keys = taken - std::mem::replace(&mut self.compaction.taken, taken);
        let mut fields = vec![
            ("compact-revision", revision.into()),
            ("took", asked.elapsed().into()),
            ("number-of-keys-compacted", keys.into()),
        ];
        if let Some(hash) = hash {
            fields.push(("hash", hash.hash.into()));
        }
        fields.extend(size_fields(self.member.sizes()));
        self.shared.logger.info("finished scheduled compaction", &fields);
        if let Some(hash) = hash {
            self.shared.logger.info(
                "storing new hash",
                &[
                    ("hash", hash.hash.into()),
                    ("revision", hash.revision.into()),
                    ("compact-revision", hash.compact_revision.into()),
                ],
            );
        }
    }

    /// Makes the store track the wanted prefixes. Their first count can take long, so another thread does it.
    pub(super) fn track_prefixes(&mut self) {
        let census = self.member.track_prefixes(&self.tracked);
        self.shared.usage.tracked.store(Arc::new(census.prefixes().to_vec()));
        if !self.tracked.is_empty()
            && let Err(error) = std::thread::Builder::new().name("census".into()).spawn(|| census.run())
        {
            let fields = [("error", error.to_string().into())];
            self.shared.logger.warn("failed to count the keys of limited prefixes", &fields);
        }
    }

    /// Copies the counters that the member keeps itself into the metrics.
    pub(super) fn measure(&self, committed: u64) {
        let (lane, applier) = (&self.shared.metrics.lane, self.member.applier());
        let counts = applier.store().counts();
        lane.proposals_committed.set(committed.cast_signed());
        lane.proposals_applied.set(applier.applied().0.cast_signed());
        lane.proposals_pending.set(self.member.node().waiting() as i64);
        lane.ranges.set(counts.ranges);
        lane.puts.set(counts.puts);
        lane.deletes.set(counts.deletes);
        lane.txns.set(counts.txns);
        lane.put_bytes.set(counts.put_bytes);
        lane.compacted_keys.set(counts.compacted);
    }
}
