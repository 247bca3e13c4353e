//! Runs the rows of `bench/breadth`, a Go program with a fixed job for each feature, and reports the worst.

use std::fmt;
use std::path::{Path, PathBuf};
use std::process::Command;

use harness::Binaries;
use serde_json::Value;

use super::Options;
use super::error::{Error, Result};
use super::large_store::output;
use super::report::{both, figure, head, line};
use super::rounds::{MAINSTAY, Rounds, Series, UPSTREAM, median};

pub(super) const NAME: &str = "breadth";
/// The program's own default is 1. Code is tuned on that seed, so the page must not depend on it.
const SEED: u64 = 2;
const SIZES: [&str; 2] = ["small", "large"];
const WORST_ROWS: usize = 10;

/// What a job cost all members and proxies.
#[derive(Debug, PartialEq)]
struct Cost {
    cpu_ms: f64,
    /// The peak of anonymous memory.
    memory_mib: f64,
}

impl Cost {
    fn parse(json: &str) -> Result<Cost> {
        let value: Value = serde_json::from_str(json).unwrap_or_default();
        let figures = value["cpu_ms"].as_f64().zip(value["memory_mib"].as_f64());
        let (cpu_ms, memory_mib) = figures.ok_or_else(|| Error::Load(format!("{NAME} printed {json:?}")))?;
        Ok(Cost { cpu_ms, memory_mib })
    }
}

impl fmt::Display for Cost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "CPU {:.0} ms, {:.0} MiB", self.cpu_ms, self.memory_mib)
    }
}

pub(super) struct Row {
    name: String,
    /// In the order of [`SIZES`]. A quick run has only the first.
    sizes: Vec<Series<Cost>>,
}

impl Row {
    fn medians(&self, size: usize, of: fn(&Cost) -> f64) -> [f64; 2] {
        self.sizes.get(size).map_or([f64::NAN; 2], |series| series.medians(of))
    }

    fn ratio(&self, size: usize) -> f64 {
        self.sizes.get(size).map_or(f64::NAN, |series| median(&series.ratios(|cost| cost.cpu_ms)))
    }

    fn lowest_ratio(&self) -> f64 {
        self.ratio(0).min(self.ratio(1))
    }

    fn has_failed_upstream(&self) -> bool {
        self.sizes.iter().flat_map(|series| &series.sides[UPSTREAM]).any(|cost| cost.cpu_ms.is_nan())
    }

    fn is_disturbed(&self) -> bool {
        self.sizes.iter().any(|series| series.disturbed)
    }

    fn cells(&self) -> [String; 7] {
        let [small, large] = [0, 1].map(|size| self.medians(size, |cost| cost.cpu_ms));
        let mark = if self.is_disturbed() { " †" } else { "" };
        [
            format!("`{}`{mark}", self.name),
            both(small, 0),
            figure(self.ratio(0), 1),
            both(large, 0),
            figure(self.ratio(1), 1),
            both([0, 1].map(|side| large[side] / small[side]), 1),
            both(self.medians(1, |cost| cost.memory_mib), 0),
        ]
    }
}

pub(super) fn measure(rounds: &Rounds<'_>, binaries: &[Binaries; 2]) -> Vec<Row> {
    let options = rounds.options;
    if options.no_breadth || !options.wants(NAME, true) {
        return Vec::new();
    }
    let Some((program, names)) = rounds.attempt(NAME, || prepare(options)) else { return Vec::new() };
    let row = |name: &str| {
        let labels = SIZES.map(|size| format!("{name} {size}"));
        let labels = labels.each_ref().map(String::as_str);
        let run = |size: usize, side: usize, _: &mut _| {
            // A baseline has Mainstay's own flags too.
            let flag = if side == MAINSTAY || options.baseline.is_some() { "-mainstay" } else { "-upstream" };
            let mut command = Command::new(&program);
            command.env("TMPDIR", &options.data).arg(flag).arg(&binaries[side].etcd);
            command.args(["-json", "-rows", &format!("^{name}$"), "-size", SIZES[size]]);
            match output(command.args(["-seed", &SEED.to_string()])) {
                // Mainstay's own time and growth are still worth knowing. The page shows that the other figure is missing.
                Err(error) if flag == "-upstream" && SIZES[size] == "large" => {
                    eprintln!("bench compare: {name}: upstream etcd: {error}");
                    Ok(Cost { cpu_ms: f64::NAN, memory_mib: f64::NAN })
                }
                printed => Cost::parse(&printed?),
            }
        };
        let labels = if options.quick { &labels[..1] } else { &labels[..] };
        let sizes = rounds.attempt(name, || rounds.interleave(labels, options.rounds.unwrap_or(1), run))?;
        Some(Row { name: name.to_owned(), sizes })
    };
    names.lines().filter_map(row).collect()
}

/// Builds the program. Returns it, and the names of the selected rows, one per line.
fn prepare(options: &Options) -> Result<(PathBuf, String)> {
    let program = std::path::absolute(options.data.join(NAME)).map_err(Error::io(options.data.display()))?;
    let mut build = Command::new("go");
    build.current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(NAME)).env("CGO_ENABLED", "0");
    output(build.args(["build", "-trimpath", "-buildvcs=false", "-o"]).arg(&program))?;
    let pattern = options.breadth_rows.as_deref().unwrap_or_default();
    let names = output(Command::new(&program).args(["-list", "-rows", pattern]))?;
    Ok((program, names))
}

