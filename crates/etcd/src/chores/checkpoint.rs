//! Drives the writer of the key index checkpoint, on a worker thread, so that no request waits for it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bolt::checkpoint::{Settings, Step, Writer};
use mvcc::KeyReader;

use crate::member::handle::Shared;

/// Time between two checks of whether a checkpoint is due.
const POLL: Duration = Duration::from_secs(1);
/// Time between a failure and the next attempt, which may read much of the database again.
const RETRY_INTERVAL: Duration = Duration::from_secs(300);

/// Runs for as long as the process does.
pub(crate) async fn run(shared: Arc<Shared>) {
    let settings = Settings::new(KeyReader::abridge);
    let mut writer = Writer::new(shared.disk.clone(), shared.core.derived_dir(), settings);
    loop {
        tokio::time::sleep(POLL).await;
        if !writer.may_have_work(shared.published.load().store.view.file()) {
            continue;
        }
        let for_worker = shared.clone();
        let work = move || (write_if_due(&for_worker, &mut writer), writer);
        let Ok((result, returned)) = tokio::task::spawn_blocking(work).await else { return };
        writer = returned;
        if let Err(error) = result {
            let message = "failed to write the key index checkpoint; the data is not affected, but the next start may take longer";
            let fields = [("error", error.to_string().into()), ("retry-interval", RETRY_INTERVAL.into())];
            shared.logger.warn(message, &fields);
            wait_for_retry(&shared).await;
        }
    }
}

/// Newly found corruption ends the wait, because the writer must then remove the checkpoint.
async fn wait_for_retry(shared: &Shared) {
    let is_corrupt = || shared.published.load().store.view.file().corruption().is_some();
    let (began, was_corrupt) = (Instant::now(), is_corrupt());
    while began.elapsed() < RETRY_INTERVAL && is_corrupt() == was_corrupt {
        tokio::time::sleep(POLL).await;
    }
}

fn write_if_due(shared: &Shared, writer: &mut Writer) -> Result<(), bolt::checkpoint::Error> {
    let began = Instant::now();
    while !shared.stops() {
        let step_began = Instant::now();
        let view = shared.published.load().store.view.file().clone();
        let step = writer.step(&view)?;
        drop(view);
        match step {
            Step::Idle => break,
            // Requests get the disk and the CPU for at least half of the time.
            Step::Working => std::thread::sleep(step_began.elapsed().min(POLL)),
            Step::Written { bytes } => {
                let fields = [("size-bytes", bytes.into()), ("took", began.elapsed().into())];
                shared.logger.info("saved the key index checkpoint", &fields);
                break;
            }
        }
    }
    Ok(())
}
