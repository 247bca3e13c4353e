//! `snapshot`.

use std::fmt::Display;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::error::{CATCHING_UP, DATA_DIFFERS, DISK_FULL, FILES_LOST};
use api::etcdserverpb::{SnapshotRequest, StatusRequest};
use backup::download::Download;
use cli::{BAD_CONNECTION, Command, Exit, INTERRUPTED, Invocation, Outcome, out, path_of};
use client::{Client, Config, Context, Error};
use disk::os::OsDisk;
use disk::{Disk, OpenMode};
use gotext::quantity;
use snapcopy::{CHECKSUM_BYTES, Copier, Verifier};

use super::get::next;
use crate::global::{Session, block_on};
use crate::log;

pub(super) static COMMAND: Command = Command {
    name: "snapshot",
    short: "Saves, checks and restores snapshots of a member's database",
    examples: "  # Save a snapshot of the member at the default endpoint
  etcdctl snapshot save /backup/etcd-snapshot.db

  # Save a snapshot of another member, using TLS
  etcdctl --endpoints=https://127.0.0.1:2379 --cacert=ca.crt --cert=etcd.crt --key=etcd.key snapshot save FILE

  # Authenticate with a user name and password
  etcdctl --user=root --password=password123 snapshot save FILE

  # Include a timestamp in the file name
  etcdctl snapshot save /backup/etcd-$(date +%Y%m%d_%H%M%S).db",
    group: super::MAINTENANCE,
    children: &[&etcdutl::command::RESTORE, &SAVE, &etcdutl::command::STATUS],
    ..Command::EMPTY
};

static SAVE: Command = Command {
    name: "save",
    usage: "<filename>",
    short: "Saves a snapshot of a member's database to a file",
    run: Some(save),
    ..Command::EMPTY
};

const CALLER: &str = "etcdctl/snapshot.rs";
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

fn save(invocation: &Invocation) -> Outcome {
    let [file] = &invocation.arguments[..] else {
        return Err(Exit::arguments("snapshot save expects one argument <filename>"));
    };
    let path = path_of(file);
    let session = Session::open(invocation)?;
    let context = session.context_if_given();
    block_on(async {
        let interrupted = |why: String| Exit::new(INTERRUPTED, why);
        let endpoints = &session.config.endpoints;
        if endpoints.len() != 1 {
            let text = format!(
                "snapshot must be requested to one selected node, not multiple [{}]",
                endpoints.join(" ")
            );
            return Err(interrupted(text));
        }
        let config = Config { logger: "client".into(), ..session.config.clone() };
        let client = session.connect(config).await.map_err(|exit| match exit.code {
            BAD_CONNECTION => Exit { code: INTERRUPTED, ..exit },
            _ => exit,
        })?;
        let version = download(&client, context, &endpoints[0], &path).await.map_err(interrupted)?;
        warn_if_degraded(&client).await;
        out([b"Snapshot saved at ", &file[..], b"\n"].concat())?;
        if version.is_empty() { Ok(()) } else { out(format!("Server version {version}\n")) }
    })
}

/// A degraded member serves snapshots while its data may be the best copy left, but they are no ordinary backups.
async fn warn_if_degraded(client: &Client) {
    // The snapshot is saved, and proxies or permissions may keep the status from this client.
    let Ok(status) = client.call(StatusRequest {}, Context::timeout(STATUS_TIMEOUT)).await else { return };
    let is_degraded =
        |error: &&String| [DISK_FULL, CATCHING_UP, FILES_LOST, DATA_DIFFERS].contains(&error.as_str());
    for error in status.errors.iter().filter(is_degraded) {
        log::line(
            "warn",
            "",
            CALLER,
            "the snapshot may lack data that other members have",
            &[("reason", error)],
        );
    }
}

/// Downloads to a temporary file next to `path`, which appears only once it is complete and synced. Returns
/// the server's storage version.
async fn download(client: &Client, context: Context, endpoint: &str, path: &Path) -> Result<String, String> {
    let mut part = path.as_os_str().to_owned();
    part.push(".part");
    let part = PathBuf::from(part);
    let shown = part.display().to_string();
    let file =
        private_file(&part).map_err(|error| format!("could not open {shown} ({})", describe(&error)))?;
    let info = |message: &str, fields: &[(&str, &str)]| log::line("info", "", CALLER, message, fields);
    info("created temporary db file", &[("path", &shown)]);
    let started = Instant::now();
    let fetched = fetch(client, context, endpoint, file).await;
    let (size, version) = match fetched {
        Ok(fetched) => fetched,
        Err(why) => {
            // A partial download is useless. The error to report is the first one, not one from this removal.
            drop(fs::remove_file(&part));
            return Err(why);
        }
    };
    let (size, took) = (quantity::bytes(size), quantity::duration(started.elapsed()));
    let fields = [("endpoint", endpoint), ("size", &size), ("took", &took), ("etcd-version", &version)];
    info("fetched snapshot", &fields);
    into_place(&part, path)?;
    info("saved", &[("path", &path.display().to_string())]);
    Ok(version)
}

