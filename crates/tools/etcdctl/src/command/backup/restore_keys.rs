//! `backup restore --prefix`: puts keys back into a running cluster.
//!
//! Keys and values can hold any bytes, so they are always printed quoted and escaped.

use std::fmt::Write;

use backup::restore::apply::{Applied, Rejection, apply};
use backup::restore::deletions::{Deletion, Deletions};
use backup::restore::diff::{Action, Cluster, Diff, Difference, ExistingKeys, PREVIEW_BYTES, Selection};
use backup::restore::reader::{Reader, Timeline};
use backup::restore::target::{self, Wanted};
use backup::restore::time::precise;
use backup::restore::{counted, replay, revisions, warn};
use cli::table;
use cli::{BAD_FEATURE, Exit, Invocation, Outcome, out};
use datadir::snapshot_db::SnapshotDb;
use gotext::quantity;
use gotext::quote;

use super::choices::CommandLine;
use super::restore::{timeline_flag, wanted};
use super::{existing, exit};
use crate::global::{Session, block_on};
use crate::print::Format;

/// Where the keys come from.
struct Source {
    selection: Selection,
    /// Revision, timeline and time, for the user.
    description: String,
    cluster_id: u64,
}

pub(super) fn run(invocation: &Invocation) -> Outcome {
    let prefix = invocation.text("prefix").as_bytes();
    if invocation.is_given("prefix") && invocation.switch("all-keys") {
        return Err(Exit::arguments("--prefix and --all-keys cannot be combined"));
    }
    if invocation.is_given("prefix") && prefix.is_empty() {
        return Err(Exit::arguments("--prefix is empty; to restore the entire keyspace, use --all-keys"));
    }
    let wanted = wanted(invocation)?;
    if wanted == Wanted::Latest {
        list_deletions(invocation, prefix)?;
        let is_requested = invocation.switch("list-deletions");
        return if is_requested { Ok(()) } else { Err(Exit::arguments("--revision or --time is required")) };
    }
    if invocation.switch("list-deletions") {
        return Err(Exit::arguments("--list-deletions cannot be combined with --revision or --time"));
    }
    let session = Session::open(invocation)?;
    if session.printer.format != Format::Simple {
        return Err(Exit::new(BAD_FEATURE, "backup restore supports only --write-out=simple"));
    }
    let source = load(invocation, prefix, wanted)?;
    block_on(restore(&session, &source))
}

/// `under "PREFIX"`, or the words for all keys.
fn scope(prefix: &[u8]) -> String {
    if prefix.is_empty() { "in the keyspace".to_owned() } else { format!("under {}", quote(prefix)) }
}

fn load(invocation: &Invocation, prefix: &[u8], wanted: Wanted) -> Result<Source, Exit> {
    let reader = Reader::new(existing(invocation)?, &std::env::temp_dir()).map_err(exit)?;
    let timelines = reader.timelines().map_err(exit)?;
    let target =
        target::select(&reader, target::filter(&timelines, timeline_flag(invocation)).map_err(exit)?, wanted)
            .map_err(|error| CommandLine::of(invocation).explain(error))?;
    let replayed = replay::into_scratch(&reader, target).map_err(exit)?;
    let description = format!("revision {} ({})", replayed.revision, replayed.origin);
    let keys = replayed.output.keys(prefix)?;
    if keys.is_empty() {
        return Err(Exit::error(format!(
            "there are no keys {} at {description}. To find the revision before a deletion, use --list-deletions \
             instead of --revision or --time",
            scope(prefix)
        )));
    }
    let selection = Selection { db: replayed.output, prefix: prefix.to_vec(), keys };
    Ok(Source { selection, description, cluster_id: target.timeline.life.cluster })
}

