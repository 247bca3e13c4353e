//! Compares upstream etcd with Mainstay. The servers alternate within each workload, with the same command line and
//! the same disk. Only ratios within one run are meaningful.
//!
//! Reading order: `options`, `sections` (the parts of a run), `rows` (the workloads), `rounds` and `disturbance` (the
//! method), `server` (processes and single loads), `access` (one member, with TLS, authentication, JSON and proxies),
//! `store` (memory and maintenance under load), `large_store` with `read_limit` (what operators wait for), `cluster`
//! (three members), `floor` (the least possible latency), `steady` (equal load), `value_sizes` (disk space), `bad_days` with `probe`, `slow_disk` and `relay`
//! (faults), `breadth` (all other features), `report` and `chart` (the page).

mod access;
mod bad_days;
mod breadth;
mod chart;
mod cluster;
mod disturbance;
mod error;
mod floor;
mod large_store;
mod options;
mod preflight;
mod probe;
mod read_limit;
mod relay;
mod report;
mod rounds;
mod rows;
mod sections;
mod server;
mod slow_disk;
mod steady;
mod store;
mod value_sizes;

use std::process::{Command, ExitCode};
use std::time::Instant;

use clap::ValueEnum;
use harness::Binaries;

use self::error::{Error, Result};
use self::options::Length;
pub(crate) use self::options::Options;
use self::rounds::{Rounds, Series};
use self::rows::Row;
use self::sections::{Kept, Part, Section};
use self::server::Measured;

/// One row of a table of workloads.
struct Pair {
    title: String,
    length: Length,
    /// The operations per second that both servers were offered, unless they ran at saturation.
    rate: Option<f64>,
    series: Series<Measured>,
    /// With TLS or authentication, each server's CPU time relative to plaintext, for each round.
    overhead: Option<[Vec<f64>; 2]>,
}

impl Pair {
    fn new(row: &Row, options: &Options, series: Series<Measured>) -> Pair {
        Pair {
            title: row.title.to_owned(),
            length: row.length(options),
            rate: row.rate,
            series,
            overhead: None,
        }
    }

    /// For each server, whether it fell short of the offered rate.
    fn missed(&self) -> [bool; 2] {
        self.rate.map_or([false; 2], |rate| self.series.missed(rate, |round| round.throughput))
    }
}

pub(crate) fn run(options: &Options) -> ExitCode {
    match compare(options) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("bench compare: {error}");
            ExitCode::FAILURE
        }
    }
}

fn compare(options: &Options) -> Result<()> {
    preflight::check(options)?;
    let binaries = [reference(options)?, harness::ours()];
    std::fs::create_dir_all(&options.data).map_err(Error::io(options.data.display()))?;
    large_store::check(options)?;
    let introduction =
        if options.access { String::new() } else { report::introduction(options, &binaries[0].label) };
    let parts = measure(options, &binaries, &introduction)?;
    if let Some(server) = &options.baseline {
        println!("In this report, \"upstream etcd\" stands for {}.\n", server.display());
    }
    let text: String = parts.iter().map(|(_, part)| part.text.as_str()).collect();
    print!("{introduction}{text}");
    match &options.write {
        Some(path) if options.access => report::replace_access(path, &text)?,
        Some(path) => sections::write_page(path, &introduction, &parts)?,
        None => {}
    }
    let names: Vec<String> = parts.into_iter().flat_map(|(_, part)| part.failed).collect();
    if names.is_empty() {
        Ok(())
    } else {
        Err(Error::RowsFailed { names, is_resumable: options.writes_page() })
    }
}

/// What Mainstay is compared with.
fn reference(options: &Options) -> Result<Binaries> {
    let Some(server) = &options.baseline else {
        return harness::go_release("3.7").ok_or(Error::UpstreamMissing);
    };
    let etcd = server.canonicalize().map_err(Error::io(server.display()))?;
    let version = Command::new(&etcd).arg("--version").output();
    if !version.is_ok_and(|output| output.stdout.starts_with(b"etcd Version:")) {
        return Err(Error::BaselineNotEtcd(etcd));
    }
    Ok(Binaries { label: "baseline".into(), etcd, ..harness::ours() })
}

/// Saves each section when it is finished, so that an interrupted run keeps its results.
fn measure(options: &Options, binaries: &[Binaries; 2], introduction: &str) -> Result<Vec<(Section, Part)>> {
    let kept = options.writes_page().then(|| Kept::open(options)).transpose()?;
    let (rounds, mut parts) = (Rounds::new(options), Vec::new());
    for &section in if options.access { &[Section::OneMember] } else { Section::value_variants() } {
        let earlier = match (&kept, &options.resume) {
            (Some(kept), Some(again)) if !again.contains(&section) => kept.load(section)?,
            _ => None,
        };
        let began = Instant::now();
        let part = earlier.unwrap_or_else(|| section.measure(&rounds, binaries));
        if !part.text.is_empty() {
            eprintln!("section {} took {} s", section.name(), began.elapsed().as_secs());
        }
        kept.iter().try_for_each(|kept| kept.save(section, &part))?;
        parts.push((section, part));
        sections::write_page(&options.data.join("draft.md"), introduction, &parts)?;
    }
    Ok(parts)
}

/// Starts something for each measured server. Most of a start is spent waiting, so they run concurrently.
fn start_both<T: Send>(options: &Options, start: impl Fn(usize) -> Result<T> + Sync) -> Result<Both<T>> {
    let start = |side| options.measures(side).then(|| start(side)).transpose();
    std::thread::scope(|scope| {
        let upstream = scope.spawn(|| start(rounds::UPSTREAM));
        let mainstay = start(rounds::MAINSTAY);
        let upstream = upstream.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        Ok(Both([upstream?, mainstay?]))
    })
}

/// One value for each server that `--side` selects.
struct Both<T>([Option<T>; 2]);

impl<T> Both<T> {
    fn side(&mut self, side: usize) -> &mut T {
        self.0[side].as_mut().expect("rounds run only on the selected servers")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_baseline_that_is_not_a_server_is_rejected() {
        for path in [".", "/dev/null", "/bin/true"] {
            let options = Options::from_flags(&format!("--baseline {path}"));
            assert!(matches!(reference(&options), Err(Error::BaselineNotEtcd(_))), "{path}");
        }
    }
}
