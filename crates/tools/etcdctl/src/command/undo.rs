//! `undo`: takes back the changes that some revisions made under a prefix.

use backup::restore::history::History;
use backup::restore::target::Wanted;
use backup::restore::warn;
use cli::text::counted;
use cli::{BAD_FEATURE, Command, Exit, Flag, Invocation, Kind, Outcome, out};
use keyspace::Error;
use keyspace::apply::Applied;
use keyspace::changes::{Executor, SnapshotFile};
use keyspace::plan::{Action, Plan};
use keyspace::revisions::Revisions;
use keyspace::undo::{Files, Identity, Request, Undo};

use super::backup::choices::CommandLine;
use super::backup::{exit, s3};
use super::data::repository::{self, Backup};
use super::data::write::{self, Words};
use super::data::{self, Origin, Remote};
use crate::global::{Session, with_runtime};
use crate::print::Format;

const WORDS: Words = Words {
    verbs: ["restore", "revert"],
    origin: "earlier state",
    missing_lease: "has expired",
    same_lease: "",
};

pub(super) static COMMAND: Command = Command {
    name: "undo",
    usage: "{--prefix PREFIX | --all-keys} --rev REVISIONS [options]",
    short: "Takes back the changes of some revisions",
    long: "Returns each key that these revisions changed to its state before them: it
restores deleted keys, reverts updated ones, and deletes created ones. A key that
has changed again since then is kept and listed. It shows a summary, and waits
for confirmation.

It is not atomic: after an interruption, run it again. Except with --dry-run,
the exit code is 0 only if every key is as it was before.",
    examples: "  # Find a change, and take it back
  etcdctl history --prefix /app/ --since \"20m ago\"
  etcdctl undo --prefix /app/ --rev 6-9

  # The same after a compaction
  etcdctl history --prefix /app/ --backup /backups --deletions
  etcdctl undo --prefix /app/ --backup /backups --rev 6-9,12",
    group: super::KEYS,
    is_new: true,
    flags: &[
        data::ALL_KEYS,
        Flag::text(data::BACKUP.name, "", "read the revisions from this backup"),
        Flag::switch("dry-run", "list every key, and change nothing"),
        Flag::switch("force", "also change Kubernetes objects"),
        repository::IDENTITY,
        data::PREFIX,
        Flag::new(Kind::Texts, "rev", "", "the revisions to take back, such as 6, 6-9 or 6-9,12"),
        data::SKIP_HASH_CHECK,
        Flag::text(data::SNAPSHOT.name, "", "read the revisions from this snapshot"),
        repository::TIMELINE,
        Flag::switch("yes", "do not wait for confirmation"),
        s3::INSTANCE_CREDENTIALS,
        s3::ADDRESSING_STYLE,
        s3::CACERT,
        s3::ENDPOINT,
        s3::REGION,
    ],
    run: Some(run),
    ..Command::EMPTY
};

fn run(invocation: &Invocation) -> Outcome {
    let prefix = data::prefix(invocation)?;
    let revisions: Revisions = (invocation.texts("rev").join(",").parse())
        .map_err(|error| Exit::arguments(format!("--rev: {error}. etcdctl history lists them")))?;
    let session = Session::open(invocation)?;
    if session.printer.format != Format::Simple {
        return Err(Exit::new(BAD_FEATURE, "undo supports only --write-out=simple"));
    }
    let request = Request { prefix: &prefix, revisions: &revisions, files: None };
    match Origin::parse(invocation, data::SourceFlags { rev: "", ..data::SOURCE })? {
        Origin::Backup { location, .. } => {
            let mut backup = Backup::open(invocation, &location)?;
            backup.reader.is_quiet = true;
            let timeline = backup.select(Wanted::Latest).map_err(exit)?.timeline;
            let (repository, identity) =
                (&History::new(&backup.reader, timeline), &Identity::Cluster(timeline.cluster));
            let files = Some(Files { repository, end: timeline.latest_revision(), identity });
            undo(invocation, &session, Request { files, ..request })
        }
        Origin::Snapshot { path, .. } => {
            let db = data::snapshot(invocation, &path)?;
            let identity = &Identity::Members(db.members()?.iter().map(|member| member.id).collect());
            let end = db.revision()?;
            let files = Some(Files { repository: &SnapshotFile { path, revision: end }, end, identity });
            undo(invocation, &session, Request { files, ..request })
        }
        _ => undo(invocation, &session, request),
    }
}

