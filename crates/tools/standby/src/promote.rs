//! Promotes a standby to a cluster of one member. Only an operator does that, because only stopping the old members
//! prevents two clusters.
//!
//! Invariants:
//! - The new cluster has another id, and starts above every revision that the repository is known to have had.
//! - The standby's database is removed only after the data directory is complete, and a second attempt never replaces
//!   that directory.
//! - A database that differs from its checksums is never promoted.
//! - Data that the repository is known to have is left behind only with `is_forced`, and a repository stays unread only
//!   with `is_offline`.

use std::path::Path;
use std::time::Duration;

use backup::clock::shown;
use backup::repository::parts::PartStatus;
use backup::restore::data_dir::AuthPolicy;
use backup::restore::reader::Reader;
use backup::restore::{choice, warn};
use backup::{Extent, Timeline};
use cli::text::counted;
use datadir::database::OpenError;
use datadir::restore::Request;
use datadir::snapshot_db::SnapshotDb;
use datadir::target::Target;
use etcdserver::bootstrap::{Founding, check_founding};

use crate::directory::{self, Directory, absolute, remove, remove_database};
use crate::replica::{Replica, is_newer};
use crate::staging::{Staging, Transfer};
use crate::state::{Stage, State};
use crate::{Error, Phase, Position, ProblemKind, Status};

/// How long the repository may take to respond before it is taken for unreachable.
const REPOSITORY_WAIT: Duration = Duration::from_secs(30);

/// The operator's decisions.
#[derive(Clone, Copy, Debug, Default)]
pub struct PromoteOptions {
    /// Do not read the repository.
    pub is_offline: bool,
    /// Promote although the data is known to be outdated, or its hash was wrong.
    pub is_forced: bool,
    /// Whether users may be outdated, or authentication disabled although the source had it enabled.
    pub auth: AuthPolicy,
}

/// The result of a promotion.
#[derive(Clone, Debug)]
pub struct Promoted {
    /// The source's data that the new cluster has.
    pub position: Position,
    /// The revision at which it starts. All earlier ones are compacted.
    pub first_revision: i64,
}

/// The status of a standby that can be promoted, as far as is known. Changes nothing, and leaves the follower running.
pub fn check(dir: &Path, options: PromoteOptions) -> Result<Status, Error> {
    let (mut state, is_in_use) = (directory::read_state(dir)?, directory::is_in_use(dir));
    let status = Status::of(&state, is_in_use);
    if !is_in_use && !options.is_offline {
        // Nobody has retried since, and the promotion will.
        state.forget_transient_problems();
        // The operator may have marked the standby's timeline. If the repository cannot show that, the promotion fails later.
        state.problems.remove(&ProblemKind::NewTimeline);
        state.is_source_auth_enabled = false;
    } else if !options.is_offline && state.has(ProblemKind::Changes) && has_newer_snapshot(&state) {
        // The follower has not restored it yet. The promotion does, and fails if the gap remains.
        state.problems.remove(&ProblemKind::Changes);
    }
    // Only the promotion's own attempt shows whether it can read the repository, and finds newer users.
    if options.is_offline { approve(&state, options) } else { approve_data(&state, options) }?;
    Ok(status)
}

fn list_timelines(state: &State) -> Result<Vec<Timeline>, Error> {
    state.source.list_within(REPOSITORY_WAIT, std::env::temp_dir(), Reader::timelines)
}

/// Whether the repository is known to have a later full snapshot than the one that the database was built from.
fn has_newer_snapshot(state: &State) -> bool {
    let timelines = list_timelines(state).unwrap_or_default();
    let own = timelines.iter().find(|timeline| Some(&timeline.name) == state.timeline.as_ref());
    own.and_then(|own| own.full.last()).is_some_and(|newest| is_newer(newest, state.snapshot.as_ref()))
}

