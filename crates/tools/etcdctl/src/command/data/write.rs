//! Shows a plan, asks for confirmation, and reports its writes, for `import`, `undo` and `backup restore --prefix`.
//!
//! Keys and values can hold any bytes, so they are always printed quoted and escaped.

use cli::progress::Progress;
use cli::text::{counted, shown_key};
use cli::{Exit, Invocation, Outcome, err, out};
use gotext::{quantity, quote};
use keyspace::apply::{Applied, Rejection};
use keyspace::cluster::Cluster;
use keyspace::plan::{Action, Difference, ExistingKeys, PREVIEW_BYTES, Plan};
use keyspace::stored::Stored;
use keyspace::summary::{Summary, Tally};

use super::output::Output;

/// How many of the keys that are not written a summary names.
const UNWRITTEN_MAX: usize = 5;

/// The words in which the commands differ.
#[derive(Clone, Copy)]
pub(in crate::command) struct Words {
    /// The actions on a missing key, and on one that exists.
    pub(in crate::command) verbs: [&'static str; 2],
    /// Where the keys come from.
    pub(in crate::command) origin: &'static str,
    /// What is said of a lease that the cluster lacks.
    pub(in crate::command) missing_lease: &'static str,
    /// What is said of an existing key that keeps its lease.
    pub(in crate::command) same_lease: &'static str,
}

impl Words {
    fn verb(self, action: Action) -> &'static str {
        match action {
            Action::Create => self.verbs[0],
            Action::Overwrite => self.verbs[1],
            Action::Delete => "delete",
            Action::Keep => "keep",
            Action::SkipMissingLease => "skip",
        }
    }
}

pub(in crate::command) fn existing_keys(invocation: &Invocation) -> ExistingKeys {
    if invocation.switch("overwrite") { ExistingKeys::Overwrite } else { ExistingKeys::Keep }
}

/// Lists every key for a dry run or with its values, and otherwise fits on one screen.
pub(in crate::command) fn print_plan(
    invocation: &Invocation,
    stored: &Stored,
    plan: &Plan,
    words: Words,
) -> Outcome {
    let shows_values = invocation.switch("show-values");
    if !shows_values && !invocation.switch("dry-run") {
        return print_summary(plan, words);
    }
    let mut output = Output::new(Progress::counting("listing", "keys"));
    for difference in plan.differences() {
        let difference = difference?;
        output.write(describe(&difference, words))?;
        if shows_values {
            output.write(values(stored, &difference, words)?)?;
        }
    }
    output.flush()
}

fn print_summary(plan: &Plan, words: Words) -> Outcome {
    let all = [Action::Create, Action::Overwrite, Action::Delete, Action::Keep, Action::SkipMissingLease];
    let actions = || all.into_iter().filter(|action| plan.count(*action) > 0);
    let row = |cell: &dyn Fn(Action) -> String, name: &str| {
        actions().map(|action| format!("{:>9}  ", cell(action))).collect::<Vec<_>>().concat() + name + "\n"
    };
    let tally = |tally: &Tally, name: &str| row(&|action| tally.count(action).to_string(), name);
    let summary = Summary::of(plan)?;
    if summary.listed.is_empty() {
        return Ok(());
    }
    let mut text = row(&|action| words.verb(action).to_uppercase(), "DIRECTORY");
    for listed in &summary.listed {
        text += &tally(
            listed,
            &if listed.directory.is_empty() { "-".to_owned() } else { shown_key(&listed.directory) },
        );
    }
    if summary.omitted > 0 {
        text += &tally(&summary.others, &format!("({} more)", summary.omitted));
    }
    for difference in plan.unwritten().take(UNWRITTEN_MAX) {
        text += &describe(&difference?, words);
    }
    out(text + "--dry-run lists every key.\n")
}

/// Lists the kept and skipped keys that a summary has left out.
pub(in crate::command) fn print_unwritten(plan: &Plan, words: Words) -> Outcome {
    plan.unwritten().skip(UNWRITTEN_MAX).try_for_each(|difference| out(describe(&difference?, words)))
}

