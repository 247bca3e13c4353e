//! `backup restore`.

use std::path::{Path, PathBuf};

use etcdutl::cli::{Command, Exit, Flag, Invocation, Outcome, out};
use etcdutl::command::{RESTORE as RESTORE_SNAPSHOT, restore_request};
use etcdutl::restore::{AsOf, oldest_revision, restore_as_of};

use super::existing;
use crate::backup::{Local, Past, Store, Wanted, past};

pub(super) static COMMAND: Command = Command {
    name: "restore",
    usage: "<folder | s3://bucket/prefix> --data-dir {output dir} [options]",
    short: "Makes a member's directory as of any revision or moment",
    long: "Makes a member's directory as of any revision or moment; without either, of the newest one saved. Keys are those of
that revision; users, roles and leases are those of the last full copy before it.

For Kubernetes give --bump-revision 1000000000 --mark-compacted, so that its components notice.",
    flags: RESTORE_SNAPSHOT.flags,
    persistent: &[
        Flag::int("revision", "the revision to go back to"),
        Flag::text("time", "", "the moment to go back to: 2006-01-02T15:04:05Z"),
    ],
    run: Some(restore),
    ..Command::EMPTY
};

/// What to do about a damaged file: copies and changes can take the place of each other.
const WAY_ROUND: &str = "move it out of the backup, and a restore uses others where there are any";

/// What the flags say. In scripts their values come from variables, and an empty one does not mean the newest state.
fn wanted(invocation: &Invocation) -> Result<Wanted, Exit> {
    match (invocation.is_given("revision"), invocation.is_given("time")) {
        (false, false) => Ok(Wanted::Newest),
        (true, false) => match invocation.int("revision") {
            revision @ 1.. => Ok(Wanted::Revision(revision)),
            revision => Err(Exit::arguments(format!("--revision {revision}: the first revision is 1"))),
        },
        (false, true) => {
            let time = invocation.text("time");
            let moment = etcdutl::text::moment(time)
                .ok_or_else(|| Exit::arguments(format!("--time {time}: not 2006-01-02T15:04:05Z")))?;
            // A time without a fraction includes the whole second.
            Ok(Wanted::Moment(if time.contains('.') { moment } else { moment + 999 }))
        }
        (true, true) => Err(Exit::arguments("--revision and --time exclude each other")),
    }
}

fn restore(invocation: &Invocation) -> Outcome {
    let wanted = wanted(invocation)?;
    let store = existing(invocation)?;
    let request = restore_request(invocation, PathBuf::new())?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| Exit::error(format!("start the runtime: {error}")))?;
    // Beside the data directory, also if its name was given with a slash at the end.
    let mut copy = request.config.data_dir.components().collect::<PathBuf>().into_os_string();
    copy.push(".download");
    let (past, local) = runtime.block_on(find(&store, wanted, Path::new(&copy)))?;
    let request = etcdutl::restore::Request { file: local.path.clone(), ..request };
    let mut files = past.changes.iter();
    let mut read: std::vec::IntoIter<_> = Vec::new().into_iter();
    let mut changes = std::iter::from_fn(|| {
        loop {
            if let Some(crate::backup::Change { events, .. }) = read.next() {
                return Some(Ok(events));
            }
            match runtime.block_on(past::read(&store, files.next()?)) {
                Ok(changes) => read = changes.into_iter(),
                Err(exit) => return Some(Err(exit.message.unwrap_or_default())),
            }
        }
    });
    let mut as_of = past.revision.map(|revision| AsOf { revision, changes: &mut changes });
    restore_as_of(&request, as_of.as_mut()).map_err(|exit| with_way_round(exit, &past.full))?;
    out(told(&past, &request.config.data_dir, request.config.initial_cluster.len()))
}

/// What was restored. A backup can grow between the restores of two members, which then would never agree again.
fn told(past: &Past, to: &Path, members: usize) -> String {
    let what = past.revision.map_or("the full copy".to_owned(), |revision| format!("revision {revision}"));
    let (to, at) = (to.display(), past::shown(past.full_at));
    let others = if members > 1 { "; both must be the same for all members" } else { "" };
    format!("Restored {what} into {to}; users, roles and leases are those of {at}{others}\n")
}

/// Names a damaged file, and says how the restore succeeds without it. `copy` is the file of the full copy.
fn with_way_round(exit: Exit, copy: &str) -> Exit {
    const DAMAGED: &str = "its checksum does not match";
    let text = match &exit.message {
        Some(text) if text.starts_with("expected sha256") => format!("{copy}: {DAMAGED}"),
        Some(text) if text.ends_with(DAMAGED) => text.clone(),
        _ => return exit,
    };
    Exit::error(format!("{text}; {WAY_ROUND}"))
}

/// The first full copy that still has what is wanted, or the last one there is, whose restore then says what is
/// missing.
async fn find(store: &Store, wanted: Wanted, copy: &Path) -> Result<(Past, Local), Exit> {
    let mut found = Past::find(store, wanted).await?.into_iter().peekable();
    loop {
        let past = found.next().ok_or_else(|| Exit::error("there is no full copy in this backup"))?;
        let local = store.local(&past.full, copy).await?;
        let has_it = |revision| oldest_revision(&local.path).map(|oldest| revision >= oldest);
        if found.peek().is_none() || past.revision.map_or(Ok(true), has_it)? {
            return Ok((past, local));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// With one damaged copy of many, the restore failed with two rows of numbers.
    #[test]
    fn a_damaged_file_is_named_with_the_way_round_it() {
        let told = |text: &str| with_way_round(Exit::error(text), "life/full-1.db").message.unwrap();
        assert_eq!(
            told("expected sha256 [1 2], got [3 4]"),
            format!("life/full-1.db: its checksum does not match; {WAY_ROUND}")
        );
        let changes = "life/changes-1.bin: its checksum does not match";
        assert_eq!(told(changes), format!("{changes}; {WAY_ROUND}"));
        assert_eq!(told("no space left on device"), "no space left on device");
    }

    /// Two members that were restored from a backup that went on meanwhile had different keys.
    #[test]
    fn who_restores_several_members_is_told_what_must_be_the_same() {
        let past = Past { full: "f".into(), full_at: 0, revision: Some(31), changes: Vec::new() };
        let one = "Restored revision 31 into d; users, roles and leases are those of 1970-01-01T00:00:00Z";
        assert_eq!(told(&past, Path::new("d"), 1), format!("{one}\n"));
        assert_eq!(told(&past, Path::new("d"), 3), format!("{one}; both must be the same for all members\n"));
    }
}
