//! Detects a hung disk. Clients do not notice one while the other members form a quorum, so operators must be told.

use std::sync::Arc;
use std::time::{Duration, Instant};

use api::Status;
use api::error::ErrorCode;
use disk::monitor::MonitoredDisk;
use tokio::sync::Mutex;

use crate::member::handle::Shared;

/// Time between two checks for the log.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Time after which a disk that still hangs is logged again.
const REMINDER_INTERVAL: Duration = Duration::from_secs(60);

const REMEDY: &str = "Check this member's disk. Do not stop another member until it has recovered";

/// The state of the disks that hold this member's files.
pub(crate) struct DiskHealth {
    disk: Arc<MonitoredDisk>,
    /// The request timeout.
    hung_after: Duration,
    /// Held during a [`probe`], so that a hung disk blocks only one worker.
    probing: Arc<Mutex<()>>,
}

impl DiskHealth {
    pub(crate) fn new(disk: Arc<MonitoredDisk>, hung_after: Duration) -> DiskHealth {
        DiskHealth { disk, hung_after, probing: Arc::default() }
    }

    /// The age of the oldest unfinished disk operation; zero if there is none.
    pub(crate) fn stalled_for(&self) -> Duration {
        self.disk.longest_stall().map_or(Duration::ZERO, |stall| stall.duration)
    }

    /// The operation that has been running for longer than the request timeout, if any.
    pub(crate) fn hang(&self) -> Option<disk::monitor::Stall> {
        self.disk.longest_stall().filter(|stall| stall.duration > self.hung_after)
    }

    pub(crate) fn is_hung(&self) -> bool {
        self.hang().is_some()
    }
}

/// Checks that the disk responds, for a health check that writes nothing to the WAL.
pub(crate) async fn probe(shared: &Shared) -> Result<(), Status> {
    let (health, disk, dir) = (&shared.disk_health, shared.disk.clone(), shared.core.wal_path());
    if health.is_hung() {
        return Err(ErrorCode::Timeout.into());
    }
    let sync = async {
        let turn = health.probing.clone().lock_owned().await;
        let sync = move || {
            let _turn = turn;
            disk.sync_dir(&dir)
        };
        tokio::task::spawn_blocking(sync).await
    };
    match tokio::time::timeout(health.hung_after, sync).await {
        Ok(Ok(synced)) => synced.map_err(|error| Status::unknown(error.to_string())),
        Ok(Err(_)) => Err(ErrorCode::Stopped.into()),
        Err(_) => Err(ErrorCode::Timeout.into()),
    }
}

/// Logs each hang and its end, for as long as the process runs.
pub(crate) async fn log_hangs(shared: Arc<Shared>) {
    let mut logged_at: Option<Instant> = None;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let hang = shared.disk_health.hang();
        match (&hang, logged_at) {
            (None, None) => continue,
            (Some(_), Some(at)) if at.elapsed() < REMINDER_INTERVAL => continue,
            _ => logged_at = hang.is_some().then(Instant::now),
        }
        let logger = shared.logger.clone();
        let log = move || match hang {
            Some(stall) => {
                let fields = [
                    ("operation", stall.operation.into()),
                    ("path", stall.path.display().to_string().into()),
                    ("took", stall.duration.into()),
                    ("remedy", REMEDY.into()),
                ];
                logger.error("the disk is hung; this member is not ready", &fields);
            }
            None => logger.info("the disk responds again", &[]),
        };
        // The log may be a file on the same disk, and this thread serves probes.
        if tokio::task::spawn_blocking(log).await.is_err() {
            return;
        }
    }
}
