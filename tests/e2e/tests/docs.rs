//! The commands of the pages under `docs/`, as they stand there: each page is one shell script on a network of its own, so
//! that the usual ports are free.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use harness::{go_release, ours, output};

const README: &str = include_str!("../../../README.md");
/// Longest time that a page may take, in seconds.
const LIMIT: &str = "120";
/// How long it may take after that to end what it has started.
const END_LIMIT: &str = "--kill-after=60";
/// Longest wait for both.
const WHOLE_LIMIT: Duration = Duration::from_secs(200);
/// Ends what a page has left running. A program that SIGTERM does not end is a fault.
const AT_EXIT: &str = r#"jobs=$(jobs -p); kill $jobs 2>/dev/null || true; late=
for job in $jobs; do
    timeout 20 tail -s 0.1 --pid="$job" -f /dev/null || { late+=" $job"; kill -KILL "$job" || true; }
done
[ -z "$late" ] || { echo "SIGTERM did not end these:$late"; exit 1; }"#;

/// The blocks and hidden commands of a page as one script, or nothing if it has none. CONTRIBUTING.md lists the markers.
fn script(page: &str) -> String {
    let mut script = String::new();
    let mut lines = page.lines();
    while let Some(line) = lines.next() {
        if let Some(hidden) = line.strip_prefix("<!-- test: ").and_then(|rest| rest.strip_suffix(" -->")) {
            script += &format!("{hidden}\n");
        } else if let Some(marker) = line.strip_prefix("```sh") {
            let block = lines.by_ref().take_while(|line| *line != "```").collect::<Vec<_>>().join("\n");
            script += &match marker.trim() {
                "" => format!("{block}\n"),
                "background" => format!("{block} >> background.log 2>&1 &\n"),
                "fails" => format!("if {{\n{block}\n}} > failed.log 2>&1; then cat failed.log; exit 1; fi\n"),
                "retry" => format!("until\n{block}\ndo sleep 0.5; done\n"),
                "norun" => continue,
                _ => panic!("unknown kind of block: {line}"),
            };
        }
    }
    if script.is_empty() { script } else { format!("{}{script}", include_str!("docs.sh")) }
}

/// Runs a script on a network of its own; `None` where that is not allowed.
fn run(script: &str, dir: &Path) -> Option<(bool, String)> {
    let isolated = |inner: &str| {
        let mut command = Command::new("timeout");
        command.args([END_LIMIT, LIMIT, "unshare", "--net", "bash", "-c", inner]).current_dir(dir);
        command
    };
    if !isolated("ip link set lo up").output().is_ok_and(|output| output.status.success()) {
        return None;
    }
    let ours = ours();
    let programs: PathBuf = ours.etcd.parent().expect("a program has a folder").into();
    let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap_or_default());
    let whole = format!("ip link set lo up\nset -eu -o pipefail -m\ntrap '{AT_EXIT}' EXIT\n{script}");
    let output = output(isolated(&whole).env("PATH", path), WHOLE_LIMIT);
    let said =
        String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
    Some((output.status.success(), said))
}

fn files_below(directory: &Path) -> Vec<PathBuf> {
    let paths =
        std::fs::read_dir(directory).expect("there are pages").map(|entry| entry.expect("a page").path());
    paths.flat_map(|path| if path.is_dir() { files_below(&path) } else { vec![path] }).collect()
}

#[test]
fn every_command_of_the_pages_works() {
    let mut pages = files_below(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs"));
    pages.retain(|page| page.extension().is_some_and(|kind| kind == "md") && !page.ends_with("moving.md"));
    pages.sort();
    let mut run_pages = 0;
    for page in pages {
        let script = script(&std::fs::read_to_string(&page).expect("pages are text"));
        if script.is_empty() {
            continue;
        }
        let scratch = tempfile::tempdir().expect("scratch is writable");
        let Some((is_ok, said)) = run(&script, scratch.path()) else {
            harness::skip("creating a network namespace requires root");
            return;
        };
        assert!(is_ok, "{}:\n{said}", page.display());
        run_pages += 1;
    }
    assert!(run_pages >= 8, "only {run_pages} pages have commands");
}

/// The words of a line, without the times in it.
fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().filter(|word| !word.ends_with('Z') && !word.starts_with("+/-")).collect()
}

/// Whether `printed` consists of the lines of `sample`, in which `...` stands for any lines.
fn is_sample_of(sample: &[&str], printed: &[&str]) -> bool {
    match (sample, printed) {
        (["...", rest @ ..], _) => (0..=printed.len()).any(|skipped| is_sample_of(rest, &printed[skipped..])),
        ([one, sample @ ..], [other, printed @ ..]) => {
            words(one) == words(other) && is_sample_of(sample, printed)
        }
        _ => sample.is_empty() && printed.is_empty(),
    }
}

#[test]
fn the_readme_shows_real_output() {
    let (mut page, mut samples) = (String::new(), Vec::<Vec<&str>>::new());
    let mut lines = README.lines();
    while let Some(line) = lines.next() {
        if line.starts_with("<!-- test: ") {
            page += &format!("{line}\n");
        }
        if line != "```console" {
            continue;
        }
        for line in lines.by_ref().take_while(|line| *line != "```") {
            if let Some(command) = line.strip_prefix("$ ") {
                // `doctor` exits with 2 here.
                page += &format!("<!-- test: {command} > sample-{} 2>&1 || true -->\n", samples.len());
                samples.push(Vec::new());
            } else {
                samples.last_mut().expect("a block begins with a command").push(line);
            }
        }
    }
    let scratch = tempfile::tempdir().expect("scratch is writable");
    let Some((is_ok, said)) = run(&script(&page), scratch.path()) else {
        return harness::skip("creating a network namespace requires root");
    };
    assert!(is_ok && samples.len() >= 3, "{said}");
    for (number, sample) in samples.iter().enumerate() {
        let printed =
            std::fs::read_to_string(scratch.path().join(format!("sample-{number}"))).expect("it ran");
        assert!(is_sample_of(sample, &printed.lines().collect::<Vec<_>>()), "{sample:#?}\n{printed}");
    }
}

#[test]
fn the_migration_guide_works_with_upstream_clusters() {
    let guide = script(include_str!("../../../docs/migrate/moving.md"));
    for release in ["3.7", "3.5"] {
        let Some(upstream) = go_release(release) else { return };
        let settings = format!("RELEASE={release} UPSTREAM_ETCD='{}'", upstream.etcd.display());
        let whole = [&settings, include_str!("docs_moving.sh"), &guide].join("\n");
        let scratch = tempfile::tempdir().expect("scratch is writable");
        let Some((is_ok, said)) = run(&whole, scratch.path()) else {
            return harness::skip("creating a network namespace requires root");
        };
        assert!(is_ok, "{release}:\n{said}");
    }
}
