//! Turns the copy of a snapshot into the source's database at the target: its keys, compaction, leases and users.

use cli::text::counted;
use datadir::history::Replay;
use datadir::leases::FALLBACK_TTL;
use datadir::snapshot_db::SnapshotDb;
use gotext::quantity;

use super::point::{self, Pins, Point};
use super::reader::{Reader, Snapshot};
use super::replay::advance;
use super::states::{self, LeaseSources, State};
use super::target::Target;
use super::users::{AuthPolicy, AuthSource};
use super::warn;
use crate::Error;
use crate::clock::precise;
use crate::repository::parts::{Part, PartStatus};

/// How much history the restored database keeps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Compaction {
    /// What the source had at the target, as far as the backup recorded it.
    #[default]
    Recorded,
    /// None: `--compact`.
    Full,
    /// Everything since the compaction in the snapshot: `--keep-history`.
    None,
}

/// What a restored database holds.
#[derive(Debug, Default)]
pub struct Contents {
    /// The number of keys.
    pub keys: usize,
    /// Whether clients must authenticate.
    pub is_auth_enabled: bool,
    /// When the snapshot with the users and roles was taken, in Unix milliseconds.
    pub auth_time: i64,
    /// When the leases were recorded, in Unix milliseconds.
    pub lease_time: i64,
    /// The revision up to which the history is compacted, or 0.
    pub compact_revision: i64,
    /// The peer URLs of the source's members.
    pub peer_urls: Vec<String>,
    /// Selects the same data again.
    pub point: Point,
}

/// Everything that goes into the database besides the changes.
pub(super) struct Rebuild<'a> {
    reader: &'a Reader,
    target: Target<'a>,
    snapshot: &'a Snapshot,
    auth: AuthSource,
    state: Option<State>,
}

impl<'a> Rebuild<'a> {
    /// Reads the state files, and decides where the users come from.
    pub(super) fn new(
        reader: &'a Reader,
        target: Target<'a>,
        snapshot: &'a Snapshot,
        policy: AuthPolicy,
    ) -> Result<Rebuild<'a>, Error> {
        let auth = AuthSource::select(reader, target, snapshot, policy)?;
        let (life, mut bad_files) = (target.timeline, Vec::new());
        let state = states::load(reader, life, &states::candidates(target), None, &mut bad_files);
        for bad in bad_files {
            warn(&format!("{}; leases and compaction come from earlier files", bad.message));
        }
        Ok(Rebuild { reader, target, snapshot, auth, state })
    }

    /// Changes `db`, which is a copy of the snapshot. Without `replay`, its keys stay as they are.
    pub(super) fn apply(
        &self,
        db: &mut SnapshotDb,
        replay: Option<Replay<'_>>,
        compaction: Compaction,
    ) -> Result<Contents, Error> {
        let revision = replay.as_ref().map_or(self.snapshot.revision, |replay| replay.revision);
        let compact_to = match compaction {
            Compaction::Recorded => self.state.as_ref().map_or(0, |state| state.compact_revision),
            Compaction::Full => revision,
            Compaction::None => 0,
        };
        let is_compacted_further = compact_to > db.compact_revision()?;
        advance(self.reader, self.target.timeline, self.snapshot, db, replay, compact_to)?;
        if is_compacted_further {
            db.compact(compact_to)?;
            db.defragment()?;
        }
        let users = self.auth.later.as_ref();
        if let Some(users) = users {
            db.copy_auth(&SnapshotDb::open(users.path())?)?;
        }
        let (life, full, state) = (self.target.timeline, &self.snapshot.full, self.state.as_ref());
        let newest = || life.states.iter().map(|file| file.at).max().unwrap_or(0);
        let until = self.target.pins.map_or_else(newest, |pins| pins.until);
        let unknown_ttls = LeaseSources { life, snapshot: full, state, until }.apply(self.reader, db)?;
        let summary = db.summary(0)?;
        let pins = Pins {
            revision,
            snapshot: full.at,
            auth: users.unwrap_or(self.snapshot).full.at,
            state: state.map_or(0, |state| state.file.at),
            until,
            checksum: point::checksum(&summary, &db.leases()?),
        };
        if self.target.pins.is_some_and(|wanted| wanted.checksum != pins.checksum) {
            return Err(Error::PointDiffers);
        }
        self.auth.warnings.iter().for_each(|warning| warn(warning));
        self.report(revision, unknown_ttls);
        warn_of_quota(db.size(), compaction);
        Ok(Contents {
            keys: summary.keys,
            is_auth_enabled: db.is_auth_enabled()?,
            auth_time: pins.auth,
            lease_time: state.filter(|state| state.supersedes(full)).map_or(full.at, |state| state.file.at),
            compact_revision: summary.compact_revision,
            peer_urls: db.peer_urls()?,
            point: Point { timeline: life.name.clone(), pins, first_revision: None },
        })
    }

    /// Says what the backup lacks.
    fn report(&self, revision: i64, unknown_ttls: usize) {
        let full = &self.snapshot.full;
        let is_recorded = self.target.timeline.states.iter().any(|file| file.at > full.at);
        if revision > self.snapshot.revision && !is_recorded {
            warn(&format!(
                "the backup has no record of leases and compaction after the full snapshot of {}; an earlier release \
                 may have written it. Leases revoked since then are back, and later leases without keys are missing",
                precise(full.at)
            ));
        }
        // A stop of the users is reported with their source.
        let parts = self.target.timeline.parts();
        for problem in parts.iter().filter(|it| it.part != Part::Users).filter_map(PartStatus::problem) {
            warn(&problem);
        }
        if unknown_ttls > 0 {
            let leases = counted(unknown_ttls, "lease");
            warn(&format!(
                "the backup lacks the TTL of {leases}; {FALLBACK_TTL} seconds are granted instead"
            ));
        }
    }
}

fn warn_of_quota(size: u64, compaction: Compaction) {
    if size > datadir::DEFAULT_QUOTA {
        let remedy = if compaction == Compaction::Full { "" } else { ", or restore again with --compact" };
        warn(&format!(
            "the restored database has {}, more than the default quota. Start the members with a larger \
             --quota-backend-bytes{remedy}",
            quantity::bytes(size)
        ));
    }
}