/// Gives a complete download its name, or removes it: it can be as large as what is left of the disk.
fn into_place(part: &Path, path: &Path) -> Result<(), String> {
    fs::rename(part, path).map_err(|error| {
        let (from, to, why) = (part.display(), path.display(), gotext::os_words(&error));
        let why = if path.is_dir() { "file exists" } else { &why };
        drop(fs::remove_file(part));
        format!("could not rename {from} to {to} (rename {from} {to}: {why})")
    })?;
    // Until then a power cut can take the name away again. Not every file system can do this for a directory.
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let _or_soon = File::open(folder).and_then(|folder| folder.sync_all());
    Ok(())
}

/// Creates a file that only its owner can read: the database holds everything, including password hashes.
fn private_file(path: &Path) -> disk::Result<Arc<dyn disk::File>> {
    OsDisk::new().open(path, OpenMode::Truncate, 0o600).map(Arc::from)
}

/// An error of the file system, with upstream's wording.
fn describe(error: &disk::Error) -> String {
    format!("{} {}: {}", error.operation, error.path.display(), gotext::os_words(&error.source))
}

/// Writes the stream to the file, and syncs it. Returns the size and the server's storage
/// version.
async fn fetch(
    client: &Client,
    context: Context,
    endpoint: &str,
    file: Arc<dyn disk::File>,
) -> Result<(u64, String), String> {
    let opened = client.stream(SnapshotRequest {}, context).await;
    if !matches!(opened, Err(Error::DeadlineExceeded)) {
        log::line("info", "client", CALLER, "opened snapshot stream; downloading", &[]);
    }
    // A refusal of the server comes in the place of the first message.
    let mut stream = opened.map_err(|error| match error {
        Error::DeadlineExceeded => error.to_string(),
        error => ended(&error),
    })?;
    log::line("info", "", CALLER, "fetching snapshot", &[("endpoint", endpoint)]);
    let (mut download, mut version) = (Download::default(), String::new());
    let unwritten = |why: &dyn Display| format!("could not write snapshot: {why}");
    let disk_failed = |error: disk::Error| unwritten(&describe(&error));
    let mut copier = Copier::start(&file, Some(Verifier::default())).map_err(disk_failed)?;
    loop {
        let received = next(&mut stream, context).await.map_err(|error| {
            ended(&error);
            unwritten(&error)
        })?;
        let Some(piece) = received else { break };
        download.count(&piece);
        if version.is_empty() {
            version = piece.version;
        }
        copier.write(&piece.blob).map_err(disk_failed)?;
    }
    let verifier = copier.finish().map_err(disk_failed)?.expect("the copier was given a verifier");
    let size = download.finish(verifier).map_err(|error| error.to_string())?;
    log::line("info", "client", CALLER, "completed snapshot read; closing", &[]);
    file.sync_all().map_err(|error| format!("could not fsync snapshot: {}", describe(&error)))?;
    // The reported size does not include the checksum.
    Ok((size.saturating_sub(CHECKSUM_BYTES as u64), version))
}

/// Logs why the stream has ended. Returns that in the form of gRPC.
fn ended(error: &Error) -> String {
    let why = match error {
        Error::Status(status) => status.to_string(),
        other => other.to_string(),
    };
    let message = "failed to receive from snapshot stream; closing";
    log::line("warn", "client", CALLER, message, &[("error", &why)]);
    why
}

#[cfg(test)]
mod tests {
    use api::ErrorCode;

    use super::*;

    /// Each try with a folder in the place of a file left a copy of the database beside it.
    #[test]
    fn a_download_that_cannot_be_renamed_is_removed() {
        let scratch = tempfile::tempdir().unwrap();
        let (part, folder) = (scratch.path().join("backup.part"), scratch.path().join("backup"));
        fs::write(&part, "database").unwrap();
        fs::create_dir(&folder).unwrap();
        let why = into_place(&part, &folder).unwrap_err();
        assert!(why.starts_with("could not rename ") && why.ends_with(": file exists)"), "{why}");
        assert!(!part.exists());
        fs::write(&part, "database").unwrap();
        assert_eq!(into_place(&part, &scratch.path().join("other")), Ok(()));
        assert_eq!(fs::read(scratch.path().join("other")).unwrap(), b"database");
    }

    #[test]
    fn a_refusal_is_told_in_the_form_of_grpc() {
        let refused = Error::from(ErrorCode::PermissionDenied);
        let text = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
        assert_eq!(ended(&refused), text);
    }
}
