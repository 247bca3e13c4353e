//! `corruption-loop REPAIRS SEED`: runs `e2e::corruption_loop` until that many corruptions have been repaired.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::Duration;

use e2e::corrupt::Damage;
use e2e::corruption_loop::CorruptionLoop;

fn main() -> ExitCode {
    let arguments: Result<Vec<u64>, _> = std::env::args().skip(1).map(|word| word.parse()).collect();
    let Ok(&[wanted, seed]) = arguments.as_deref() else {
        eprintln!("usage: corruption-loop REPAIRS SEED");
        return ExitCode::from(2);
    };
    let mut run = CorruptionLoop::start(seed);
    let (mut repairs, mut slowest) = (0, BTreeMap::<Damage, Duration>::new());
    while repairs < wanted {
        let (damage, moment) = run.pick();
        print!("{repairs} repaired; {damage:?}, {moment:?}: ");
        let outcome = run.round(damage, moment);
        println!("{outcome:?}");
        repairs += u64::from(outcome.was_repaired);
        slowest.entry(damage).and_modify(|it| *it = outcome.took.max(*it)).or_insert(outcome.took);
    }
    println!("{repairs} repairs, and none of {} acknowledged writes is lost or changed", run.acknowledged());
    println!("longest outage of the member: {slowest:#?}");
    println!("errors of other members' clients: {:#?}", run.write_errors);
    ExitCode::SUCCESS
}
