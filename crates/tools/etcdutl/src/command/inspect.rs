//! `inspect`: shows the contents of a member's files.

use std::path::PathBuf;

use cli::text::typed_key;
use cli::{Command, Exit, Flag, Invocation, Kind, Outcome, err, path_of};

use super::snapshot::Format;
use crate::inspect::{KeyQuery, Output, Wanted, entries, history, snapshots, space, value};
use datadir::database::{lock_wait, open};
use datadir::locate::{self, FileKind};

pub(super) static COMMAND: Command = Command {
    name: "inspect",
    short: "Shows the contents of a member's files without changing them",
    children: &[&DB, &SNAP, &WAL],
    is_new: true,
    ..Command::EMPTY
};

static DB: Command = Command {
    name: "db",
    usage: "<data directory, database or snapshot file>",
    short: "Shows buckets, revisions, and the prefixes and keys that use the most space",
    flags: &[
        Flag::new(Kind::Uint, "depth", "3", "number of slash-separated key components that form a prefix"),
        Flag::text("key", "", "show the history of this key instead; quote a binary key as the output does"),
        Flag::int("rev", "with --key: ignore changes after this revision (0 for the latest)"),
        Flag::new(Kind::Uint, "top", "10", "number of prefixes and keys to show"),
        Flag::switch("value", "with --key: print only the value, with Kubernetes objects as YAML"),
    ],
    run: Some(db),
    ..Command::EMPTY
};

static WAL: Command = Command {
    name: "wal",
    usage: "<data directory, WAL directory or segment>",
    short: "Shows the entries of a WAL",
    flags: &[
        Flag::new(Kind::Uint, "from", "0", "index of the first entry to show"),
        Flag::new(Kind::Uint, "limit", "0", "maximum number of entries to show (0 for all)"),
    ],
    run: Some(wal),
    ..Command::EMPTY
};

static SNAP: Command = Command {
    name: "snap",
    usage: "<data directory or .snap file>",
    short: "Shows the index, term and members of raft snapshots",
    run: Some(snap),
    ..Command::EMPTY
};

fn path(invocation: &Invocation) -> Result<PathBuf, Exit> {
    match &invocation.arguments[..] {
        [path] => Ok(path_of(path)),
        _ => Err(Exit::arguments("expected exactly one path: a data directory or a file")),
    }
}

fn output(invocation: &Invocation) -> Result<Output, Exit> {
    match Format::of(invocation)? {
        Format::Simple => Ok(Output::Text),
        Format::Json => Ok(Output::Json),
        Format::Fields | Format::Table | Format::Protobuf => {
            Err(Exit::arguments("inspect supports only --write-out=simple and --write-out=json"))
        }
    }
}

fn db(invocation: &Invocation) -> Outcome {
    let output = output(invocation)?;
    let (has_key, revision) = (invocation.is_given("key"), invocation.int("rev"));
    if !has_key && (invocation.switch("value") || revision != 0) {
        return Err(Exit::arguments("--value and --rev require --key"));
    }
    if revision < 0 {
        return Err(Exit::arguments("--rev must not be negative"));
    }
    let db = open(&locate::database(&path(invocation)?)?, true, lock_wait(invocation.text("timeout")))?;
    let view = db.reader().view();
    if has_key {
        let query = KeyQuery { key: typed_key(invocation.text("key")), revision, output };
        return if invocation.switch("value") { value(&view, &query) } else { history(&view, &query) };
    }
    let number = |name| usize::try_from(invocation.uint(name)).unwrap_or(usize::MAX);
    space(&view, Wanted { top: number("top"), depth: number("depth").max(1), output })
}

fn wal(invocation: &Invocation) -> Outcome {
    let (output, path) = (output(invocation)?, path(invocation)?);
    let segments = locate::files(&path, FileKind::Segment)?;
    if segments.is_empty() {
        return Err(Exit::error(format!(
            "found no WAL in {}; if the member uses --wal-dir, give that directory",
            path.display()
        )));
    }
    let limit = usize::try_from(invocation.uint("limit")).ok().filter(|limit| *limit > 0);
    entries(&segments, invocation.uint("from"), limit.unwrap_or(usize::MAX), output)
}

fn snap(invocation: &Invocation) -> Outcome {
    let (output, path) = (output(invocation)?, path(invocation)?);
    let files = locate::files(&path, FileKind::RaftSnapshot)?;
    if files.is_empty() {
        err(&format!(
            "Found no .snap files in {}. A member writes the first one after --snapshot-count entries.\n",
            path.display()
        ));
    }
    snapshots(&files, output)
}