/// The histories that began in a standby's repository after the one that it holds. Changes nothing.
pub fn later_histories(dir: &Path) -> Result<Vec<Extent>, Error> {
    let state = directory::read_state(dir)?;
    Ok(list_timelines(&state)?.iter().filter(|timeline| state.precedes(timeline)).map(Extent::of).collect())
}

/// What a standby's repository has of some timelines.
pub struct Comparison {
    /// A line for each, with its keys and what choosing it discards.
    pub text: String,
    /// The names of those that can be restored up to their end.
    pub restorable: Vec<String>,
}

/// Reads these timelines in a standby's repository.
pub fn compare(status: &Status, names: Vec<String>) -> Result<Comparison, Error> {
    status.source.list_within(REPOSITORY_WAIT, std::env::temp_dir(), move |reader| {
        let timelines = reader.timelines()?;
        let histories = names.iter().map(|name| choice::current(reader, &timelines, Some(name)));
        let histories = histories.collect::<Result<Vec<_>, _>>()?;
        let restorable = histories.iter().filter(|it| it.can_restore(it.latest_revision()));
        let restorable = restorable.map(|it| it.name.clone()).collect();
        Ok(Comparison { text: choice::compare(reader, &histories), restorable })
    })
}

/// Checks the new cluster's configuration and directories before the follower is stopped.
pub fn check_request(dir: &Path, request: &Request) -> Result<(), Error> {
    founding(&directory::read_state(dir)?, request).map(drop)
}

/// Does everything that can reject a promotion: stops the follower, which may be waiting for a lost repository, verifies
/// the database, and applies what remains. A promotion that follows at once can be offline. A dry run only pauses the
/// follower, and applies nothing. Returns the peer URLs of the source's members.
pub fn prepare(dir: &Path, options: PromoteOptions, is_dry_run: bool) -> Result<Vec<String>, Error> {
    let is_following = check(dir, options)?.phase == Phase::Following;
    let _paused = is_dry_run.then(|| directory::pause_follower(dir)).transpose()?;
    let mut stopped = (!is_dry_run || !is_following).then(|| Directory::for_promotion(dir)).transpose()?;
    let mut state = directory::read_state(dir)?;
    verify_database(dir, &state)?;
    if let Some(directory) = stopped.take_if(|_| matches!(state.stage, Stage::Standby) && !options.is_offline)
    {
        let read = if is_dry_run { inspect } else { catch_up };
        let (directory, current) = read(directory, state)?;
        (stopped, state) = (Some(directory), current);
        approve(&state, options)?;
    }
    let _stopped = stopped;
    match state.stage {
        Stage::Standby => Ok(SnapshotDb::open(&dir.join(directory::DATABASE))?.peer_urls()?),
        Stage::Promoting(_) | Stage::Promoted(_) => Ok(Vec::new()),
    }
}

/// Applies what the repository has, if it responds in time.
fn catch_up(directory: Directory, state: State) -> Result<(Directory, State), Error> {
    directory.clean()?;
    let source = state.source.clone();
    let mut replica = Replica::new(directory, state, source);
    let listing = replica.list_within(REPOSITORY_WAIT);
    replica.catch_up(listing);
    replica.close()
}

/// The state that a listing of the repository would lead to. Nothing is saved.
fn inspect(directory: Directory, mut state: State) -> Result<(Directory, State), Error> {
    state.forget_transient_problems();
    let source = state.source.clone();
    let mut replica = Replica::new(directory, state, source);
    let listing = replica.list_within(REPOSITORY_WAIT);
    replica.inspect(listing);
    // The real run may still find a snapshot with the users.
    replica.state.position.iter_mut().for_each(|position| position.has_outdated_users = false);
    replica.state.is_source_auth_enabled = false;
    Ok((replica.directory, replica.state))
}