pub(super) fn report(text: &mut String, options: &Options, mut rows: Vec<Row>) {
    if rows.is_empty() {
        return;
    }
    let ratios =
        |size| rows.iter().map(|row| row.ratio(size)).filter(|ratio| !ratio.is_nan()).collect::<Vec<_>>();
    let [small, large] = [0, 1].map(|size| figure(median(&ratios(size)), 1));
    let ours_only: Vec<Row> = rows.extract_if(.., |row| row.has_failed_upstream()).collect();
    let count = rows.len() + ours_only.len();
    // The table leaves out most rows, and their daggers with them.
    let daggers = match rows.iter().chain(&ours_only).filter(|row| row.is_disturbed()).count() {
        0 => String::new(),
        disturbed => format!(" A dagger applies to {disturbed} of the {count} rows."),
    };
    rows.sort_by(|one, other| one.lowest_ratio().total_cmp(&other.lowest_ratio()));
    if !options.wants_details() {
        rows.truncate(WORST_ROWS);
    }
    let introduction = format!(
        "## Other features\n\n\
         `bench/breadth` gives both servers {count} fixed jobs, such as sorted ranges, locks, WebSocket and peer TLS, \
         and checks the responses. Each has a small size, and a large one with ten times as much. This run uses seed \
         {SEED}, on which the code is not tuned. Upstream etcd runs the `audit` and `limits` rows without those features.\n\n\
         The median ratio of CPU time is {small} at the small size, and {large} at the large size.{daggers} The table has \
         the {} rows with the lowest ratio at either size. *CPU* covers the whole job. *Growth* is the CPU time at the \
         large size divided by that at the small one; above 10, the cost grows faster than the job.",
        rows.len()
    );
    let columns =
        ["Row", "CPU, small (ms)", "Ratio", "CPU, large (ms)", "Ratio", "Growth", "Peak memory, large (MiB)"];
    head(text, &introduction, &columns);
    rows.iter().for_each(|row| line(text, &row.cells()));
    if !ours_only.is_empty() {
        head(text, "Upstream etcd fails the large size of these rows.", &columns);
        ours_only.iter().for_each(|row| line(text, &row.cells()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `cpu_ms` has both servers' figures for each size.
    fn row(name: &str, cpu_ms: &[[f64; 2]]) -> Row {
        let rounds = |cpu_ms| vec![Cost { cpu_ms, memory_mib: cpu_ms / 10.0 }];
        let series = |sides: &[f64; 2]| Series { sides: sides.map(rounds), disturbed: name == "noisy" };
        Row { name: name.to_owned(), sizes: cpu_ms.iter().map(series).collect() }
    }

    fn reported(flags: &str, rows: Vec<Row>) -> String {
        let mut text = String::new();
        report(&mut text, &Options::from_flags(flags), rows);
        text
    }

    #[test]
    fn the_page_has_the_median_of_all_rows_and_only_the_ten_worst() {
        let rows = || {
            let even = |n: u32| {
                row(&format!("r{n}"), &[[100.0 * f64::from(n), 100.0], [2000.0 * f64::from(n), 1000.0]])
            };
            let quadratic = row("noisy", &[[3000.0, 100.0], [30_000.0, 60_000.0]]);
            (1..=12).rev().map(even).chain([quadratic]).collect()
        };
        let table = |text: &str| {
            text.lines().filter(|line| line.starts_with("| `")).map(String::from).collect::<Vec<_>>()
        };
        let text = reported("", rows());
        assert!(
            text.contains(" 13 fixed jobs") && text.contains("is 7.0 at the small size, and 12.0 at"),
            "{text}"
        );
        assert!(text.contains("A dagger applies to 1 of the 13 rows."), "{text}");
        let lines = table(&text);
        assert_eq!(
            lines[0],
            "| `noisy` † | 3000 / 100 | 30.0 | 30000 / 60000 | 0.5 | 10.0 / 600.0 | 3000 / 6000 |"
        );
        assert_eq!(
            lines[9..],
            ["| `r9` | 900 / 100 | 9.0 | 18000 / 1000 | 18.0 | 20.0 / 10.0 | 1800 / 100 |"]
        );
        assert_eq!(table(&reported("--only breadth", rows())).len(), 13);
    }

    #[test]
    fn a_size_that_was_not_measured_has_no_figures() {
        let text = reported("--quick", vec![row("a", &[[300.0, 100.0]])]);
        assert!(text.ends_with("| `a` | 300 / 100 | 3.0 | - / - | - | - / - | - / - |\n"), "{text}");
        assert_eq!(reported("", Vec::new()), "");
    }

    #[test]
    fn a_row_that_upstream_fails_has_our_own_time_and_growth() {
        let text = reported(
            "",
            vec![row("a", &[[300.0, 100.0], [f64::NAN, 900.0]]), row("b", &[[1.0, 1.0], [8.0, 2.0]])],
        );
        assert!(text.contains("2 fixed jobs") && text.contains("4.0 at the large size"), "{text}");
        assert!(text.ends_with("| `a` | 300 / 100 | 3.0 | - / 900 | - | - / 9.0 | - / 90 |\n"), "{text}");
    }

    #[test]
    fn only_one_complete_trial_is_accepted() {
        let trial =
            r#"{"cpu_ms":41.5,"memory_mib":12.25,"row":"put/hot-key","server":"mainstay","wall_ms":90.1}"#;
        assert_eq!(Cost::parse(trial).unwrap(), Cost { cpu_ms: 41.5, memory_mib: 12.25 });
        for json in ["", "{}", &format!("{trial}\n{trial}")] {
            assert!(matches!(Cost::parse(json), Err(Error::Load(_))), "{json}");
        }
    }
}