fn describe(difference: &Difference, words: Words) -> String {
    let Words { origin, missing_lease, same_lease, .. } = words;
    let Difference { stored, live, .. } = difference;
    let size = if difference.lacks_key() { "absent".to_owned() } else { quantity::bytes(stored.value_size) };
    let state = match (difference.action(), live) {
        (Action::SkipMissingLease, _) => format!("lease {:016x} {missing_lease}", stored.lease),
        (Action::Keep, None) => format!("deleted later; {size} in the {origin}"),
        (_, Some(live)) if stored.is_deleted_later => format!(
            "deleted later, and written again at revision {} by a client or an interrupted undo",
            live.mod_revision
        ),
        (_, None) => format!("missing; {size} in the {origin}"),
        (_, Some(live)) => format!(
            "modified at revision {}; {} now, {size} in the {origin}{}",
            live.mod_revision,
            quantity::bytes(live.value_size),
            match live.lease {
                _ if difference.lacks_key() => "",
                lease if lease != stored.lease => ", different lease",
                0 => "",
                _ => same_lease,
            }
        ),
    };
    let sign = match difference.action() {
        Action::Create => '+',
        Action::Overwrite => '~',
        Action::Delete => '-',
        Action::Keep => '=',
        Action::SkipMissingLease => '!',
    };
    format!("{sign} {:<10} {} ({state})\n", words.verb(difference.action()), quote(&stored.key))
}

fn values(stored: &Stored, difference: &Difference, words: Words) -> Result<String, Exit> {
    let line = |label: &str, value: &[u8], size: usize| {
        let more = if size > PREVIEW_BYTES { "..." } else { "" };
        format!("    {:<7} {}{more}\n", format!("{label}:"), quote(&value[..size.min(PREVIEW_BYTES)]))
    };
    let live = difference.live.as_ref().map(|live| line("now", &live.preview, live.value_size as usize));
    let value = stored.value(&difference.stored)?;
    Ok(live.unwrap_or_default() + &line(words.origin, &value, value.len()))
}

/// Returns whether the plan is to be applied, which a dry run is not. Fails if it may not fit into the quota.
pub(in crate::command) async fn confirm(
    invocation: &Invocation,
    cluster: Cluster<'_>,
    plan: &Plan,
) -> Result<bool, Exit> {
    if let Some(warning) = keyspace::quota::check(cluster, plan).await? {
        err(&format!("Warning: {warning}\n"));
    }
    if invocation.switch("dry-run") {
        return out("This was a dry run; nothing was changed.\n").map(|()| false);
    }
    if invocation.switch("yes") {
        return Ok(true);
    }
    let (keys, endpoints) = (counted(plan.writes(), "key"), cluster.client.endpoints().join(","));
    let prompt = format!("Change {keys} at {endpoints}? Type yes to continue: ");
    // On another thread, so that the connection to the cluster stays alive.
    if tokio::task::spawn_blocking(move || cli::confirm(&prompt)).await.map_err(Exit::error)?? {
        return Ok(true);
    }
    Err(Exit::error("not confirmed, so nothing was changed; type yes at the prompt, or use --yes"))
}

pub(in crate::command) fn summary(applied: &Applied, verb: &str, source: &str) -> String {
    let Applied { created, overwritten, .. } = applied;
    let keys = counted(created + overwritten, "key");
    format!("{verb} {keys} from {source}: {created} created, {overwritten} overwritten\n")
}

pub(in crate::command) fn print_rejection(key: &[u8], rejection: Rejection) {
    // The writes must not stop halfway for this. The summary that follows them reports the error.
    drop(out(format!("! skipped    {} ({rejection})\n", quote(key))));
}

/// The error for keys that [`print_rejection`] has listed.
pub(in crate::command) fn not_written(count: usize) -> Exit {
    Exit::error(format!(
        "{} could not be written, as listed above. Run the command again to see the current differences",
        counted(count, "key")
    ))
}
