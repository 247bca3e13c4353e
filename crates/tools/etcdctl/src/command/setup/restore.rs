//! The backups that `setup init --restore` reads: a repository, a snapshot file or a standby.

use std::path::{Path, PathBuf};

use backup::restore::data_dir::{self, Options};
use backup::restore::reader::Reader;
use backup::restore::time::precise;
use backup::restore::{counted, target};
use cli::{Exit, Invocation};
use datadir::restore::Request;
use datadir::snapshot_db::SnapshotDb;
use gotext::for_shell;
use setup::{Job, Restore, Source};
use standby::{Phase, PromoteOptions, Status};

use crate::command::backup::restore::{Selection, auth_policy};
use crate::command::backup::{existing, exit, s3};

/// The flags that select a state of a repository.
const SELECTORS: [&str; 4] = ["restore-point", "revision", "time", "timeline"];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Repository,
    Snapshot,
    Standby,
}

impl Kind {
    const ALL: [Kind; 3] = [Kind::Repository, Kind::Snapshot, Kind::Standby];

    fn name(self) -> &'static str {
        match self {
            Kind::Repository => "a backup repository",
            Kind::Snapshot => "a snapshot file",
            Kind::Standby => "a standby",
        }
    }

    /// The flags that apply to no other kind.
    fn flags(self) -> Vec<&'static str> {
        match self {
            Kind::Repository => {
                s3::FLAGS.iter().map(|flag| flag.name).chain(SELECTORS).chain(["identity"]).collect()
            }
            Kind::Snapshot => vec!["skip-hash-check"],
            Kind::Standby => vec!["force", "offline"],
        }
    }
}

/// The value of `--restore`. It is opened only when it is needed, so a repeated command works without it.
pub(super) struct Backup {
    /// The command line, with the location as its argument, as the commands of `backup` have it.
    invocation: Invocation,
    path: PathBuf,
    kind: Kind,
    selection: Selection,
    bump: i64,
}

impl Backup {
    /// Checks the flags of a restore. `None` without `--restore`.
    pub(super) fn parse(invocation: &Invocation) -> Result<Option<Backup>, Exit> {
        let given = |flags: Vec<&'static str>| flags.into_iter().find(|flag| invocation.is_given(flag));
        let Some(path) = super::path(invocation, "restore")? else {
            let common = ["allow-auth-disabled", "bump-revision", "restore-again"];
            let flag = given(Kind::ALL.into_iter().flat_map(Kind::flags).chain(common).collect());
            return flag
                .map_or(Ok(None), |flag| Err(Exit::arguments(format!("--{flag} requires --restore"))));
        };
        let kind = match &path {
            path if path.is_file() => Kind::Snapshot,
            path if standby::is_standby(path) => Kind::Standby,
            _ => Kind::Repository,
        };
        let is_found = path.exists() || invocation.text("restore").contains("://");
        for other in Kind::ALL.into_iter().filter(|other| is_found && *other != kind) {
            if let Some(flag) = given(other.flags()) {
                let (wanted, found) = (other.name(), kind.name());
                return Err(Exit::arguments(format!(
                    "--{flag} applies to {wanted}, but {} is {found}",
                    path.display()
                )));
            }
        }
        let bump = i64::try_from(invocation.uint("bump-revision")).ok().filter(|bump| *bump > 0);
        let bump = bump
            .ok_or_else(|| Exit::arguments(format!("--bump-revision must be between 1 and {}", i64::MAX)))?;
        let mut invocation = invocation.clone();
        invocation.arguments = vec![invocation.text("restore").into()];
        Ok(Some(Backup { selection: Selection::parse(&invocation)?, invocation, path, kind, bump }))
    }

