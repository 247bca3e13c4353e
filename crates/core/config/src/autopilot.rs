//! What a member may do by itself that changes the membership or discards history.

use std::time::Duration;

use super::raw::RawConfig;

/// `--autopilot` and the flags that belong to it.
#[derive(Clone, Debug)]
pub struct Autopilot {
    /// `--autopilot`.
    pub is_enabled: bool,
    /// Whether joins and replacements are accepted without a verified peer client certificate.
    pub allow_insecure: bool,
    /// Peer URLs of the cluster that a member without data joins.
    pub join: Vec<String>,
    /// For how long a learner must keep up with the leader before it is promoted.
    pub promote_after: Duration,
    /// How many members of the cluster may be replaced within an hour.
    pub replacements_per_hour: u64,
    /// The flags that were given, but have no effect because `--autopilot` is off.
    pub ignored_flags: Vec<String>,
}

const DEPENDENT_FLAGS: [&str; 4] = [
    "autopilot-allow-insecure",
    "autopilot-compaction",
    "autopilot-min-history",
    "autopilot-replacements-per-hour",
];

impl Autopilot {
    pub(super) fn of(raw: &RawConfig) -> Autopilot {
        let is_enabled = raw.is_on("autopilot");
        let ignored = DEPENDENT_FLAGS.iter().filter(|flag| !is_enabled && raw.is_set(flag));
        Autopilot {
            is_enabled,
            ignored_flags: ignored.map(|flag| format!("--{flag}")).collect(),
            allow_insecure: raw.is_on("autopilot-allow-insecure"),
            join: super::urls(raw, "join").iter().map(ToString::to_string).collect(),
            promote_after: raw.duration("autopilot-promote-after"),
            replacements_per_hour: raw.uint("autopilot-replacements-per-hour"),
        }
    }

    /// Whether this member finds its place in a cluster by itself.
    #[must_use]
    pub fn manages_membership(&self) -> bool {
        self.is_enabled || !self.join.is_empty()
    }
}
