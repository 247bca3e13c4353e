//! The project's own chores, as `cargo xtask VERB`. There are no dependencies, so that it builds in seconds.
#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "chores run on the developer's machine"
)]

mod conformance;
mod dist;
mod drill;
mod fuzz;
mod peers;
mod recipes;
mod shell;
mod test;
mod tidy;

use std::path::Path;
use std::process::ExitCode;

use shell::{Cmd, Result};

const USAGE: &str = "\
usage: cargo xtask VERB

  test             run the quick set: unit tests, a short simulation and end-to-end tests; needs only Rust and a C compiler
  test --all       run all but the nightly set; tests that lack root, upstream etcd or another tool are reported as skipped
  test --rest      run the tests of --all that are not in the quick set
  test --nightly   run the tests that need a real Kubernetes, a release build or superseded upstream releases
  test NAME...     build and run only a crate (bolt), a suite (faults, e2e/tls), or the tests of either
                   whose names contain a text (cluster::snapshot)
  test --list      list the crates and their suites
  tidy [--record]  check the project's rules for crate dependencies, file headers, sizes and wording;
                   --record lowers the recorded sizes
  recipes          follow the recipes of CONTRIBUTING.md in a copy of the tree, and check their results
  codegen          generate crates/core/api/src/gen from crates/core/api/proto
  codegen FOLDER   generate crates/tools/kubernetes/src/schema.txt, the fields of Kubernetes objects, from a
                   directory with checkouts of api, apimachinery, apiextensions-apiserver and kube-aggregator
  peers [VERSION]  build the upstream etcd releases that tests compare against, outside the source tree
  bench [ARGS]     build release binaries, benchmark them against upstream etcd and write docs/bench.md;
                   with arguments, run only what they select (see `cargo xtask bench --help`)
  bench --write docs/bench.md --resume [SECTION,...]
                   measure only the sections that failed, are missing or are named, and keep the others
  instructions [--record] [--binaries DIR]
                   count the instructions per operation of an optimized build, or of the etcd in DIR, and fail on a rise
                   above 5% from bench/instructions.json; --record rewrites that file; needs valgrind
  sim [ARGS]       run the simulator: --seed N, --seeds A..B, --mutants, --mutant NAME --seed N
  drill [ARGS]     run random procedures and faults on real binaries: --seed N, --seeds A..B, --replay SEQUENCE;
                   with --compare, check that clients do no worse than with upstream etcd
  conformance [ARGS]
                   run the tests of etcd and of Kubernetes on Mainstay and on upstream etcd, and write their results pages;
                   needs Go and namespaces (see `cargo xtask conformance --help`)
  fuzz [ARGS]      fuzz the parsers of external input with AFL++: [--minutes N] [TARGET...] (default: an hour each)
  profile          record a profile of the release binaries for profile-guided optimization
  dist             build the tarball, container image, SBOM, packages and debug symbols of a release, in target/dist
  dist --target TRIPLE
                   also cross-compile for aarch64-unknown-linux-gnu or x86_64-unknown-linux-gnu
  dist --binaries DIR
                   build the same artifacts from etcd, etcdctl and etcdutl in DIR, without compiling them
  release STEP TAG REGISTRY
                   run a step of publishing a release: build, pack, test, push or upload (see docs/internals/releasing.md)
  site             build the manual as a site in target/site/book, and check its links; needs mdbook and lychee
";

fn main() -> ExitCode {
    let mut arguments = std::env::args().skip(1);
    let verb = arguments.next().unwrap_or_default();
    let rest: Vec<String> = arguments.collect();
    let done = match (verb.as_str(), rest.as_slice()) {
        ("test", arguments) => test::run(arguments),
        ("tidy", []) => tidy::run(false),
        ("tidy", [flag]) if flag == "--record" => tidy::run(true),
        ("recipes", []) => recipes::run(),
        ("codegen", []) => Cmd::cargo(["run", "--package", "codegen"]).run(),
        ("codegen", [folder]) => Cmd::cargo(["run", "--package", "codegen", "--", folder.as_str()]).run(),
        ("peers", versions) => peers::run(versions),
        ("bench", arguments) => bench(arguments),
        ("instructions", arguments) => instructions(arguments),
        ("sim", arguments) => sim(arguments),
        ("drill", arguments) => drill::run(arguments),
        ("conformance", arguments) => conformance::run(arguments),
        (conformance::sandbox::WITHOUT_FAILPOINTS, [program, arguments @ ..]) => {
            conformance::sandbox::without_failpoints(program, arguments)
        }
        ("fuzz", arguments) => fuzz::run(arguments),
        ("profile", []) => dist::profile::record(),
        ("dist", []) => dist::Target::host().and_then(dist::run),
        ("dist", [flag, triple]) if flag == "--target" => dist::Target::parse(triple).and_then(dist::run),
        ("dist", [flag, programs]) if flag == "--binaries" => dist::pack(Path::new(programs)),
        ("dist", [programs]) if !programs.starts_with('-') => dist::pack(Path::new(programs)),
        ("release", [step, tag, registry]) => dist::publish::run(step, tag, registry),
        ("site", []) => dist::site::run(),
        ("help" | "--help" | "-h", _) => {
            print!("{USAGE}");
            return ExitCode::SUCCESS;
        }
        _ => {
            eprint!("{USAGE}");
            return ExitCode::from(2);
        }
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("xtask {verb}: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Runs the simulator.
fn sim(arguments: &[String]) -> Result<()> {
    Cmd::cargo(["run", "--profile", "sim", "--package", "sim", "--"]).args(arguments).run()
}

fn load_generator(subcommand: &str) -> Cmd {
    Cmd::cargo(["run", "--profile", "bench", "--package", "bench", "--", subcommand])
}

/// Counts the instructions of a build without profile-guided optimization, so that a rise points to the code.
fn instructions(arguments: &[String]) -> Result<()> {
    let count = load_generator("instructions").args(arguments);
    if arguments.iter().any(|it| matches!(it.split('=').next(), Some("--binaries" | "--help" | "-h"))) {
        return count.run();
    }
    // These settings make it quick to try a fix. They affect the counts, so changing them needs a new baseline.
    Cmd::cargo(["build", "--release", "--package", "etcd", "--bin", "etcd"])
        .env("CARGO_PROFILE_RELEASE_INCREMENTAL", "true")
        .env("CARGO_PROFILE_RELEASE_CODEGEN_UNITS", "16")
        .run()?;
    count.args([Path::new("--binaries"), &shell::target_dir().join("release")]).run()
}

/// Runs the load generator. It compares what we release with Go's programs, so both are built first.
fn bench(arguments: &[String]) -> Result<()> {
    let programs = dist::build()?;
    peers::ensure("3.7.5")?;
    let compare = load_generator("compare").env("MAINSTAY_BIN_DIR", &programs.to_string_lossy());
    if arguments.is_empty() {
        compare.args(["--write", "docs/bench.md"]).run()
    } else {
        compare.args(arguments).run()
    }
}
