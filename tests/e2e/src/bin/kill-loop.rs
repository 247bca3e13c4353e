//! A shorthand for `cargo xtask drill --plan kills`.

use std::process::ExitCode;

fn main() -> ExitCode {
    let Some(flags) = flags(std::env::args().skip(1)) else {
        eprintln!("usage: kill-loop [--kills N] [--seed N] [--with-go]");
        return ExitCode::from(2);
    };
    e2e::named_plan::run("kills", flags)
}

fn flags(mut arguments: impl Iterator<Item = String>) -> Option<Vec<(&'static str, String)>> {
    let mut flags = vec![("--rounds", "100".to_owned())];
    while let Some(argument) = arguments.next() {
        flags.push(match argument.as_str() {
            "--kills" => ("--rounds", arguments.next()?),
            "--seed" => ("--seed", arguments.next()?),
            "--with-go" => ("--upstream", "1".to_owned()),
            _ => return None,
        });
    }
    Some(flags)
}
