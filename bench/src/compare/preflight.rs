//! Rejects mistakes on the command line before a run that takes many minutes.

use std::io::ErrorKind;
use std::path::Path;

use super::error::{Error, Result};
use super::rows::{CLOUD_ROWS, CLUSTER_ROWS, GATEWAY_ROWS, GRPC_PROXY_ROWS, JSON_ROWS, LATENCY_ROWS, ROWS};
use super::{Options, bad_days, breadth, floor, large_store, report, steady, store, value_sizes};

pub(super) fn check(options: &Options) -> Result<()> {
    for (flag, value) in [
        ("rounds", options.rounds.unwrap_or(1) as f64),
        ("seconds", options.seconds.unwrap_or(1.0)),
        ("fault-rounds", options.fault_rounds as f64),
        ("fault-seconds", options.fault_seconds),
        ("baseline-seconds", options.baseline_seconds),
    ] {
        if !value.is_finite() || value <= 0.0 {
            return Err(Error::NotPositive { flag });
        }
    }
    if options.resume.is_some() && options.kills == 0 {
        return Err(Error::NotPositive { flag: "kills" });
    }
    let names = row_names(options);
    if let Some(part) = options.only.iter().find(|part| !names.iter().any(|name| name.contains(*part))) {
        return Err(Error::UnknownRow { part: part.clone(), names });
    }
    options.write.as_deref().map_or(Ok(()), |path| check_output(options, path))
}

fn row_names(options: &Options) -> Vec<String> {
    let rows = [ROWS, CLUSTER_ROWS, CLOUD_ROWS, LATENCY_ROWS, JSON_ROWS, GRPC_PROXY_ROWS, GATEWAY_ROWS]
        .into_iter()
        .flatten();
    let all = Options { only: Vec::new(), all: true, ..options.clone() };
    steady::names()
        .chain(rows.flat_map(|row| std::iter::once(row.name).chain(row.access_name)))
        .chain([
            "logins",
            "failover",
            "leaderless",
            store::NAME,
            large_store::NAME,
            value_sizes::NAME,
            breadth::NAME,
        ])
        .map(str::to_owned)
        .chain(floor::names())
        .chain(bad_days::scenarios(&all).map(|scenario| scenario.selector()))
        .collect()
}

fn check_output(options: &Options, path: &Path) -> Result<()> {
    let writable = match std::fs::read_to_string(path) {
        Ok(page) if options.is_partial() && report::is_complete(&page) => {
            return Err(Error::PartialReport(path.to_owned()));
        }
        Ok(_) => std::fs::File::options().append(true).open(path).map(drop),
        Err(error) if error.kind() == ErrorKind::NotFound => std::fs::write(path, ""),
        Err(error) => Err(error),
    };
    writable.map_err(Error::io(path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checked(flags: &str) -> Result<()> {
        check(&Options::from_flags(flags))
    }

    #[test]
    fn every_part_of_only_must_match_a_row() {
        checked(
            "--only steady,largest,wear,put-64,cluster,cloud,access,failover,store,bad-day,noise,fault,leader-far",
        )
        .unwrap();
        assert!(
            matches!(checked("--only steady,stedy"), Err(Error::UnknownRow { part, .. }) if part == "stedy")
        );
    }

    #[test]
    fn a_run_that_would_measure_nothing_is_rejected() {
        for flags in ["--rounds 0", "--seconds 0", "--fault-seconds=-1", "--baseline-seconds NaN"] {
            assert!(matches!(checked(flags), Err(Error::NotPositive { .. })), "{flags}");
        }
    }

    #[test]
    fn selected_rows_do_not_replace_the_complete_page() {
        let scratch = tempfile::tempdir().unwrap();
        let (dir, page) = (scratch.path().display(), report::SECTIONS.concat());
        std::fs::write(scratch.path().join("page"), &page).unwrap();
        for flags in [
            "--only store",
            "--side ours",
            "--no-store",
            "--no-bad-days",
            "--no-breadth",
            "--breadth-rows put",
            "--kills 0",
            "--access --side go",
        ] {
            let result = checked(&format!("{flags} --write {dir}/page"));
            assert!(matches!(result, Err(Error::PartialReport(_))), "{flags}");
        }
        checked(&format!("--access --no-store --write {dir}/page")).unwrap();
        assert!(matches!(checked(&format!("--write {dir}/missing/page")), Err(Error::Io { .. })));
        checked(&format!("--only store --write {dir}/new")).unwrap();
        checked(&format!("--write {dir}/page")).unwrap();
        assert_eq!(std::fs::read_to_string(scratch.path().join("page")).unwrap(), page);
    }
}
