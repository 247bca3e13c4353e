//! `import`: writes the keys of an export to a cluster.

use std::io::IsTerminal;
use std::path::{Path, PathBuf};

use backup::restore::warn;
use cli::text::{counted, typed_key};
use cli::{BAD_FEATURE, Command, Exit, Flag, Invocation, Outcome, out, path_of};
use gotext::quote;
use keyspace::cluster::Cluster;
use keyspace::plan::{Action, ExistingKeys, Leases, Plan, Rules};
use keyspace::stored::Stored;

use super::data::write::{self, Words};
use super::data::{self, Remote};
use crate::global::{Session, block_on};
use crate::print::Format;

const STANDARD_INPUT: &str = "-";
const WORDS: Words = Words {
    verbs: ["create", "overwrite"],
    origin: "file",
    missing_lease: "is not in the cluster",
    same_lease: ", still expires with its lease",
};

pub(super) static COMMAND: Command = Command {
    name: "import",
    usage: "<file | -> [options]",
    short: "Writes the keys of an export to the cluster",
    long: "Reads the output of etcdctl export or get -w json, summarizes how it differs from
the cluster, and waits for confirmation. It creates missing keys, changes others
only with --overwrite, and never deletes a key or grants a lease. A key that
changes after the comparison is skipped. If the keys may not fit into the
quota, it writes nothing.

It is not atomic: after an interruption, run it again. Except with --dry-run,
the exit code is 0 only if the cluster then has the file's keys and values.

Imported keys get new revisions, so do not move a Kubernetes cluster this way.",
    examples: "  # Show what would change
  etcdctl import app.json --dry-run --show-values

  # Reset the keys under a prefix to their values in a snapshot
  etcdctl export --prefix /app/ --snapshot nightly.db > app.json
  etcdctl import app.json --overwrite

  # Copy /app/x to /copy/x, and so on
  etcdctl import app.json --prefix /app/ --dest-prefix /copy/",
    group: super::KEYS,
    is_new: true,
    flags: &[
        Flag::text("dest-prefix", "", "replace --prefix in each key with this"),
        Flag::switch("dry-run", "list every key that differs, and change nothing"),
        Flag::switch("overwrite", "also write keys that exist with another value"),
        Flag::prefix("import only the keys with this prefix"),
        Flag::switch("show-values", "show the beginning of each value that differs"),
        Flag::switch("skip-leased", "omit keys whose lease the cluster lacks"),
        Flag::switch("yes", "do not wait for confirmation"),
    ],
    run: Some(run),
    ..Command::EMPTY
};

fn run(invocation: &Invocation) -> Outcome {
    let path = match &invocation.arguments[..] {
        [path] => path_of(path),
        [] if !std::io::stdin().is_terminal() => PathBuf::from(STANDARD_INPUT),
        _ => return Err(Exit::arguments("expected one file from etcdctl export, or - for standard input")),
    };
    let prefix = typed_key(invocation.text("prefix"));
    if invocation.is_given("prefix") && prefix.is_empty() {
        return Err(Exit::arguments("--prefix is empty; to import all keys of the file, omit it"));
    }
    let dest_prefix = typed_key(invocation.text("dest-prefix"));
    if invocation.is_given("dest-prefix") && dest_prefix.is_empty() {
        return Err(Exit::arguments("--dest-prefix is empty; to keep the names of the keys, omit it"));
    }
    let session = Session::open(invocation)?;
    if session.printer.format != Format::Simple {
        return Err(Exit::new(BAD_FEATURE, "import supports only --write-out=simple"));
    }
    let mut stored = keyspace::export::read(&path, &prefix)?;
    if stored.is_empty()? {
        return Err(Exit::error(format!(
            "the file has no keys {}, so there is nothing to import",
            data::scope(&prefix)
        )));
    }
    if !dest_prefix.is_empty() {
        stored = stored.renamed(&prefix, &dest_prefix)?;
    }
    block_on(async { import(invocation, Remote::new(&session).cluster().await?, &stored, &path).await })
}

/// The error if leases are missing, and no other key is to be written.
fn only_leased(keys: usize) -> Exit {
    Exit::error(format!(
        "the cluster lacks the lease of {}, so nothing was changed. To write such a key without a lease, so that it \
         never expires, remove its \"lease\" field from the file",
        counted(keys, "key")
    ))
}

