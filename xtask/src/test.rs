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

use std::time::Instant;

pub(crate) use self::build::OPTIMIZED_BINARIES;
use self::catalog::Catalog;
use self::job::{Environment, Job};
use self::select::Selection;
use crate::peers;
use crate::shell::{Failure, Result};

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
    if matches!(selection, Selection::All | Selection::Rest | Selection::Nightly) {
        peers::for_tests()?;
    }
    let environment = Environment::new(&selection, built.server_dir.as_deref());
    let jobs = Job::plan(&built.binaries, &selection)?;
    let build_time = started.elapsed();

    let summary = queue::run(jobs, &environment);
    print!("{}", summary.render(build_time, started.elapsed() - build_time));
    if summary.is_success() { Ok(()) } else { Err(Failure::new("some tests did not pass")) }
}