async fn restore(session: &Session, source: &Source) -> Outcome {
    let (invocation, selection) = (&session.invocation, &source.selection);
    let mut config = session.config.clone();
    if !invocation.switch("debug") {
        // Rejected batches are expected, and every other error is reported.
        config.log = None;
    }
    if !invocation.is_given("max-request-bytes") {
        // The cluster accepted these values before, so its limit may be above the client's default.
        config.max_request_bytes = i32::MAX as usize;
    }
    let client = session.connect(config).await?;
    let cluster = Cluster { client: &client, timeout: invocation.duration("command-timeout") };
    let existing = if invocation.switch("overwrite") { ExistingKeys::Overwrite } else { ExistingKeys::Keep };
    let diff = Diff::new(cluster, selection, existing).await.map_err(exit)?;
    out(format!(
        "Keys {} at {}, compared with the cluster:\n",
        scope(&selection.prefix),
        source.description
    ))?;
    for difference in &diff.differences {
        out(describe(difference))?;
        if invocation.switch("show-values") {
            out(values(&selection.db, difference)?)?;
        }
    }
    out(totals(&diff))?;
    if diff.cluster_id != source.cluster_id {
        let (backup, live) = (source.cluster_id, diff.cluster_id);
        warn(&format!("the backup is of cluster {backup:x}, but the endpoints belong to cluster {live:x}"));
    }
    let writes = diff.writes().count();
    if writes == 0 {
        return out("There is nothing to restore.\n");
    }
    if invocation.switch("dry-run") {
        return out("This was a dry run; nothing was changed.\n");
    }
    if !invocation.switch("yes") {
        confirm(&format!("Write {} to {}?", counted(writes, "key"), client.endpoints().join(","))).await?;
    }
    report(apply(cluster, &selection.db, &diff).await, &source.description)
}

fn describe(difference: &Difference) -> String {
    let Difference { stored, live, action } = difference;
    let size = |bytes: usize| quantity::bytes(bytes as u64);
    let state = match live {
        None => format!("missing; {} in the backup", size(stored.value_size)),
        Some(live) => format!(
            "modified at revision {}; {} now, {} in the backup{}",
            live.mod_revision,
            size(live.value_size),
            size(stored.value_size),
            if live.lease == stored.lease { "" } else { ", different lease" }
        ),
    };
    let key = quote(&stored.key);
    match action {
        Action::Create => format!("+ create     {key} ({state})\n"),
        Action::Overwrite => format!("~ overwrite  {key} ({state})\n"),
        Action::Keep => format!("= keep       {key} ({state})\n"),
        Action::SkipExpiredLease => format!("! skip       {key} (lease {:016x} has expired)\n", stored.lease),
    }
}

fn values(db: &SnapshotDb, difference: &Difference) -> Result<String, Exit> {
    let line = |label: &str, value: &[u8], size: usize| {
        let more = if size > PREVIEW_BYTES { "..." } else { "" };
        format!("    {label} {}{more}\n", quote(&value[..size.min(PREVIEW_BYTES)]))
    };
    let live = difference.live.as_ref().map(|live| line("now:   ", &live.preview, live.value_size));
    let stored = db.value(&difference.stored)?;
    Ok(live.unwrap_or_default() + &line("backup:", &stored, stored.len()))
}

fn totals(diff: &Diff) -> String {
    let mut text = format!(
        "{} to create, {} to overwrite, {} modified and kept, {} skipped for an expired lease, {} identical, {} only \
         in the cluster\n",
        diff.count(Action::Create),
        diff.count(Action::Overwrite),
        diff.count(Action::Keep),
        diff.count(Action::SkipExpiredLease),
        diff.identical,
        diff.only_in_cluster
    );
    if diff.count(Action::Keep) > 0 {
        text += "To restore the modified keys as well, add --overwrite.\n";
    }
    text
}

async fn confirm(question: &str) -> Outcome {
    let prompt = format!("{question} Type yes to continue: ");
    // On another thread, so that the connection to the cluster stays alive.
    if tokio::task::spawn_blocking(move || cli::confirm(&prompt)).await.map_err(Exit::error)?? {
        return Ok(());
    }
    Err(Exit::error("not confirmed, so nothing was changed; type yes at the prompt, or use --yes"))
}

fn report(applied: Applied<'_>, source: &str) -> Outcome {
    let Applied { created, overwritten, rejected, failure } = applied;
    for (write, rejection) in &rejected {
        out(format!("! skipped    {} ({rejection})\n", quote(&write.stored.key)))?;
    }
    let keys = counted(created + overwritten, "key");
    out(format!("Restored {keys} from {source}: {created} created, {overwritten} overwritten\n"))?;
    if let Some(failure) = failure {
        return Err(exit(failure));
    }
    match rejected.iter().filter(|(_, rejection)| *rejection != Rejection::LeaseExpired).count() {
        0 => Ok(()),
        count => Err(Exit::error(format!(
            "{} could not be written, as listed above. Run the command again to see the current differences",
            counted(count, "key")
        ))),
    }
}

