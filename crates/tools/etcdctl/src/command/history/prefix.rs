//! Prints the changes under a prefix.

use backup::clock::precise;
use backup::restore::revisions;
use bytes::Bytes;
use cli::json::{Writer, base64};
use cli::text::{counted, shown_key};
use cli::{Exit, Outcome, err};
use keyspace::changes::{Change, Gap, Interval, Item, Items, Repository, Row, Rows, Run, Time};
use keyspace::diff::Pair;
use keyspace::revisions::Revisions;

use super::{Listing, key};
use crate::command::data::output::Color;
use crate::command::data::scope;
use crate::command::undo::{self, Source};

/// That of `before 2026-01-31T12:00:00.000Z`.
const TIME_WIDTH: usize = 31;

struct View<'a, 'b> {
    listing: &'a mut Listing<'b>,
    revision_width: usize,
    rows: u64,
    /// The rows of gaps across which no key differs. They are not changes.
    empty_gaps: u64,
    has_only_deletions: bool,
}

/// The columns that every row has.
struct Heading {
    first: i64,
    last: i64,
    time: Option<Time>,
    change: &'static str,
    color: Color,
}

pub(super) fn print(
    listing: &mut Listing<'_>,
    items: Items<'_>,
    repository: Option<&dyn Repository>,
) -> Outcome {
    let (prefix, limit, mut missing) = (listing.selection.name(), listing.limit, Writer::list());
    let revision_width = (2 * listing.searched.to_string().len() + 1).max("REVISION".len());
    listing.output.write(if listing.is_json { "{\"changes\":[" } else { "" })?;
    let has_only_deletions = listing.invocation.switch("deletions");
    let mut view = View { listing, revision_width, rows: 0, empty_gaps: 0, has_only_deletions };
    let mut rows = Rows::new(items, prefix);
    while view.changes() < limit {
        let Some(row) = rows.next().transpose()? else { break };
        match row {
            Row::Run(run) => view.run(&run)?,
            Row::Other(Item::Change(_)) if has_only_deletions => {}
            Row::Other(Item::Change(put)) => view.put(&put)?,
            Row::Other(Item::Searched(revision, _)) => view.listing.pause_at(revision)?,
            Row::Other(Item::Compacted(revision)) => view.listing.compact_revision = Some(revision),
            Row::Other(Item::Missing(range)) => {
                missing.item(Writer::object().field("first", range.start()).field("last", range.end()).end());
                view.listing.output.flush()?;
                view.gap(&Gap::new(repository, prefix, range)?)?;
            }
        }
    }
    let (changes, View { listing, .. }) = (view.changes(), view);
    if listing.is_json {
        let mut end = Writer::object();
        end.field("missing", missing.end()).number("compact_revision", listing.compact_revision.unwrap_or(0));
        listing.output.write(format!("\n],{}\n", &end.end()[1..]))?;
    }
    if changes == 0 {
        let change = if has_only_deletions { "deletion" } else { "change" };
        return Err(Exit::error(format!("found no {change} {}{}", scope(prefix), listing.range())));
    }
    if !listing.is_json {
        listing.output.flush()?;
        let command = undo::command(listing.invocation, &"REVISIONS", Source::Same);
        err(&format!("To take back changes, run this with their revisions, such as 6-9,12:\n  {command}\n"));
    }
    Ok(())
}

impl View<'_, '_> {
    fn changes(&self) -> u64 {
        self.rows - self.empty_gaps
    }

    fn put(&mut self, put: &Change) -> Outcome {
        let (change, color) =
            if put.is_creation() { ("created", Color::Green) } else { ("updated", Color::Yellow) };
        let heading = Heading { first: put.revision(), last: put.revision(), time: put.time, change, color };
        let (old, new) = (put.previous.as_deref(), &put.kv.value);
        if self.listing.is_json {
            let mut json = self.with_values(heading.json(&put.kv.key), old.map(|old| &old.value), Some(new));
            if self.listing.has_patch {
                json.number("old_lease", old.map_or(0, |old| old.lease)).number("new_lease", put.kv.lease);
            }
            return self.item(&mut json);
        }
        self.line(&heading, &shown_key(&put.kv.key))?;
        match old {
            _ if !self.listing.has_patch => Ok(()),
            _ if put.is_creation() => self.listing.output.patch(&[], new),
            old => key::patch(self.listing, old, &put.kv),
        }
    }

    fn run(&mut self, run: &Run) -> Outcome {
        if self.listing.is_json {
            return self.item(&mut run_json(run));
        }
        let text = match run.keys {
            1 => shown_key(&run.key),
            keys if run.directory.is_empty() => format!("{keys} keys, from {}", shown_key(&run.key)),
            keys => format!("{keys} keys under {}", shown_key(&run.directory)),
        };
        self.line(&Heading::of_run(run), &text)?;
        self.listing.output.show()
    }

