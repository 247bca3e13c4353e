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
/// The pause after a checkpoint is this many times as long as writing it took.
const PAUSE_FACTOR: u32 = 20;
/// Limits the writes that a start must read from the database because of the pause.
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// Spaces checkpoints out while clients write. Under a heavy load, that of a small store is due every few seconds, and
/// writing it so often would cost the clients throughput.
struct Pause {
    until: Instant,
    /// The store's revision at the previous check.
    revision: Option<i64>,
}

impl Pause {
    fn after(began: Instant, finished: Instant) -> Pause {
        Pause { until: finished + ((finished - began) * PAUSE_FACTOR).min(PAUSE_MAX), revision: None }
    }

    /// It is over early if nothing was written since the previous check.
    fn is_over(&mut self, now: Instant, revision: i64) -> bool {
        now >= self.until || self.revision.replace(revision) == Some(revision)
    }
}

/// Runs for as long as the process does.
pub(crate) async fn run(shared: Arc<Shared>) {
    let settings = Settings::new(KeyReader::abridge);
    let mut writer = Writer::new(shared.disk.clone(), shared.core.derived_dir(), settings);
    loop {
        tokio::time::sleep(POLL).await;
        if !writer.may_have_work(shared.published.load().store.view.file()) {
            continue;
        }
        let (for_worker, began) = (shared.clone(), Instant::now());
        let work = move || (write_if_due(&for_worker, &mut writer), writer);
        let Ok((result, returned)) = tokio::task::spawn_blocking(work).await else { return };
        writer = returned;
        if let Err(error) = result {
            let message = "failed to write the key index checkpoint; the data is not affected, but the next start may take longer";
            let fields = [("error", error.to_string().into()), ("retry-interval", RETRY_INTERVAL.into())];
            shared.logger.warn(message, &fields);
            let retry_at = Instant::now() + RETRY_INTERVAL;
            wait_until(&shared, || Instant::now() >= retry_at).await;
        } else if began.elapsed() * PAUSE_FACTOR > POLL {
            let mut pause = Pause::after(began, Instant::now());
            let revision = || shared.published.load().store.view.revision();
            wait_until(&shared, || pause.is_over(Instant::now(), revision())).await;
        }
    }
}

/// Newly found corruption ends the wait, because the writer must then remove the checkpoint.
async fn wait_until(shared: &Shared, mut is_over: impl FnMut() -> bool) {
    let is_corrupt = || shared.published.load().store.view.file().corruption().is_some();
    let was_corrupt = is_corrupt();
    while !is_over() && is_corrupt() == was_corrupt {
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

#[cfg(test)]
mod tests {
    use super::*;

    /// The number of polls until the pause is over, if clients write during the first `busy` ones.
    fn polls(took: Duration, busy: u32) -> Option<u32> {
        let began = Instant::now();
        let mut pause = Pause::after(began, began + took);
        (0..1000).find(|&poll| pause.is_over(began + took + POLL * poll, poll.min(busy).into()))
    }

    #[test]
    fn the_pause_grows_with_the_cost_of_a_checkpoint_up_to_a_limit() {
        assert_eq!(polls(Duration::from_millis(500), u32::MAX), Some(10));
        assert_eq!(polls(Duration::from_secs(40), u32::MAX), Some(30));
    }

    #[test]
    fn the_pause_is_over_when_clients_stop_writing() {
        assert_eq!(polls(Duration::from_secs(40), 3), Some(4));
    }
}