fn list_deletions(invocation: &Invocation, prefix: &[u8]) -> Outcome {
    let reader = Reader::new(existing(invocation)?, &std::env::temp_dir()).map_err(exit)?;
    let timelines = reader.timelines().map_err(exit)?;
    let candidates = target::filter(&timelines, timeline_flag(invocation)).map_err(exit)?;
    let timeline = candidates.last().expect("there is a timeline");
    let found = Deletions::find(&reader, timeline, prefix);
    let (name, listed) = (&timeline.life.name, found.listed());
    let mut text = format!("Timeline {name} has {} {}.", counted(found.total, "deletion"), scope(prefix));
    text += if listed.len() < found.total { " These are the most recent and the largest:\n" } else { "\n" };
    let row = |deletion: &&Deletion| {
        let Deletion { revision, time, is_from_snapshot, keys, first_key } = deletion;
        let time = format!("{}{}", if *is_from_snapshot { "before " } else { "" }, precise(*time));
        let before = format!("--revision {}", revision - 1);
        vec![revision.to_string(), time, keys.to_string(), quote(first_key), before]
    };
    if !listed.is_empty() {
        let rows: Vec<_> = listed.iter().map(row).collect();
        text +=
            &table::draw(&["deleted at revision", "recorded at", "keys", "first key", "undo with"], &rows);
    }
    text += &search_scope(&found, timeline, &timelines);
    // With several timelines, the revision alone could select another one.
    let pinned = (candidates.len() > 1).then_some(timeline);
    let mut suggest = |purpose: &str, revision: i64| {
        let _ = writeln!(text, "{purpose}:\n  {}", restore_command(invocation, pinned, revision));
    };
    if let Some(recent) = found.most_recent() {
        suggest("To undo the most recent deletion", recent.revision - 1);
    }
    if let Some(largest) = found.largest().filter(|largest| Some(*largest) != found.most_recent()) {
        suggest("To undo the largest deletion", largest.revision - 1);
    }
    let end = precise(found.end_time);
    let _ = writeln!(
        text,
        "The backup ends at {end}. To list later deletions, first run etcdctl backup with --once."
    );
    out(text)?;
    match has_keys(&reader, timeline, found.end_revision, prefix) {
        Ok(true) => {
            let command = restore_command(invocation, pinned, found.end_revision);
            out(format!("To restore the newest state that it has now:\n  {command}\n"))
        }
        Ok(false) => out(format!("Its newest state has no keys {}.\n", scope(prefix))),
        Err(error) => {
            warn(&error.to_string());
            Ok(())
        }
    }
}

/// Says which revisions were searched, and which timelines were not.
fn search_scope(found: &Deletions, searched: &Timeline, all: &[Timeline]) -> String {
    let ranges: Vec<String> = found.searched.iter().map(revisions).collect();
    let ranges = if ranges.is_empty() { "no revisions".to_owned() } else { ranges.join(", ") };
    let mut text = format!("Searched {ranges} of this timeline.\n");
    for other in all.iter().filter(|other| other.life.name != searched.life.name) {
        let _ = writeln!(
            text,
            "Another timeline was not searched; select it with --timeline {}",
            other.life.name
        );
    }
    text
}

/// Whether a restore of this revision would find any keys.
fn has_keys(
    reader: &Reader,
    timeline: &Timeline,
    revision: i64,
    prefix: &[u8],
) -> Result<bool, backup::Error> {
    let target = target::select(reader, std::slice::from_ref(timeline), Wanted::Revision(revision))?;
    Ok(!replay::into_scratch(reader, target)?.output.keys(prefix)?.is_empty())
}

/// The current command line with a revision added.
fn restore_command(invocation: &Invocation, timeline: Option<&Timeline>, revision: i64) -> String {
    let timeline = timeline.map(|timeline| ("timeline", timeline.life.name.clone()));
    let flags: Vec<_> = timeline.into_iter().chain([("revision", revision.to_string())]).collect();
    // The user has to see the differences before anything is written.
    CommandLine::of(invocation).without(&["list-deletions", "yes"]).with(&flags).to_string()
}
