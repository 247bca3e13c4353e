//! A shorthand for `cargo xtask drill --plan corruption`.

use std::process::ExitCode;

fn main() -> ExitCode {
    let Some(flags) = flags(std::env::args().skip(1)) else {
        eprintln!("usage: corruption-loop REPAIRS SEED");
        return ExitCode::from(2);
    };
    e2e::named_plan::run("corruption", flags)
}

fn flags(mut arguments: impl Iterator<Item = String>) -> Option<Vec<(&'static str, String)>> {
    let flags = vec![("--rounds", arguments.next()?), ("--seed", arguments.next()?)];
    arguments.next().is_none().then_some(flags)
}
