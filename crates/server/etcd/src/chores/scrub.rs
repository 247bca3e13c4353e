//! Drives the scrubber, and logs and counts the corruption that it or any other reader finds.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use etcdserver::scrub::{FileKind, Files, Finding, Scrubber, Step};
use wal::scrub::LogEnd;

use crate::member::handle::Shared;
use crate::member::lines::data_remedy;

/// The longest time until corruption that a request has found is logged.
const POLL: Duration = Duration::from_secs(1);
/// How long ordinary reads rely on the verification of a page. Verifying it for each would multiply the cost of a range.
const VERIFICATION_LIFETIME: Duration = Duration::from_secs(10);

/// Runs for as long as the process does. It begins at once if startup has not verified all data.
pub(crate) async fn run(shared: Arc<Shared>, wal_end: LogEnd, has_unverified_data: bool) {
    let interval_ns = u64::try_from(shared.config.special.scrub_interval.as_nanos()).unwrap_or(u64::MAX);
    let mut scrubber = Scrubber::new(interval_ns, shared.core.seed, shared.now());
    if has_unverified_data {
        scrubber.begin_now(shared.now());
    }
    let mut expired = Instant::now();
    loop {
        if expired.elapsed() >= VERIFICATION_LIFETIME {
            shared.published.load().store.view.file().expire_verifications();
            expired = Instant::now();
        }
        if let Some(finding) = scrubber.database_finding(shared.published.load().store.view.file()) {
            report(&shared, &finding);
        }
        let wait = Duration::from_nanos(scrubber.due_ns().saturating_sub(shared.now().mono_ns));
        if !wait.is_zero() {
            tokio::time::sleep(wait.min(POLL)).await;
            continue;
        }
        let (shared, wal_end) = (shared.clone(), wal_end.clone());
        let work = move || {
            step(&shared, &mut scrubber, &wal_end);
            scrubber
        };
        let Ok(returned) = tokio::task::spawn_blocking(work).await else { return };
        scrubber = returned;
    }
}

fn step(shared: &Shared, scrubber: &mut Scrubber, wal_end: &LogEnd) {
    let database = shared.published.load().store.view.file().clone();
    let snapshot_index = shared.snapshot_recorded.load(Ordering::Acquire);
    let files =
        Files { disk: &*shared.disk, config: &shared.core, database: &database, wal_end, snapshot_index };
    let (now, metrics) = (shared.now(), &shared.metrics.scrub);
    match scrubber.step(now, files) {
        Step::Read(bytes) => metrics.read_bytes.add(bytes),
        Step::Found(finding) => report(shared, &finding),
        Step::Failed(error) => {
            shared.logger.warn("the scrubber cannot read a file; check the disk", &[("error", error.into())]);
        }
        Step::Finished { is_complete: true } => {
            metrics.last_pass.set(Duration::from_nanos(now.wall_ns).as_secs() as i64);
        }
        Step::Finished { is_complete: false } => {}
    }
}

fn report(shared: &Shared, finding: &Finding) {
    let mut fields = vec![
        ("file", finding.kind.name().into()),
        ("path", finding.path.display().to_string().into()),
        ("error", (&finding.detail).into()),
    ];
    if finding.is_obsolete {
        if finding.kind == FileKind::Wal {
            shared.repairs.note_corrupt_old_segment(&finding.path);
            let remedy = "Before you swap back to upstream etcd, move this segment and all older ones away";
            fields.push(("remedy", remedy.into()));
        }
        return shared.logger.warn("found corruption in an obsolete file; no data is affected", &fields);
    }
    shared.metrics.scrub.corrupt_files[finding.kind as usize].add(1);
    let remedy = format!("Unless the member repairs itself, stop it. {}", data_remedy(&shared.core));
    fields.push(("remedy", remedy.into()));
    shared.logger.error("found corruption", &fields);
}