    pub(super) fn request(&self) -> Result<Restore<'_>, Exit> {
        let location = match self.invocation.text("restore") {
            url if url.contains("://") => url.trim_end_matches('/').to_owned(),
            _ => {
                let absolute = std::path::absolute(&self.path).map_err(Exit::error)?;
                absolute.components().collect::<PathBuf>().display().to_string()
            }
        };
        let selectors = SELECTORS.into_iter().filter(|flag| self.invocation.is_given(flag));
        let flags = [("restore", &location[..])]
            .into_iter()
            .chain(selectors.map(|flag| (flag, self.invocation.text(flag))));
        let words: Vec<String> =
            flags.map(|(flag, value)| format!("--{flag} {}", for_shell(value))).collect();
        Ok(Restore {
            source: self,
            selection: words.join(" "),
            is_again: self.invocation.switch("restore-again"),
        })
    }

    /// The revision at which the new cluster starts, if `highest` is the highest one in the backup.
    fn first_revision(&self, job: &Job<'_>, highest: i64) -> Result<i64, Exit> {
        let highest = highest.max(job.known_revision);
        let overflow = || Exit::arguments(format!("revision {highest} cannot grow by {}", self.bump));
        highest.checked_add(self.bump).ok_or_else(overflow)
    }

    /// A request whose bump takes `highest` to the first revision.
    fn bumping(&self, job: &Job<'_>, highest: i64) -> Result<Request, Exit> {
        Ok(Request {
            file: self.path.clone(),
            config: job.config.clone(),
            skip_check: self.invocation.switch("skip-hash-check"),
            map_size: 0,
            bump: self.first_revision(job, highest)?.abs_diff(highest),
        })
    }

    fn restore_snapshot(&self, job: &Job<'_>) -> Result<String, Exit> {
        datadir::locate::reject_encrypted(&self.path)?;
        let revision = SnapshotDb::open(&self.path)?.revision()?;
        datadir::restore::restore(&self.bumping(job, revision)?)
            .map_err(|exit| explain_checksum(&self.path, exit))?;
        let keys = counted(SnapshotDb::open(&job.config.db_path())?.keys(b"")?.len(), "key");
        Ok(format!("Restored revision {revision} from {}; {keys}.", self.path.display()))
    }

    fn restore_repository(&self, job: &Job<'_>) -> Result<String, Exit> {
        if !self.invocation.text("restore").contains("://") {
            reject_other_paths(&self.path)?;
        }
        let reader = Reader::new(existing(&self.invocation)?, job.scratch).map_err(exit)?;
        let timelines = reader.timelines().map_err(|error| explain_timeline(&self.path, error))?;
        let target = self.selection.target(&reader, &timelines)?;
        let highest = target::highest_revision(&timelines);
        let first_revision = Some(self.first_revision(job, highest)?);
        let options = Options { auth: auth_policy(&self.invocation), first_revision, ..Options::default() };
        let restored =
            data_dir::restore(&reader, target, &self.bumping(job, highest)?, options).map_err(exit)?;
        Ok(format!(
            "Restored revision {}; {}, {}.\nUsers and roles are as of {}, leases as of {}.",
            restored.revision,
            restored.origin,
            counted(restored.output.keys, "key"),
            precise(restored.output.auth_time),
            precise(restored.output.lease_time)
        ))
    }

    fn promote_options(&self) -> PromoteOptions {
        PromoteOptions {
            is_offline: self.invocation.switch("offline"),
            is_forced: self.invocation.switch("force"),
            allows_auth_disabled: self.invocation.switch("allow-auth-disabled"),
        }
    }

    fn promote(&self, job: &Job<'_>) -> Result<String, Exit> {
        let status = Status::read(&self.path).map_err(Exit::error)?;
        let position = match status.position {
            // An interrupted command has come this far.
            Some(position) if status.phase == Phase::Promoted && job.config.member_dir().exists() => position,
            _ => {
                let request = self.bumping(job, status.highest_revision)?;
                standby::promote(&self.path, &request, self.promote_options()).map_err(Exit::error)?.position
            }
        };
        Ok(format!(
            "Promoted the standby at revision {}, recorded at {}.\nUsers and roles are as of {}.",
            position.revision,
            precise(position.time_ms),
            precise(position.users_time_ms)
        ))
    }
}

impl Source for Backup {
    fn is_consumed(&self) -> bool {
        self.kind == Kind::Standby
    }

    fn check(&self) -> Result<(), Exit> {
        standby::check(&self.path, self.promote_options()).map_err(Exit::error)?;
        standby::verify(&self.path, self.invocation.switch("dry-run")).map_err(Exit::error)
    }

    fn restore(&self, job: &Job<'_>) -> Result<String, Exit> {
        match self.kind {
            Kind::Repository => self.restore_repository(job),
            Kind::Snapshot => self.restore_snapshot(job),
            Kind::Standby => self.promote(job),
        }
    }
}

/// Replaces the messages about a snapshot's checksum, which `etcdutl` shares with upstream.
fn explain_checksum(path: &Path, exit: Exit) -> Exit {
    let shown = for_shell(&path.to_string_lossy());
    match exit.message.as_deref().unwrap_or_default() {
        text if text.contains("expected sha256") => Exit::error(format!(
            "{shown} is corrupt: its checksum does not match. Copy it again, or use another backup"
        )),
        text if text.contains("snapshot missing hash") => Exit::error(format!(
            "{shown} has no checksum, so it is incomplete, or a member's database, which may lack its newest writes. \
             For a member, run etcdutl check on its data directory. To restore the file as it is, add --skip-hash-check"
        )),
        _ => exit,
    }
}

/// Explains a path that names a timeline instead of its repository.
fn explain_timeline(path: &Path, error: backup::Error) -> Exit {
    let name =
        path.file_name().and_then(|name| name.to_str()).filter(|name| backup::cluster_of(name).is_some());
    match (&error, name.zip(path.parent())) {
        (backup::Error::NoBackup, Some((name, parent))) => Exit::error(format!(
            "this is a timeline of a repository. Use --restore {} --timeline {}",
            for_shell(&Path::new(".").join(parent).to_string_lossy()),
            for_shell(name)
        )),
        _ => exit(error),
    }
}

/// Explains the paths that are most often given by mistake.
fn reject_other_paths(path: &Path) -> Result<(), Exit> {
    let shown = for_shell(&path.to_string_lossy());
    if !path.try_exists().map_err(|error| datadir::target::failed("stat", path, &error))? {
        return Err(Exit::error(format!(
            "{shown} does not exist. Name a repository (a directory, or s3://BUCKET/PREFIX), a snapshot file or a standby"
        )));
    }
    if datadir::locate::member_dir(path).is_some() {
        return Err(Exit::error(format!(
            "{shown} is a member's data directory. To recover the cluster from it, run: etcdutl check {shown}"
        )));
    }
    Ok(())
}