async fn import(invocation: &Invocation, cluster: Cluster<'_>, stored: &Stored, path: &Path) -> Outcome {
    let rules = Rules { existing: write::existing_keys(invocation), leases: Leases::Retained };
    let plan = Plan::new(cluster, stored, rules).await?;
    write::print_plan(invocation, stored, &plan, WORDS)?;
    let [create, overwrite, kept, unleased] =
        [Action::Create, Action::Overwrite, Action::Keep, Action::SkipMissingLease]
            .map(|action| plan.count(action));
    let identical = plan.identical;
    out(format!(
        "{create} to create, {overwrite} to overwrite, {kept} to keep, {unleased} to skip, {identical} identical\n"
    ))?;
    if plan.newly_leased > 0 {
        warn(&format!(
            "the cluster has a lease for {} that the file has without one, and import never removes a lease. To keep \
             such a key from expiring, put it again without --lease",
            counted(plan.newly_leased, "key")
        ));
    }
    let skips_leased = invocation.switch("skip-leased");
    if unleased > 0 && plan.writes() == 0 && (!skips_leased || kept + identical == 0) {
        return Err(only_leased(unleased));
    }
    if unleased > 0 && !skips_leased {
        return Err(Exit::error(format!(
            "the cluster lacks the lease of {}, so nothing was changed. To import the other keys, add --skip-leased",
            counted(unleased, "key")
        )));
    }
    let is_piped = path == Path::new(STANDARD_INPUT);
    if plan.writes() == 0 {
        out("There is nothing to write.\n")?;
    } else if is_piped && !invocation.switch("yes") && !invocation.switch("dry-run") {
        return Err(Exit::error(
            "nothing was changed: standard input holds the file, so it cannot confirm the import. Add --yes",
        ));
    } else if write::confirm(invocation, cluster, &plan).await? {
        let source = if is_piped { "standard input".to_owned() } else { path.display().to_string() };
        apply(invocation, cluster, stored, &plan, &source).await?;
    }
    if kept == 0 {
        return Ok(());
    }
    let advice = "To discard the current values and write those of the file, add --overwrite";
    if invocation.switch("dry-run") {
        return out(format!("{advice}.\n"));
    }
    Err(Exit::error(format!("the cluster keeps another value for {}. {advice}", counted(kept, "key"))))
}

async fn apply(
    invocation: &Invocation,
    cluster: Cluster<'_>,
    stored: &Stored,
    plan: &Plan,
    source: &str,
) -> Outcome {
    let applied = keyspace::apply::apply(cluster, stored, plan, write::print_rejection).await;
    out(write::summary(&applied, "Imported", source))?;
    if let Some(failure) = applied.failure {
        return Err(Exit::error(format!(
            "the import is incomplete: {failure}. Run the command again to import the remaining keys"
        )));
    }
    let skips_leased = invocation.switch("skip-leased");
    match applied.rejected + if skips_leased { 0 } else { applied.expired } {
        0 if applied.expired == plan.writes() && plan.identical == 0 => {
            Err(only_leased(applied.expired + plan.count(Action::SkipMissingLease)))
        }
        0 => verify(cluster, stored, plan, skips_leased).await,
        count => Err(write::not_written(count)),
    }
}

/// No guard notices a change of a key that was identical, or of one that has been written already.
async fn verify(cluster: Cluster<'_>, stored: &Stored, plan: &Plan, skips_leased: bool) -> Outcome {
    let rules = Rules { existing: ExistingKeys::Overwrite, leases: Leases::Retained };
    let now = Plan::new(cluster, stored, rules).await.map_err(|error| {
        let cause =
            if let keyspace::Error::Compare(error) = error { keyspace::Error::Cluster(error) } else { error };
        Exit::error(format!("the keys were written, but cannot be read back: {cause}"))
    })?;
    // Both are in key order, and every key that was left out on purpose is among the earlier differences.
    let (mut earlier, mut changed) = (plan.differences().peekable(), 0);
    for difference in now.differences() {
        let difference = difference?;
        let (key, mut is_left_out) = (&difference.stored.key, false);
        while let Some(old) = earlier.next_if(|old| old.as_ref().map_or(true, |old| old.stored.key <= key)) {
            let old = old?;
            is_left_out = old.stored.key == key && !old.is_write();
        }
        if !(is_left_out || skips_leased && difference.action() == Action::SkipMissingLease) {
            changed += 1;
            out(format!("! differs    {} (it changed during the import)\n", quote(key)))?;
        }
    }
    if changed == 0 {
        return Ok(());
    }
    Err(Exit::error(format!(
        "{} changed during the import, as listed above. Run the command again to see the current differences",
        counted(changed, "key")
    )))
}
