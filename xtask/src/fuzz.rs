//! `cargo xtask fuzz`: runs AFL++ on the parsers of outside data, on all of them or on some, for a given
//! number of minutes each.
//!
//! Inputs that crash or hang a parser are copied into `tests/fuzz/corpus`, and so is a small selection of the
//! inputs that reach the most code. An ordinary test replays them all.

use std::path::Path;
use std::process::Command;

use crate::shell::{Cmd, Doing, Failure, Result, root, target_dir};

const MINUTES: u64 = 60;
/// Inputs that are selected for each parser, at most: the repository should stay small.
const KEPT: usize = 40;
/// Longer inputs are not selected.
const KEPT_BYTES: u64 = 2_048;

/// `[--minutes N] [TARGET...]`; targets run two at a time.
pub(crate) fn run(arguments: &[String]) -> Result<()> {
    let (minutes, names) = match arguments {
        [flag, minutes, names @ ..] if flag == "--minutes" => {
            (minutes.parse().map_err(|_| Failure::new(format!("--minutes {minutes}: not a number")))?, names)
        }
        names => (MINUTES, names),
    };
    if Cmd::cargo(["afl", "--version"]).output().is_err() {
        Cmd::cargo(["install", "cargo-afl", "--locked"]).run()?;
    }
    // A separate target folder, because everything is compiled with coverage counters, with overflow
    // checks, and with panics that a target can catch.
    let folder = target_dir().join("afl");
    let target = folder.to_string_lossy();
    Cmd::cargo([
        "afl",
        "build",
        "--release",
        "--package",
        "fuzz",
        "--features",
        "afl",
        "--target-dir",
        &target,
    ])
    .env("CARGO_PROFILE_RELEASE_OVERFLOW_CHECKS", "true")
    .env("CARGO_PROFILE_RELEASE_PANIC", "unwind")
    .env("CARGO_PROFILE_RELEASE_LTO", "off")
    .run()?;
    let program = folder.join("release/fuzz");
    let written = Cmd::new(&program).args(["--seeds".as_ref(), folder.join("seeds").as_os_str()]).output()?;
    // A finding must not keep the other targets from running.
    let mut failures = Vec::new();
    for pair in chosen(&written, names)?.chunks(2) {
        std::thread::scope(|scope| {
            let running: Vec<_> =
                pair.iter().map(|name| scope.spawn(|| one(&folder, &program, name, minutes))).collect();
            let results = running.into_iter().map(|one| one.join().expect("it returns its failure"));
            failures.extend(results.filter_map(Result::err).map(|failure| failure.to_string()));
        });
    }
    if failures.is_empty() { Ok(()) } else { Err(Failure::new(failures.join("\n"))) }
}

/// The targets with these names, or all of them. `written` has a line for each that there is.
fn chosen<'a>(written: &'a str, names: &'a [String]) -> Result<Vec<&'a str>> {
    let all: Vec<&str> = written.lines().collect();
    if let Some(unknown) = names.iter().find(|name| !all.contains(&name.as_str())) {
        return Err(Failure::new(format!("{unknown}: there are {}", all.join(", "))));
    }
    Ok(if names.is_empty() { all } else { names.iter().map(String::as_str).collect() })
}

fn one(folder: &Path, program: &Path, name: &str, minutes: u64) -> Result<()> {
    let corpus = root().join("tests/fuzz/corpus").join(name);
    let (seeds, out) = (folder.join("seeds").join(name), folder.join("out").join(name));
    std::fs::create_dir_all(&corpus).doing(corpus.display())?;
    for file in files(&corpus)? {
        let copy = seeds.join(file.file_name().expect("a file has a name"));
        std::fs::copy(&file, &copy).doing(copy.display())?;
    }
    // Continues an earlier run if there is one.
    let input = if out.join("default/fuzzer_stats").exists() { "-".into() } else { seeds.into_os_string() };
    std::fs::create_dir_all(&out).doing(out.display())?;
    let seconds = (minutes * 60).to_string();
    let (ended, said) = Cmd::cargo(["afl", "fuzz"])
        .args(["-i".as_ref(), input.as_os_str(), "-o".as_ref(), out.as_os_str()])
        .args(["-V", &seconds, "-m", "none", "--"])
        .args([program.as_os_str(), name.as_ref()])
        .env("AFL_NO_UI", "1")
        .env("AFL_SKIP_CPUFREQ", "1")
        .env("AFL_I_DONT_CARE_ABOUT_MISSING_CRASHES", "1")
        .env("AFL_NO_AFFINITY", "1")
        .whole_output()?;
    if !ended {
        return Err(Failure::new(format!("{name}: {said}")));
    }
    let statistics = std::fs::read_to_string(out.join("default/fuzzer_stats")).doing(name)?;
    let value = |key: &str| {
        let line = statistics.lines().find(|line| line.starts_with(key)).unwrap_or_default();
        line.split(':').nth(1).unwrap_or("?").trim().to_owned()
    };
    select(&out, &corpus)?;
    println!(
        "{name}: {} runs, {} inputs, {} of the code",
        value("execs_done"),
        value("corpus_count"),
        value("bitmap_cvg")
    );
    report_findings(&out, &corpus)
}