fn verify_database(dir: &Path, state: &State) -> Result<(), Error> {
    match &state.stage {
        // The database is a member's by now.
        Stage::Promoting(staging) if staging.is_published()? => return Ok(()),
        Stage::Promoted(_) => return Ok(()),
        Stage::Standby | Stage::Promoting(_) => {}
    }
    match datadir::database::verify(&dir.join(directory::DATABASE), &dir.join(directory::CHECKSUMS)) {
        Ok(Some(rescan)) => warn(&format!(
            "only the structure of {} was verified, because {}",
            counted(rescan.pages as usize, "page"),
            rescan.reason
        )),
        Ok(None) => {}
        Err(error @ OpenError::InUse(_)) => return Err(cli::Exit::from(error).into()),
        Err(error) => {
            let (cause, repository) = (error.to_string(), state.source.repository.clone());
            return Err(Error::Unusable { cause, repository });
        }
    }
    Ok(())
}

/// Stops the follower, applies what remains, and moves the database into the data directory of `request`, whose `bump`
/// is added to the highest revision of any timeline. After a failure or a crash, another call completes the promotion.
pub fn promote(dir: &Path, request: &Request, options: PromoteOptions) -> Result<Promoted, Error> {
    check(dir, options)?;
    let founding = founding(&directory::read_state(dir)?, request)?;
    let mut directory = Directory::for_promotion(dir)?;
    let mut state = directory.state()?;
    directory.clean()?;
    verify_database(dir, &state)?;
    match state.stage.clone() {
        Stage::Standby if options.is_offline => {}
        Stage::Standby => (directory, state) = catch_up(directory, state)?,
        Stage::Promoting(staging) if staging.is_published()? => {
            let promoted = complete(&directory, state, &staging)?;
            let is_same = absolute(&request.config.data_dir)? == staging.data_dir;
            return if is_same { Ok(promoted) } else { Err(Error::Promoted(staging.data_dir)) };
        }
        Stage::Promoting(staging)
            if staging.has_member() && absolute(&request.config.data_dir)? == staging.data_dir =>
        {
            return Err(Error::StartedEarly(staging.data_dir));
        }
        Stage::Promoting(staging) => staging.discard(&directory.database())?,
        Stage::Promoted(data_dir) => return Err(Error::Promoted(data_dir)),
    }
    approve(&state, options)?;
    datadir::restore::check_request(request)?;
    let staging = Staging::new(&request.config, first_revision(&directory, &mut state, request.bump)?)?;
    stage(&directory, &mut state, &staging, &founding)?;
    complete(&directory, state, &staging)
}

/// The decision once nothing more will be applied.
fn approve(state: &State, options: PromoteOptions) -> Result<(), Error> {
    let (Stage::Standby, Some(position)) = (&state.stage, &state.position) else {
        return approve_data(state, options);
    };
    if let Some(cause) = state.problems.get(&ProblemKind::Repository).filter(|_| !options.is_offline) {
        return Err(Error::RepositoryUnread { cause: cause.clone(), listed_ms: state.listed_ms });
    }
    approve_data(state, options)?;
    if position.has_outdated_users && options.auth == AuthPolicy::Strict && !options.is_forced {
        let cause = "the source may have changed them since".into();
        return Err(backup::Error::OutdatedUsers { as_of_ms: position.users_time_ms, cause }.into());
    }
    Ok(())
}

fn approve_data(state: &State, options: PromoteOptions) -> Result<(), Error> {
    match &state.stage {
        Stage::Standby => {}
        Stage::Promoting(_) => return Ok(()),
        Stage::Promoted(data_dir) => return Err(Error::Promoted(data_dir.clone())),
    }
    let position = state.position.as_ref().ok_or_else(|| Error::NoData(state.problems().next()))?;
    // A disaster may well have taken the repository too. One that responds without the timeline may have newer data.
    let is_lost = state.has(ProblemKind::Repository);
    let is_expected =
        |kind| is_lost && matches!(kind, ProblemKind::Repository | ProblemKind::ForeignRepository);
    if let Some(problem) = state.problems().find(|problem| !is_expected(problem.kind) && !options.is_forced) {
        return Err(Error::Unsafe(problem));
    }
    if state.is_source_auth_enabled && !position.is_auth_enabled && options.auth != AuthPolicy::AllowDisabled
    {
        return Err(Error::AuthNotSaved);
    }
    Ok(())
}

