//! `backup restore --prefix`: puts keys back into a running cluster.

use backup::restore::reader::Reader;
use backup::restore::target::{self, Wanted};
use backup::restore::{replay, warn};
use cli::text::typed_key;
use cli::{BAD_FEATURE, Exit, Invocation, Outcome, out};
use keyspace::Error;
use keyspace::plan::{Action, Leases, Plan, Rules};
use keyspace::stored::Stored;

use super::choices::CommandLine;
use super::restore::{timeline_flag, wanted};
use super::{existing, exit};
use crate::command::data::write::{self, Words};
use crate::command::data::{Remote, scope};
use crate::global::{Session, block_on};
use crate::print::Format;

const WORDS: Words =
    Words { verbs: ["create", "overwrite"], origin: "backup", missing_lease: "has expired", same_lease: "" };

const FIND_DELETION: &str =
    "To take back a deletion, use etcdctl history --deletions and etcdctl undo, with --backup";

/// Where the keys come from.
struct Source {
    keys: Stored,
    /// Revision, timeline and time, for the user.
    description: String,
    cluster_id: u64,
}

pub(super) fn run(invocation: &Invocation) -> Outcome {
    let prefix = &typed_key(invocation.text("prefix"))[..];
    if invocation.is_given("prefix") && invocation.switch("all-keys") {
        return Err(Exit::arguments("--prefix and --all-keys cannot be combined"));
    }
    if invocation.is_given("prefix") && prefix.is_empty() {
        return Err(Exit::arguments("--prefix is empty; to restore the entire keyspace, use --all-keys"));
    }
    let wanted = wanted(invocation)?;
    if wanted == Wanted::Latest {
        return Err(Exit::arguments(format!("--revision or --time is required. {FIND_DELETION}")));
    }
    let session = Session::open(invocation)?;
    if session.printer.format != Format::Simple {
        return Err(Exit::new(BAD_FEATURE, "backup restore supports only --write-out=simple"));
    }
    let source = load(invocation, prefix, wanted)?;
    block_on(restore(&session, &source, prefix))
}

fn load(invocation: &Invocation, prefix: &[u8], wanted: Wanted) -> Result<Source, Exit> {
    let mut reader = Reader::new(existing(invocation)?, &std::env::temp_dir()).map_err(exit)?;
    reader.skips_hash_checks = invocation.switch("skip-hash-check");
    let timelines = reader.timelines().map_err(exit)?;
    let target = target::select(&reader, &timelines, timeline_flag(invocation), wanted)
        .map_err(|error| CommandLine::of(invocation).explain(error))?;
    let replayed = replay::into_scratch(&reader, target).map_err(exit)?;
    let description = format!("revision {} ({})", replayed.revision, replayed.origin);
    let keys = Stored::of_snapshot(replayed.output, prefix, 0)?;
    if keys.is_empty()? {
        return Err(Exit::error(format!(
            "there are no keys {} at {description}. {FIND_DELETION}",
            scope(prefix)
        )));
    }
    Ok(Source { keys, description, cluster_id: target.timeline.cluster })
}

async fn restore(session: &Session, source: &Source, prefix: &[u8]) -> Outcome {
    let (invocation, mut remote) = (&session.invocation, Remote::new(session));
    // The cluster's values may be as large as the backup's.
    remote.config.max_answer_bytes = session.config.max_answer_bytes;
    remote.config.log.take_if(|_| !invocation.switch("debug"));
    let cluster = remote.cluster().await?;
    let (start, end) = client::prefix_range(prefix);
    let live = cluster.count(&start, &end, 0).await.map_err(Error::Compare)?;
    let rules = Rules { existing: write::existing_keys(invocation), leases: Leases::Restored };
    let plan = Plan::new(cluster, &source.keys, rules).await?;
    out(format!("Keys {} at {}, compared with the cluster:\n", scope(prefix), source.description))?;
    write::print_plan(invocation, &source.keys, &plan, WORDS)?;
    out(totals(&plan, usize::try_from(live.count).unwrap_or(0)))?;
    let (backup, live) = (source.cluster_id, live.header.unwrap_or_default().cluster_id);
    if live != backup {
        warn(&format!("the backup is of cluster {backup:x}, but the endpoints belong to cluster {live:x}"));
    }
    if plan.writes() == 0 {
        let is_done = plan.identical > 0 || invocation.switch("dry-run");
        return if is_done { out("There is nothing to restore.\n") } else { Err(all_skipped(&plan)) };
    }
    if !write::confirm(invocation, cluster, &plan).await? {
        return Ok(());
    }
    let applied = keyspace::apply::apply(cluster, &source.keys, &plan, write::print_rejection).await;
    out(write::summary(&applied, "Restored", &source.description))?;
    match (applied.failure, applied.rejected) {
        (Some(failure), _) => Err(Exit::error(format!(
            "the restore is incomplete: {failure}. Run the command again to restore the remaining keys"
        ))),
        (None, 0) if applied.expired == plan.writes() && plan.identical == 0 => Err(all_skipped(&plan)),
        (None, 0) => Ok(()),
        (None, count) => Err(write::not_written(count)),
    }
}

/// The error if no key has the backup's value in the end.
fn all_skipped(plan: &Plan) -> Exit {
    Exit::error(match plan.count(Action::Keep) {
        0 => {
            "no key was restored, because their leases have expired. The applications that held the leases must write \
              these keys again"
        }
        _ => "no key was restored, as listed above. To replace the keys that were modified, add --overwrite",
    })
}

fn totals(plan: &Plan, live_keys: usize) -> String {
    let mut text = format!(
        "{} to create, {} to overwrite, {} modified and kept, {} skipped for an expired lease, {} identical, {} only \
         in the cluster\n",
        plan.count(Action::Create),
        plan.count(Action::Overwrite),
        plan.count(Action::Keep),
        plan.count(Action::SkipMissingLease),
        plan.identical,
        live_keys.saturating_sub(plan.existing)
    );
    if plan.count(Action::Keep) > 0 {
        text += "To restore the modified keys as well, add --overwrite.\n";
    }
    text
}