/// Copies crashes and hangs to the corpus, and fails if there are any. AFL++ itself exits with 0.
fn report_findings(out: &Path, corpus: &Path) -> Result<()> {
    let mut found = Vec::new();
    for kind in ["crashes", "hangs"] {
        for file in files(&out.join("default").join(kind))? {
            let digest = short_name(&file)?;
            let copy = corpus.join(format!("{kind}-{digest}"));
            std::fs::copy(&file, &copy).doing(copy.display())?;
            found.push(copy.display().to_string());
        }
    }
    if found.is_empty() {
        return Ok(());
    }
    Err(Failure::new(format!(
        "these inputs crash or hang a parser; `cargo xtask test fuzz` replays them: {}",
        found.join(", ")
    )))
}

/// Copies a selection of inputs to the corpus: short ones that reached code which no input before them had
/// reached.
fn select(out: &Path, corpus: &Path) -> Result<()> {
    let reaches_more = |file: &Path| file.to_string_lossy().ends_with("+cov");
    let mut files: Vec<_> = files(&out.join("default/queue"))?
        .into_iter()
        .filter(|file| reaches_more(file))
        .filter_map(|file| Some((std::fs::metadata(&file).ok()?.len(), file)))
        .filter(|(bytes, _)| *bytes <= KEPT_BYTES)
        .collect();
    files.sort();
    // Evenly from the shortest to the longest.
    let step = files.len().div_ceil(KEPT).max(1);
    for (_, file) in files.iter().step_by(step) {
        let copy = corpus.join(short_name(file)?);
        std::fs::copy(file, &copy).doing(copy.display())?;
    }
    Ok(())
}

/// The files of a folder, sorted. There are none if the folder does not exist.
fn files(folder: &Path) -> Result<Vec<std::path::PathBuf>> {
    let Ok(entries) = std::fs::read_dir(folder) else { return Ok(Vec::new()) };
    let mut files = Vec::new();
    for entry in entries {
        let path = entry.doing(folder.display())?.path();
        if path.is_file() && path.file_name().is_some_and(|name| name != "README.txt") {
            files.push(path);
        }
    }
    files.sort();
    Ok(files)
}

/// A name made from the content, so that the same input is not stored twice.
fn short_name(file: &Path) -> Result<String> {
    let output = Command::new("sha256sum").arg(file).output().doing("sha256sum")?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    text.get(..12).map(str::to_owned).ok_or_else(|| Failure::new("sha256sum says nothing"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_crash_or_a_hang_fails_the_run() {
        for kind in ["crashes", "hangs"] {
            let out = std::env::temp_dir().join(format!("xtask-{kind}-{}", std::process::id()));
            let findings = out.join("default").join(kind);
            std::fs::create_dir_all(&findings).unwrap();
            std::fs::write(findings.join("README.txt"), "").unwrap();
            report_findings(&out, &out).unwrap();
            std::fs::write(findings.join("id:000000"), "input").unwrap();
            let failure = report_findings(&out, &out).unwrap_err().to_string();
            assert!(failure.ends_with(files(&out).unwrap()[0].to_str().unwrap()), "{failure}");
            std::fs::remove_dir_all(out).unwrap();
        }
    }

    #[test]
    fn targets_are_those_that_the_program_names() {
        let names = |names: &[&str]| names.iter().map(ToString::to_string).collect::<Vec<_>>();
        assert_eq!(chosen("log\nsnap\n", &names(&["snap"])).unwrap(), ["snap"]);
        assert_eq!(chosen("log\nsnap\n", &[]).unwrap(), ["log", "snap"]);
        assert_eq!(chosen("log\nsnap\n", &names(&["x"])).unwrap_err().to_string(), "x: there are log, snap");
    }
}
