//! A shorthand for `cargo xtask drill --plan partitions`.

use std::process::ExitCode;

fn main() -> ExitCode {
    let Some(flags) = flags(std::env::args().skip(1)) else {
        eprintln!("usage: partition-loop [--members N] [--go N] [--release V] [--rounds N] [--seed N]");
        return ExitCode::from(2);
    };
    e2e::named_plan::run("partitions", flags)
}

fn flags(mut arguments: impl Iterator<Item = String>) -> Option<Vec<(&'static str, String)>> {
    let mut flags = Vec::new();
    while let Some(argument) = arguments.next() {
        flags.push(match argument.as_str() {
            "--members" => ("--members", arguments.next()?),
            "--go" => ("--upstream", arguments.next()?),
            "--release" => ("--release", arguments.next()?),
            "--rounds" => ("--rounds", arguments.next()?),
            "--seed" => ("--seed", arguments.next()?),
            _ => return None,
        });
    }
    Some(flags)
}
