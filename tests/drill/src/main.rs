//! Runs random sequences of operator procedures and faults on real binaries under client load. See `docs/internals/drills.md`.
//!
//! Reading order: `plan.rs` and `generate.rs` (what to do), `runner.rs` and `shrink.rs` (one process per drill), and
//! within that process `world.rs`, `machine.rs`, `volume.rs`, `load.rs`, `ledger.rs`, `steps.rs` and `checks.rs`.
//! `compare.rs` is the mode that compares what clients experience, and `exemption.rs` lists what is not compared.
//! `named.rs` has the plans that repeat one kind of fault, and `stress.rs` runs them. `sites.rs` runs the plan `sites`.
#![allow(clippy::disallowed_methods, reason = "processes are waited for")]

mod checks;
mod compare;
mod exemption;
mod generate;
mod ledger;
mod load;
mod log_pipe;
mod machine;
mod named;
mod plan;
mod runner;
mod shrink;
mod sites;
mod steps;
mod stress;
mod tools;
mod verdict;
mod volume;
mod world;

use std::num::NonZeroUsize;
use std::ops::Range;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Instant;

use clap::builder::ArgPredicate;
use clap::{ArgGroup, Parser};

use crate::compare::Comparer;
use crate::machine::Releases;
use crate::plan::{Action, Plan, Setting};
use crate::runner::Runner;
use crate::verdict::{Check, Failure};

/// Drills mostly wait.
const JOBS_PER_CORE: usize = 6;
/// A comparison has two clusters, and measures times.
const COMPARISONS_PER_CORE: usize = 2;

/// Runs random operator procedures and faults on real binaries, and shrinks a sequence that fails.
#[derive(Parser)]
#[command(bin_name = "cargo xtask drill", group(ArgGroup::new("drills").required(true).multiple(true)))]
struct Arguments {
    /// Run the drills of these seeds
    #[arg(long, group = "drills", value_name = "N,...", value_delimiter = ',')]
    seed: Vec<u64>,
    /// Run the seeds from A up to, but not including, B
    #[arg(long, group = "drills", value_name = "A..B", value_parser = parse_range)]
    seeds: Option<Range<u64>>,
    /// Run a sequence as a drill prints it; can be repeated
    #[arg(long, group = "drills", value_name = "SEQUENCE")]
    replay: Vec<Plan>,
    /// Leave these steps out of every sequence
    #[arg(long, value_name = "STEP,...", value_delimiter = ',', hide_possible_values = true)]
    without: Vec<Action>,
    #[command(flatten)]
    compare: compare::Options,
    #[command(flatten)]
    named: named::Options,
    /// Drills that run at the same time [default: 6 per core, or 2 with --compare]
    #[arg(long, value_name = "N")]
    jobs: Option<NonZeroUsize>,
    /// Directory of the binaries under test [default: those of this tree]
    #[arg(long, value_name = "DIR")]
    binaries: Option<PathBuf>,
    /// Directory of the previous release's binaries
    #[arg(long, value_name = "DIR")]
    previous: Option<PathBuf>,
    /// Directory that keeps the logs of failed drills
    #[arg(long, value_name = "DIR", default_value = "target/drills")]
    logs: PathBuf,
    /// Keep the logs of drills that pass, too
    #[arg(long)]
    keep_logs: bool,
    /// Shrink at most this many failed sequences
    #[arg(
        long,
        value_name = "N",
        default_value_t = 3,
        default_value_if("plan", "sites", "3"),
        default_value_if("plan", ArgPredicate::IsPresent, "0")
    )]
    shrink: usize,
    /// Print the sequences without running them
    #[arg(long)]
    print: bool,
    /// The file with the job of a child process
    #[arg(long, group = "drills", hide = true)]
    execute: Option<PathBuf>,
}

fn parse_range(text: &str) -> Result<Range<u64>, &'static str> {
    let range = text.split_once("..").and_then(|(from, to)| Some(from.parse().ok()?..to.parse().ok()?));
    range.filter(|range| !range.is_empty()).ok_or("expected A..B, where A is less than B")
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if let Some(job) = &arguments.execute {
        runner::execute(job);
        return ExitCode::SUCCESS;
    }
    let seeds = arguments.seed.iter().copied().chain(arguments.seeds.clone().unwrap_or_default());
    let replays = arguments.replay.iter().enumerate().map(|(i, plan)| (format!("replay-{i}"), plan.clone()));
    let generate = if arguments.compare.is_enabled { compare::generate::plan } else { generate::plan };
    if let Err(error) = arguments.named.validate() {
        eprintln!("drill: {error}");
        return ExitCode::from(2);
    }
    let generate = |seed| arguments.named.plan(seed).unwrap_or_else(|| generate(seed));
    let mut drills: Vec<(String, Plan)> =
        seeds.map(|seed| (format!("seed-{seed}"), generate(seed))).chain(replays).collect();
    for (_, plan) in &mut drills {
        plan.steps.retain(|step| !arguments.without.contains(&step.action));
    }
    if arguments.print {
        drills.iter().for_each(|(name, plan)| println!("{name}: {plan}"));
        return ExitCode::SUCCESS;
    }
    run(arguments, &drills).unwrap_or_else(|failure| {
        eprintln!("drill: {}", failure.detail);
        ExitCode::from(2)
    })
}

fn run(arguments: Arguments, drills: &[(String, Plan)]) -> Result<ExitCode, Failure> {
    let cores = std::thread::available_parallelism()?.get();
    let per_core = if arguments.compare.is_enabled { COMPARISONS_PER_CORE } else { JOBS_PER_CORE };
    let mut releases = Releases::find(arguments.binaries, arguments.previous)?;
    if drills.iter().any(|(_, plan)| !plan.has(Setting::Sites)) {
        releases.find_upstream(arguments.named.release.as_deref())?;
    }
    let runner = Runner {
        releases,
        logs: std::path::absolute(arguments.logs)?,
        jobs: arguments.jobs.map_or(per_core * cores, NonZeroUsize::get),
        comparer: arguments.compare.is_enabled.then(|| Comparer::new(arguments.compare)).transpose()?,
    };
    let started = Instant::now();
    let results = runner.in_parallel(drills, |(name, plan)| {
        let (started, mut logs) = (Instant::now(), runner.log_dir(name)?);
        let result = runner.judge(plan, logs.path());
        logs.disable_cleanup(result.is_err() || arguments.keep_logs);
        match &result {
            Ok(summary) => println!("{name}: ok in {:.0?} ({summary})", started.elapsed()),
            Err(failure) => {
                println!("{name}: FAILED {failure}\n  --replay '{plan}'\n  logs: {}", logs.path().display());
            }
        }
        Ok(result.err())
    });
    let results: Vec<Option<Failure>> = results.into_iter().collect::<Result<_, Failure>>()?;
    let failed: Vec<_> =
        drills.iter().zip(results).filter_map(|(drill, failure)| Some((drill, failure?))).collect();
    println!(
        "{} of {} drills passed in {:.0?}",
        drills.len() - failed.len(),
        drills.len(),
        started.elapsed()
    );
    let shrinkable = failed.iter().filter(|(_, failure)| failure.check != Check::Setup);
    for ((name, plan), failure) in shrinkable.take(arguments.shrink) {
        let fails = |plan: &Plan| {
            let result = runner.log_dir("shrink").and_then(|logs| runner.judge(plan, logs.path()));
            result.is_err_and(|other| other.check == failure.check)
        };
        let shrunk = shrink::shrink(plan.clone(), |plans| runner.in_parallel(plans, fails));
        println!("{name}: shrunk to --replay '{shrunk}'");
    }
    Ok(if failed.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
