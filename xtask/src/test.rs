//! `cargo xtask test`: builds the selected suites, runs each in a process of its own, and prints one summary.
//!
//! Reading order: `catalog.rs` (which suites exist), `select.rs` and `sets.rs` (which of them run), `build.rs`,
//! `job.rs`, `queue.rs`, `report.rs`. `unreached.rs` finds tests that no command would run.

mod build;
mod cargo_json;
mod catalog;
mod job;
mod queue;
mod report;
mod select;
mod sets;
mod unreached;

use std::path::Path;
use std::time::Instant;

pub(crate) use self::build::{OPTIMIZED_BINARIES, quick_build_flags};
use self::catalog::Catalog;
use self::job::{Environment, Job};
use self::report::{Outcome, Summary};
use self::select::{Selection, covers};
use self::sets::NEEDS_RELEASE;
use crate::shell::{Failure, Result};
use crate::{dist, peers};

/// Names a directory with the files of a release, which are then tested instead of being built.
pub(crate) const DIST_DIR: &str = "MAINSTAY_DIST_DIR";

pub(crate) fn run(arguments: &[String]) -> Result<()> {
    let started = Instant::now();
    let catalog = Catalog::load()?;
    if arguments == ["--list"] {
        print!("{}", catalog.names());
        return Ok(());
    }
    unreached::check(&catalog)?;
    let selection = Selection::parse(arguments, &catalog)?;
    let built = build::build(&catalog, &selection)?;
    match selection {
        Selection::All | Selection::Rest => peers::for_tests()?,
        Selection::Nightly => peers::for_nightly_tests()?,
        Selection::Quick | Selection::Named(_) => {}
    }
    let mut environment = Environment::new(&selection, built.server_dir.as_deref());
    let mut jobs = Job::plan(&built.binaries, &selection)?;
    let mut summary = Summary::default();
    let needs_release = |job: &Job| covers(NEEDS_RELEASE, &job.suite);
    if jobs.iter().any(needs_release)
        && let Err(why) = provide_packages(&selection, built.server_dir.as_deref(), &mut environment)
    {
        for job in jobs.extract_if(.., |job| needs_release(job)) {
            summary.add(&job.suite, Outcome::not_run(format!("cannot build the packages: {why}")));
        }
    }
    let build_time = started.elapsed();

    queue::run(jobs, &environment, &mut summary);
    print!("{}", summary.render(build_time, started.elapsed() - build_time));
    if summary.is_success() { Ok(()) } else { Err(Failure::new("some tests did not pass")) }
}

/// Builds the packages before any test starts, so that no test competes with the build for CPU time.
///
/// A release build compiles every crate again, so `--all` and `--rest` pack the binaries that they have already built.
fn provide_packages(
    selection: &Selection,
    server_dir: Option<&Path>,
    environment: &mut Environment,
) -> Result<()> {
    match (selection, server_dir) {
        _ if std::env::var_os(DIST_DIR).is_some() => {}
        (Selection::All | Selection::Rest, Some(dir)) => {
            environment.use_packages(&dist::pack_for_tests(dir)?);
        }
        _ => dist::run(dist::Target::host()?)?,
    }
    Ok(())
}