    fn gap(&mut self, gap: &Gap) -> Outcome {
        let (Some(comparison), Some(before)) = (&gap.comparison, gap.before) else {
            return self.unknown(gap);
        };
        if self.has_only_deletions {
            return comparison.removed.as_ref().map_or(Ok(()), |removed| self.run(removed));
        }
        // The row reaches up to the later state, because `undo` needs the states on both sides.
        let (first, after) = (*gap.revisions.start(), comparison.after());
        let heading = Heading { first, last: after, time: None, change: "gap", color: Color::Cyan };
        if self.listing.is_json {
            let mut json = heading.json(&[]);
            json.field("keys", comparison.differences).field("undo_revision", before);
            self.item(json.field("compared_revision", after))?;
        } else {
            let compared = format!("between revisions {before} and {after}");
            let text = match comparison.differences {
                0 => format!("not in the backup; no key differs {compared}"),
                keys => format!("not in the backup; {} changed {compared}", counted(keys, "key")),
            };
            self.line(&heading, &text)?;
        }
        self.empty_gaps += u64::from(comparison.differences == 0);
        let left = usize::try_from(self.listing.limit - self.changes()).unwrap_or(usize::MAX);
        for pair in comparison.pairs().take(left) {
            let Pair { key, old, new } = pair?;
            let (change, color) = match (&old, &new) {
                (None, _) => ("added", Color::Green),
                (_, None) => ("removed", Color::Red),
                _ => ("changed", Color::Yellow),
            };
            let heading = Heading { change, color, ..heading };
            if self.listing.is_json {
                self.item(&mut self.with_values(heading.json(&key), old.as_ref(), new.as_ref()))?;
                continue;
            }
            self.line(&heading, &shown_key(&key))?;
            if self.listing.has_patch {
                self.listing.output.patch(&old.unwrap_or_default(), &new.unwrap_or_default())?;
            }
        }
        self.listing.output.show()
    }

    /// A gap without a state on each side, such as the time before a backup or a compaction.
    fn unknown(&mut self, gap: &Gap) -> Outcome {
        let lacking = revisions(&gap.revisions);
        let text = match (self.listing.compact_revision, gap.before) {
            _ if self.listing.is_json => return Ok(()),
            (Some(revision), _) => format!(
                "Changes at revision {revision} and earlier are not listed, because the history is compacted."
            ),
            (None, None) => format!("The backup lacks {lacking}, which may have had other changes."),
            (None, Some(before)) => format!(
                "The backup lacks {lacking}, which may have had other changes. --rev {before} selects the state before."
            ),
        };
        self.listing.output.line(Color::Cyan, &text)?;
        self.listing.suggest_backup()
    }

    fn with_values(&self, mut json: Writer, old: Option<&Bytes>, new: Option<&Bytes>) -> Writer {
        for (name, value) in [("old_value", old), ("new_value", new)] {
            if let Some(value) = value.filter(|_| self.listing.has_patch) {
                json.field(name, base64(value));
            }
        }
        json
    }

    fn item(&mut self, json: &mut Writer) -> Outcome {
        self.rows += 1;
        self.listing.output.item(&json.end())
    }

    fn line(&mut self, heading: &Heading, text: &str) -> Outcome {
        let (width, has_times) = (self.revision_width, self.listing.has_times);
        let columns = |revision: &str, time: &str, change: &str, text: &str| {
            let time = if has_times { format!("{time:<TIME_WIDTH$}  ") } else { String::new() };
            format!("{revision:<width$}  {time}{change:<7}  {text}")
        };
        if self.rows == 0 {
            self.listing.output.write(columns("REVISION", "TIME", "CHANGE", "KEY\n"))?;
        }
        self.rows += 1;
        let revisions = Revisions::from(heading.first..=heading.last).to_string();
        let time = heading.time.map_or("-".to_owned(), |time| time.to_string());
        let line = columns(&revisions, &time, heading.change, text);
        self.listing.output.line(heading.color, &line)
    }
}

impl Heading {
    fn of_run(run: &Run) -> Heading {
        Heading { first: run.first, last: run.last, time: run.time, change: "deleted", color: Color::Red }
    }

    /// An open object. A gap has no key.
    fn json(&self, key: &[u8]) -> Writer {
        let mut json = Writer::object();
        json.text("change", self.change).field("first_revision", self.first).field("revision", self.last);
        if !key.is_empty() {
            json.field("key", base64(key)).text("name", &shown_key(key));
        }
        add_time(&mut json, self.time);
        json
    }
}

/// An open object.
fn run_json(run: &Run) -> Writer {
    let mut json = Heading::of_run(run).json(&run.key);
    json.field("keys", run.keys)
        .field("directory", base64(&run.directory))
        .field("undo_revision", run.undo_revision());
    json
}

pub(super) fn add_time(json: &mut Writer, time: Option<Time>) -> &mut Writer {
    match time {
        Some(Time::At(time)) => json.text("time", &precise(time)),
        Some(Time::Before(time)) => json.text("before", &precise(time)),
        Some(Time::Within(Interval { after, before })) => {
            json.text("after", &precise(after)).text("before", &precise(before))
        }
        None => json,
    }
}