fn founding(state: &State, request: &Request) -> Result<Founding, Error> {
    let founding = check_founding(&request.config).map_err(cli::Exit::error)?;
    if founding.members.len() > 1 {
        return Err(Error::SeveralMembers);
    }
    bumped(state.highest_revision, request.bump)?;
    // The directories of an interrupted promotion are checked once its files are removed.
    if matches!(state.stage, Stage::Standby) {
        datadir::restore::check_request(request)?;
    }
    Ok(founding)
}

fn bumped(revision: i64, bump: u64) -> Result<i64, Error> {
    revision.checked_add_unsigned(bump).filter(|_| bump > 0).ok_or(Error::Bump(bump))
}

fn first_revision(directory: &Directory, state: &mut State, bump: u64) -> Result<i64, Error> {
    let db = SnapshotDb::open(&directory.database())?;
    let revision = db.revision()?;
    match (&state.stage, &mut state.position) {
        (Stage::Promoting(earlier), _) if earlier.first_revision == revision => return Ok(revision),
        // The follower may have been killed before it recorded its last changes.
        (Stage::Standby, Some(position)) => {
            (position.revision, position.is_auth_enabled) = (revision, db.is_auth_enabled()?);
        }
        _ => {}
    }
    bumped(revision.max(state.highest_revision), bump)
}

/// Writes and publishes the data directory. If that fails before the standby's database was changed, it can go on
/// following.
fn stage(
    directory: &Directory,
    state: &mut State,
    staging: &Staging,
    founding: &Founding,
) -> Result<(), Error> {
    let before = state.clone();
    state.stage = Stage::Promoting(staging.clone());
    directory.save(state)?;
    let (staged, mut transfer) = (staging.staged(), None);
    let published = Target::begin(&staged).map_err(Error::from).and_then(|target| {
        transfer = Some(staging.transfer(&directory.database())?);
        staging.publish(founding, &target)
    });
    match published {
        Ok(0) => Ok(()),
        Ok(count) => {
            warn(&format!(
                "the backup had not recorded the TTL of {}, so each gets an hour",
                counted(count, "lease")
            ));
            Ok(())
        }
        Err(error) if !matches!(staging.is_published(), Ok(false)) => Err(error),
        Err(error) => {
            let is_unchanged = transfer != Some(Transfer::Linked);
            let undone = staging
                .discard(&directory.database())
                .and_then(|()| if is_unchanged { directory.save(&before) } else { Ok(()) });
            if let Err(failure) = undone {
                warn(&format!("cannot clean up: {failure}"));
            }
            Err(error)
        }
    }
}

fn complete(directory: &Directory, mut state: State, staging: &Staging) -> Result<Promoted, Error> {
    let position = state.position.clone().ok_or_else(|| Error::NoData(state.problems().next()))?;
    staging.complete()?;
    remove_database(&directory.database())?;
    state.stage = Stage::Promoted(staging.data_dir.clone());
    directory.save(&state)?;
    remove(&staging.marker())?;
    for problem in state.problems() {
        warn(&problem.message);
    }
    if state.has(ProblemKind::Repository) {
        warn(&format!(
            "the repository was last read at {}; later changes are not included",
            shown(state.listed_ms)
        ));
    }
    state.parts.iter().filter_map(PartStatus::problem).for_each(|problem| warn(&problem));
    if position.has_outdated_users {
        warn(&format!(
            "users and roles are as of {}, and may have changed since. Review them before clients can connect",
            shown(position.users_time_ms)
        ));
    }
    Ok(Promoted { position, first_revision: staging.first_revision })
}
