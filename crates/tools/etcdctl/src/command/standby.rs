//! `standby` and the commands below it.

mod follow;
mod promote;
mod status;

use std::path::{Path, PathBuf};

use ::standby::{Error, Status};
use cli::{Command, Exit, Flag, Invocation};

use super::backup::choices::CommandLine;

pub(super) static COMMAND: Command = Command {
    name: "standby",
    usage: "<subcommand>",
    short: "Keeps a database current from a backup, and promotes it to a cluster",
    long: "A standby is a restore that is kept nearly finished, usually at another site. It reads only the repository that
`etcdctl backup` writes, and compares its hash with the source's. It serves no clients until it is promoted.",
    examples: "  # At the standby site, as a service
  etcdctl standby follow s3://backups/etcd --dir /srv/standby

  # After the loss of the cluster
  etcdctl standby promote --dir /srv/standby --data-dir /srv/etcd",
    group: super::MAINTENANCE,
    is_new: true,
    children: &[&follow::COMMAND, &promote::COMMAND, &status::COMMAND],
    ..Command::EMPTY
};

const DIR: Flag = Flag::text(
    "dir",
    "",
    "the standby's directory (the packaged service uses /var/lib/etcd-standby/default)",
);

fn dir(invocation: &Invocation) -> Result<PathBuf, Exit> {
    match invocation.text(DIR.name) {
        "" => Err(Exit::arguments("--dir is required: the standby's directory")),
        dir => Ok(dir.into()),
    }
}

/// For the commands that take no repository.
fn reject_arguments(invocation: &Invocation) -> Result<(), Exit> {
    match invocation.argument(0) {
        Some(word) => {
            Err(Exit::arguments(format!("unexpected argument {word:?}; give the standby with --dir")))
        }
        None => Ok(()),
    }
}

/// The message and the exit code. The packaged service is not restarted after `Exit::arguments`.
fn exit(error: Error) -> Exit {
    match error {
        Error::Backup(error) => super::backup::exit(error),
        Error::NotAStandby(_)
        | Error::NotEmpty(_)
        | Error::OtherTimeline(_)
        | Error::Promoting(_)
        | Error::Promoted(_)
        | Error::SeveralMembers
        | Error::Bump(_) => Exit::arguments(error),
        _ => Exit::error(error),
    }
}

/// Like [`exit`]. If the operator has to decide, adds the command for each choice. `restore` makes the command that
/// restores the standby's repository.
pub(super) fn explain(
    error: Error,
    dir: &Path,
    promote: &CommandLine,
    restore: impl FnOnce(&Status) -> CommandLine,
) -> Exit {
    let (Error::Unsafe(_), Ok(status)) = (&error, Status::read(dir)) else { return exit(error) };
    let others = restore(&status).without(&["force", "offline"]).with(&status.source.flags());
    let forced = promote.clone().with_switch("force");
    let mut text = format!("{error}:\n  {forced}");
    if let Some(position) = status.position.as_ref().filter(|_| !status.rivals.is_empty()) {
        let mut names: Vec<String> = status.held.iter().chain(&status.rivals).cloned().collect();
        names.sort();
        let held = status.held.as_ref().unwrap_or(&position.timeline);
        text += &format!("\nThe standby holds timeline {held} at revision {}.", position.revision);
        if !promote.has("offline") {
            match ::standby::compare(&status, names.clone()) {
                Ok(comparison) => {
                    text += &comparison.text;
                    names = comparison.restorable;
                }
                Err(error) => text += &format!("\nThe keys of the timelines were not counted: {error}"),
            }
        }
        text += &others.for_timelines(&names);
    }
    Exit::error(text)
}