fn undo(invocation: &Invocation, session: &Session, request: Request<'_>) -> Outcome {
    with_runtime(|runtime| {
        let remote = Remote::new(session);
        let cluster = runtime.block_on(remote.cluster())?;
        let mut undo = Undo::prepare(Executor::Own(runtime), cluster, request)?;
        print_plan(invocation, request, &undo)?;
        if !invocation.switch("force") && undo.changes_objects()? {
            return Err(Exit::error(
                "nothing was changed: these keys are Kubernetes objects, and Kubernetes deletes an object whose owner is \
                 missing. Create them with etcdctl export --decode and kubectl create, as \"Kubernetes objects\" in the \
                 manual's \"Working with data\" shows. To write the keys anyway, add --force",
            ));
        }
        let confirm = |undo: &Undo| runtime.block_on(write::confirm(invocation, cluster, &undo.plan));
        let mut is_confirmed = undo.plan.writes() > 0 && confirm(&undo)?;
        // The prompt may have waited for hours.
        let unsearched = undo.unsearched.clone();
        if is_confirmed
            && !invocation.switch("yes")
            && undo.update(Executor::Own(runtime), cluster, request.prefix)?
        {
            out("The cluster has changed meanwhile.\n")?;
            print_plan(invocation, request, &undo)?;
            // Deletions only shrink the plan, but a compaction adds a warning.
            if undo.plan.count(Action::Create) > 0 && undo.unsearched != unsearched {
                is_confirmed = confirm(&undo)?;
            }
        }
        let applied = (is_confirmed && undo.plan.writes() > 0)
            .then(|| undo.apply(Executor::Own(runtime), cluster, request.prefix, write::print_rejection));
        print_result(invocation, &undo.plan, applied)
    })
}

fn print_plan(invocation: &Invocation, request: Request<'_>, undo: &Undo) -> Outcome {
    let (plan, revisions, scope) = (&undo.plan, request.revisions, data::scope(request.prefix));
    if plan.identical == 0 && plan.differences().next().is_none() {
        return Err(Exit::error(format!("--rev {revisions} changed no key {scope}; see etcdctl history")));
    }
    out(format!("This takes back what every client changed {scope} in --rev {revisions}:\n"))?;
    write::print_plan(invocation, &undo.states, plan, WORDS)?;
    let [restore, revert, delete, keep, skip] =
        [Action::Create, Action::Overwrite, Action::Delete, Action::Keep, Action::SkipMissingLease]
            .map(|action| plan.count(action));
    out(format!(
        "{restore} to restore, {revert} to revert, {delete} to delete, {keep} to keep, {skip} to skip, {} already as before\n",
        plan.identical
    ))?;
    if undo.gaps.span().is_some() {
        warn(&format!(
            "the backup lacks the changes of revisions {}. Every write in them is taken back, even one that followed \
             the accident. --dry-run lists the keys",
            undo.gaps
        ));
    }
    if restore > 0 && undo.unsearched.span().is_some() {
        warn(&format!(
            "the history lacks revisions {}. If a key was created and deleted again in them, it is restored too",
            undo.unsearched
        ));
    }
    Ok(())
}

fn print_result(invocation: &Invocation, plan: &Plan, applied: Option<Applied>) -> Outcome {
    let (mut kept, mut expired) = (plan.count(Action::Keep), plan.count(Action::SkipMissingLease));
    if plan.writes() == 0 {
        out("There is nothing to write.\n")?;
    } else if let Some(applied) = applied {
        let Applied { created, overwritten, deleted, revisions, .. } = &applied;
        out(format!("{created} restored, {overwritten} reverted, {deleted} deleted\n"))?;
        if revisions.span().is_some() {
            out(format!("To take this back, run:\n  {}\n", command(invocation, revisions, Source::Cluster)))?;
        }
        match applied.failure {
            None => {}
            // Another run cannot check these revisions either.
            Some(failure @ Error::Unchecked(_)) => {
                write::print_unwritten(plan, WORDS)?;
                return Err(failure.into());
            }
            Some(failure) => {
                return Err(Exit::error(format!(
                    "the undo is incomplete, and its last writes may have taken effect: {failure}. Run the command again"
                )));
            }
        }
        (kept, expired) = (kept + applied.rejected, expired + applied.expired);
    }
    if invocation.switch("dry-run") || kept + expired == 0 {
        return Ok(());
    }
    write::print_unwritten(plan, WORDS)?;
    let reasons =
        [(kept, "changed again, or could not be written"), (expired, "had a lease that has expired")];
    let reasons = reasons
        .iter()
        .filter(|(keys, _)| *keys > 0)
        .map(|(keys, why)| format!("{} {why}", counted(*keys, "key")));
    Err(Exit::error(format!(
        "{}, as listed above. All other keys are as they were before. etcdctl history KEY --patch shows a key's versions",
        reasons.collect::<Vec<_>>().join(", and ")
    )))
}

/// Where a printed command reads the revisions.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    Cluster,
    /// Where the running command reads its own.
    Same,
}

/// The command that undoes revisions of the keys that the running command has selected, once the user has confirmed it.
pub(super) fn command(
    invocation: &Invocation,
    revisions: &dyn std::fmt::Display,
    source: Source,
) -> CommandLine {
    let is_kept = |name: &str| match source {
        Source::Cluster => ["all-keys", "force", "prefix"].contains(&name),
        Source::Same => COMMAND.flags.iter().any(|flag| flag.name == name),
    };
    let own = invocation.path.last().map_or(&[][..], |command| command.flags);
    let dropped: Vec<&str> = own.iter().map(|flag| flag.name).filter(|name| !is_kept(name)).collect();
    let line =
        CommandLine::of(invocation).for_command(&[COMMAND.name]).without(&dropped).without(&["write-out"]);
    line.with(&[("rev", revisions.to_string())])
}
