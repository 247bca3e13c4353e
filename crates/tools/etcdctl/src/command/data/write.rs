//! Shows a plan, asks for confirmation, and writes its keys, for `import` and `backup restore --prefix`.
//!
//! Keys and values can hold any bytes, so they are always printed quoted and escaped.

use cli::progress::Progress;
use cli::text::counted;
use cli::{Exit, Invocation, Outcome, out};
use gotext::{quantity, quote};
use keyspace::Error;
use keyspace::apply::{Rejection, Writer};
use keyspace::cluster::Cluster;
use keyspace::plan::{Action, Difference, ExistingKeys, PREVIEW_BYTES, Plan};
use keyspace::stored::Stored;

use super::output::Output;

/// The words in which the commands differ.
#[derive(Clone, Copy)]
pub(in crate::command) struct Words {
    /// Where the keys come from.
    pub(in crate::command) origin: &'static str,
    /// What is said of a lease that the cluster lacks.
    pub(in crate::command) missing_lease: &'static str,
    /// What is said of an existing key that keeps its lease.
    pub(in crate::command) same_lease: &'static str,
}

pub(in crate::command) fn existing_keys(invocation: &Invocation) -> ExistingKeys {
    if invocation.switch("overwrite") { ExistingKeys::Overwrite } else { ExistingKeys::Keep }
}

pub(in crate::command) fn print_plan(
    invocation: &Invocation,
    stored: &Stored,
    plan: &Plan,
    words: Words,
) -> Outcome {
    let mut output = Output::new(Progress::counting("listing", "keys"));
    let shows_values = invocation.switch("show-values");
    for difference in plan.differences() {
        let difference = difference?;
        output.write(describe(&difference, words))?;
        if shows_values {
            output.write(values(stored, &difference, words)?)?;
        }
    }
    output.flush()
}

fn describe(difference: &Difference, Words { origin, missing_lease, same_lease }: Words) -> String {
    let Difference { stored, live, .. } = difference;
    let size = quantity::bytes(stored.value_size);
    let state = match live {
        None => format!("missing; {size} in the {origin}"),
        Some(live) => format!(
            "modified at revision {}; {} now, {size} in the {origin}{}",
            live.mod_revision,
            quantity::bytes(live.value_size),
            match live.lease {
                lease if lease != stored.lease => ", different lease",
                0 => "",
                _ => same_lease,
            }
        ),
    };
    let key = quote(&stored.key);
    match difference.action() {
        Action::Create => format!("+ create     {key} ({state})\n"),
        Action::Overwrite => format!("~ overwrite  {key} ({state})\n"),
        Action::Keep => format!("= keep       {key} ({state})\n"),
        Action::SkipMissingLease => {
            format!("! skip       {key} (lease {:016x} {missing_lease})\n", stored.lease)
        }
    }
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
    super::quota::check(cluster, plan).await?;
    if invocation.switch("dry-run") {
        return out("This was a dry run; nothing was changed.\n").map(|()| false);
    }
    if invocation.switch("yes") {
        return Ok(true);
    }
    let (keys, endpoints) = (counted(plan.writes(), "key"), cluster.client.endpoints().join(","));
    let prompt = format!("Write {keys} to {endpoints}? Type yes to continue: ");
    // On another thread, so that the connection to the cluster stays alive.
    if tokio::task::spawn_blocking(move || cli::confirm(&prompt)).await.map_err(Exit::error)?? {
        return Ok(true);
    }
    Err(Exit::error("not confirmed, so nothing was changed; type yes at the prompt, or use --yes"))
}

/// What was written.
#[derive(Default)]
pub(in crate::command) struct Applied {
    created: usize,
    overwritten: usize,
    /// Keys whose lease expired after the comparison.
    pub(in crate::command) expired: usize,
    /// Keys that were rejected for another reason.
    pub(in crate::command) rejected: usize,
    /// The error that stopped the writes early.
    pub(in crate::command) failure: Option<Error>,
}

impl Applied {
    pub(in crate::command) fn summary(&self, verb: &str, source: &str) -> String {
        let Applied { created, overwritten, .. } = self;
        let keys = counted(created + overwritten, "key");
        format!("{verb} {keys} from {source}: {created} created, {overwritten} overwritten\n")
    }
}

/// Writes the keys, and lists those that are rejected.
pub(in crate::command) async fn apply(
    cluster: Cluster<'_>,
    stored: &Stored,
    plan: &Plan,
) -> Result<Applied, Exit> {
    let (mut writer, mut applied) = (Writer::new(cluster, stored, plan), Applied::default());
    applied.failure = loop {
        let (write, rejection) = match writer.next_rejection().await {
            Ok(Some(rejected)) => rejected,
            end => break end.err(),
        };
        out(format!("! skipped    {} ({rejection})\n", quote(&write.stored.key)))?;
        *(if rejection == Rejection::LeaseExpired { &mut applied.expired } else { &mut applied.rejected }) +=
            1;
    };
    Ok(Applied { created: writer.created, overwritten: writer.overwritten, ..applied })
}

/// The error for keys that [`apply`] has listed.
pub(in crate::command) fn not_written(count: usize) -> Exit {
    Exit::error(format!(
        "{} could not be written, as listed above. Run the command again to see the current differences",
        counted(count, "key")
    ))
}
