//! `backup` and the commands below it.

mod restore;
mod verify;

use std::path::{Path, PathBuf};
use std::time::Duration;

use etcdutl::cli::{Command, Exit, Flag, Invocation, Kind, Outcome, out};
use etcdutl::command::copy_member;

use crate::backup::{Keep, Settings, Store, keep, lives, past};
use crate::global::{Session, block_on, file};

pub(super) static COMMAND: Command = Command {
    name: "backup",
    usage: "<folder | s3://bucket/prefix> [options]",
    short: "Keeps a backup of which any revision can be restored",
    long: "Saves the database of the cluster now and then, and every change in between, until it is told to end. Ended and
started again it goes on where it was. `etcdctl backup restore` makes a data directory as of any revision or moment.

A bucket is reached with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, and AWS_REGION if it has one.

With --data-dir, as in etcd 3.3, it copies the directory of a member that does not run.",
    examples: "  # Goes on until it is ended: run it as a service
  etcdctl backup /backups

  # Saves what is new and ends: run it by cron
  etcdctl backup /backups --once

  # As everything was at noon
  etcdctl backup restore /backups --time 2026-01-31T12:00:00Z --data-dir /var/lib/etcd",
    group: super::MAINTENANCE,
    is_new: true,
    persistent: &[
        Flag::switch("instance-credentials", "ask the metadata service of this machine for the bucket's credentials"),
        Flag::text("s3-cacert", "", "file of the certificates that the bucket's is checked against"),
        Flag::text("s3-endpoint", "", "URL of the service that has the bucket (default: Amazon's)"),
        Flag::text("s3-region", "", "region of the bucket (default: that of AWS_REGION)"),
    ],
    flags: &[
        Flag::text("backup-dir", "", "with --data-dir: the directory to make"),
        Flag::text("backup-wal-dir", "", "with --data-dir: the directory for the copy of the log"),
        Flag::text("data-dir", "", "copy the directory of a member that does not run"),
        Flag::new(Kind::Duration, "flush-every", "5s", "how long changes may wait before they are written"),
        Flag::new(Kind::Duration, "full-every", "24h", "how often the whole database is saved"),
        Flag::new(Kind::Duration, "keep", "168h", "how far back every revision can be restored"),
        Flag::switch("once", "end when everything up to now is saved"),
        Flag::text("wal-dir", "", "with --data-dir: the directory of its log"),
        Flag::new(Kind::Bool, "with-v3", "true", "taken for compatibility: keys are always copied"),
    ],
    children: &[&LIST, &restore::COMMAND, &verify::COMMAND],
    run: Some(run),
    ..Command::EMPTY
};

static LIST: Command = Command {
    name: "list",
    usage: "<folder | s3://bucket/prefix>",
    short: "Shows which revisions and moments a backup holds",
    run: Some(list),
    ..Command::EMPTY
};

/// Only the owner may read what is written: it holds everything, password hashes included.
fn keep_private() {
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o077));
}

fn store(invocation: &Invocation) -> Result<Store, Exit> {
    let [place] = &invocation.arguments[..] else {
        return Err(Exit::arguments("one place is expected: a folder, or s3://BUCKET/PREFIX"));
    };
    keep_private();
    let text = |name: &str| Some(invocation.text(name).to_owned()).filter(|text| !text.is_empty());
    let settings = Settings {
        endpoint: text("s3-endpoint"),
        region: text("s3-region"),
        ca: file(invocation, "s3-cacert")?,
        asks_instance: invocation.switch("instance-credentials"),
    };
    Store::open(&String::from_utf8_lossy(place), &settings)
}

/// The place of a backup that is only read. Opening one makes its folder, and a mistyped name is no reason for that.
fn existing(invocation: &Invocation) -> Result<Store, Exit> {
    let place = invocation.argument(0).unwrap_or_default();
    if invocation.arguments.len() == 1 && !place.contains("://") && !Path::new(&place).is_dir() {
        return Err(Exit::error(format!("{place}: there is no such folder")));
    }
    store(invocation)
}

fn run(invocation: &Invocation) -> Outcome {
    if invocation.is_given("data-dir") {
        return copy(invocation);
    }
    let store = store(invocation)?;
    let session = Session::open(invocation)?;
    let positive = |name: &str| match invocation.duration(name) {
        Duration::ZERO => Err(Exit::arguments(format!("--{name} must be more than 0"))),
        duration => Ok(duration),
    };
    let wanted = Keep {
        full_every: positive("full-every")?,
        keep: positive("keep")?,
        flush_every: positive("flush-every")?,
        once: invocation.switch("once"),
    };
    block_on(async {
        let client = session.client().await?;
        keep(&client, &store, wanted).await
    })
}

/// The offline copy of etcd 3.3.
fn copy(invocation: &Invocation) -> Outcome {
    let path =
        |name: &str| Some(PathBuf::from(invocation.text(name))).filter(|path| !path.as_os_str().is_empty());
    let from = path("data-dir").ok_or_else(|| Exit::arguments("--data-dir names no directory"))?;
    let to = path("backup-dir").ok_or_else(|| Exit::arguments("--backup-dir is needed with --data-dir"))?;
    keep_private();
    copy_member(&from, path("wal-dir").as_deref(), &to, path("backup-wal-dir").as_deref())
}

fn list(invocation: &Invocation) -> Outcome {
    let store = existing(invocation)?;
    block_on(async {
        let lives = lives(&store.list().await?);
        if lives.is_empty() {
            return Err(Exit::error("there is no backup here"));
        }
        for life in lives {
            out(format!("cluster {:x}\n", life.cluster))?;
            for full in &life.full {
                out(format!("  full copy  revision {:>12}  {}\n", full.revision, past::shown(full.at)))?;
            }
            // Files that follow each other without a gap are shown as one range.
            let mut changes = life.changes.iter().peekable();
            while let Some(first) = changes.next() {
                let mut last = first;
                while let Some(next) = changes.next_if(|next| next.first <= last.last + 1) {
                    last = next;
                }
                let (from, to, at) = (first.first, last.last, past::shown(last.at));
                out(format!("  changes    revisions {from} to {to}, the last at {at}\n"))?;
            }
        }
        Ok(())
    })
}
