//! The damage matrix: real data directories are damaged file by file, alone and in pairs. The verdict of
//! `etcdutl check` is compared with a real start, its printed commands are executed, and the result is compared with
//! the acknowledged writes.
//!
//! Every single damage is tried on every directory, but only a fixed sample of the pairs. `DAMAGE_CASES=TEXT` runs all
//! cases whose name contains the text, including all such pairs; `DAMAGE_CASES=:` runs the whole matrix.
//!
//! Reading order: `fixture.rs`, `damage.rs`, `judge.rs`; then `scenarios.rs`, `cluster.rs` and the other cases.

mod cluster;
mod copied;
#[allow(clippy::module_inception, reason = "the suite is named after what it does to files")]
mod damage;
mod fixture;
mod image;
mod inspect;
mod judge;
mod refusals;
mod requests;
mod rollback;
mod scenarios;
mod server;
mod tool;

use harness::{go_release, ours, say};
use parking_lot::Mutex;

use self::damage::{Damage, Damaged, Harm, Target};
use self::fixture::{Fixture, Origin};
use self::tool::Tally;

/// One in this many pairs is tried by default. It is prime, so that the sample does not follow the list of harms.
const PAIR_STRIDE: usize = 13;
const WORKERS: usize = 3;

pub(crate) struct Case<'a> {
    name: String,
    run: Box<dyn Fn(&Tally) + Send + 'a>,
}

impl<'a> Case<'a> {
    fn new(name: impl Into<String>, run: impl Fn(&Tally) + Send + 'a) -> Case<'a> {
        Case { name: name.into(), run: Box::new(run) }
    }

    fn damaged(fixture: &'a Fixture, damages: Vec<Damage>) -> Case<'a> {
        let names: Vec<String> = damages.iter().map(Damage::to_string).collect();
        Case::new(format!("{} {}", fixture.name, names.join("+")), move |tally| {
            let damaged = Damaged::new(fixture, &damages);
            if !damaged.is_blank() {
                judge::judge(&damaged, tally);
            }
        })
    }
}

fn singles(fixture: &Fixture) -> impl Iterator<Item = Case<'_>> {
    Damage::all(fixture).into_iter().map(|damage| Case::damaged(fixture, vec![damage]))
}

/// All pairs of damages to different files.
fn pairs(fixture: &Fixture) -> Vec<Case<'_>> {
    let (all, mut cases) = (Damage::all(fixture), Vec::new());
    for (nth, first) in all.iter().enumerate() {
        let files = first.files(&fixture.image);
        let is_apart = |other: &&Damage| other.files(&fixture.image).iter().all(|file| !files.contains(file));
        cases.extend(
            all[nth..].iter().filter(is_apart).map(|second| Case::damaged(fixture, vec![*first, *second])),
        );
    }
    cases
}

/// One case for each way of repairing. These also run on the directories of upstream etcd.
fn essentials(fixture: &Fixture) -> impl Iterator<Item = Case<'_>> {
    let (database, no_wal) =
        (|harm| Damage(Target::Database, harm), Damage(Target::AllSegments, Harm::Missing));
    let cases = [
        vec![no_wal],
        vec![database(Harm::Oldest)],
        vec![database(Harm::Flipped)],
        vec![Damage(Target::Segment(0), Harm::Flipped)],
        vec![database(Harm::ZeroedPage), no_wal],
        vec![database(Harm::Zeroed), Damage(Target::AllSnaps, Harm::Empty)],
        vec![database(Harm::Missing), no_wal],
        vec![database(Harm::Flipped), Damage(Target::Segment(0), Harm::Truncated)],
        vec![database(Harm::Missing), Damage(Target::Segment(0), Harm::Truncated)],
    ];
    cases.into_iter().map(|damages| Case::damaged(fixture, damages))
}

/// Returns the names of the cases that failed. Their messages are printed by the panic handler.
fn run_all(cases: Vec<Case<'_>>, tally: &Tally) -> Vec<String> {
    let (queue, failed) = (Mutex::new(cases.into_iter()), Mutex::new(Vec::new()));
    let next = || queue.lock().next();
    std::thread::scope(|scope| {
        for _ in 0..WORKERS {
            scope.spawn(|| {
                while let Some(case) = next() {
                    let thread = std::thread::Builder::new().name(case.name.clone());
                    let run = move || (case.run)(tally);
                    let passed =
                        std::thread::scope(|scope| thread.spawn_scoped(scope, run).unwrap().join().is_ok());
                    if !passed {
                        failed.lock().push(case.name);
                    }
                }
            });
        }
    });
    failed.into_inner()
}

#[test]
fn check_agrees_with_a_real_start_and_its_remedies_keep_the_data() {
    let origins = [Origin::Young, Origin::Stopped, Origin::Killed, Origin::Purged, Origin::Restored];
    let own = origins.map(|origin| Fixture::build(&ours(), origin));
    let releases = ["3.5", "3.6", "3.7"].into_iter().filter_map(go_release);
    let upstream: Vec<Fixture> = releases.map(|release| Fixture::build(&release, Origin::Stopped)).collect();
    let filter = std::env::var("DAMAGE_CASES").ok();

    let mut cases = cluster::cases();
    cases.extend(scenarios::cases(&own, &upstream).into_iter().chain(rollback::cases()));
    let purged = own.iter().find(|fixture| fixture.origin == Origin::Purged).unwrap();
    cases.extend(copied::cases().into_iter().chain(requests::cases(purged)).chain(refusals::cases(purged)));
    cases.extend(upstream.iter().chain(&own[1..3]).flat_map(essentials));
    cases.extend(own.iter().flat_map(singles));
    cases.extend(own.iter().flat_map(pairs).step_by(if filter.is_some() { 1 } else { PAIR_STRIDE }));
    let mut seen = std::collections::BTreeSet::new();
    cases.retain(|case| {
        filter.as_ref().is_none_or(|text| case.name.contains(text)) && seen.insert(case.name.clone())
    });

    let (total, tally) = (cases.len(), Tally::default());
    let pairs = cases.iter().filter(|case| case.name.contains('+')).count();
    let failed = run_all(cases, &tally);
    say(&format!("damage matrix: {total} cases, {pairs} of them pairs, {} failed", failed.len()));
    tally.outcomes.lock().iter().for_each(|(outcome, count)| say(&format!("  {count:4} {outcome}")));
    let resolved = tally.resolved.lock();
    let ids = tool::finding_ids();
    assert_eq!(ids, etcdutl::FINDING_IDS, "the help must list every finding");
    let untested: Vec<_> = ids.iter().filter(|id| !resolved.contains(*id)).collect();
    say(&format!("  {} of {} finding ids produced and resolved", ids.len() - untested.len(), ids.len()));
    assert!(total > 0 && failed.is_empty(), "failed cases: {failed:#?}");
    assert!(filter.is_some() || untested.is_empty(), "no case produces and resolves {untested:?}");
    assert!(resolved.iter().all(|id| ids.contains(id)), "unlisted ids among {resolved:?}");
}
