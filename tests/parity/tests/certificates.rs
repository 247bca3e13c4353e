//! Certificates and keys of every kind that openssl makes, as server, as peer and as `etcdctl`: what Go's crypto/tls says
//! of them, ours says in the same words.
//!
//! Each case does three handshakes: Go with Go, which gives the expected result; our server with Go's client;
//! and our client with Go's server.

mod made;
mod matrix;
mod shake;

use std::path::Path;
use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use harness::say;
use made::Maker;
use matrix::{Case, Role};
use shake::Judge;

/// Where ours differs on purpose, and why: see COMPAT.md.
fn on_purpose(go: &str, ours: &str) -> Option<&'static str> {
    let parse = "cannot start: tls: failed to parse private key";
    if go == parse && ours.starts_with(parse) && ours.contains("encrypted") {
        return Some("an encrypted key is named as such");
    }
    if go != "ok" && ours.starts_with("cannot start: tls: unsupported certificate curve") {
        return Some("a key on P-224 is refused at start, not at each handshake");
    }
    if go != "ok" && ours.starts_with("cannot start: crypto/rsa") {
        return Some("an RSA key that is too small is refused at start, not at each handshake");
    }
    None
}

/// A text without the current time in it.
fn timeless(text: &str) -> String {
    let Some((before, after)) = text.split_once("current time ") else { return text.to_owned() };
    format!("{before}{}", after.split_once(' ').map_or("", |(_, after)| after))
}

/// Compares both sides of one handshake. Returns a reason for each difference on purpose.
fn compare(judge: &Judge, case: &Case, role: Role, files: &made::Files) -> Result<Vec<&'static str>, String> {
    let sides = files.sides(role);
    let (server, client) = judge.both(&sides);
    let mut reasons = Vec::new();
    for (side, go, ours) in
        [("server", &server, judge.our_server(&sides)), ("client", &client, judge.our_client(&sides))]
    {
        // Go's side could not start, so there was no handshake to compare.
        let Some(ours) = ours.filter(|_| go != "-") else { continue };
        if timeless(go) == timeless(&ours) {
            continue;
        }
        match on_purpose(go, &ours) {
            Some(reason) => reasons.push(reason),
            None => return Err(format!("{case} as {role:?}, {side}:\n  Go:   {go}\n  ours: {ours}")),
        }
    }
    Ok(reasons)
}

#[test]
fn certificates_are_judged_as_by_go() {
    for (program, argument) in [("go", "version"), ("openssl", "version")] {
        if !Command::new(program).arg(argument).output().is_ok_and(|output| output.status.success()) {
            return harness::skip(&format!("{program} is not installed"));
        }
    }
    let scratch = tempfile::tempdir().unwrap();
    let kept = Path::new(env!("CARGO_TARGET_TMPDIR")).join("certificates");
    let (maker, judge) = (Maker::new(scratch.path(), &kept), Judge::start(scratch.path()));
    let cases = matrix::cases();
    let (next, results) = (AtomicUsize::new(0), Mutex::new(Vec::new()));
    std::thread::scope(|threads| {
        for _ in 0..std::thread::available_parallelism().map_or(2, usize::from).min(4) {
            threads.spawn(|| {
                while let Some((at, (case, roles))) =
                    cases.iter().enumerate().nth(next.fetch_add(1, Ordering::Relaxed))
                {
                    let files = maker.make(at, case);
                    let compare = |role: &Role| compare(&judge, case, *role, &files);
                    let compared: Vec<_> = roles.iter().map(compare).collect();
                    results.lock().unwrap().extend(compared);
                }
            });
        }
    });
    let results = results.into_inner().unwrap();
    let count = results.len();
    let wrong: Vec<&String> = results.iter().filter_map(|result| result.as_ref().err()).collect();
    let mut reasons: Vec<&str> = results.iter().flatten().flatten().copied().collect();
    reasons.sort_unstable();
    say(&format!(
        "certificates: {} of {count} verdicts are Go's, from {} sets",
        count - wrong.len(),
        cases.len()
    ));
    for group in reasons.chunk_by(|one, other| one == other) {
        println!("  on purpose, {} times: {}", group.len(), group[0]);
    }
    let shown: Vec<&str> = wrong.iter().map(|text| text.as_str()).collect();
    assert!(wrong.is_empty(), "{}", shown.join("\n"));
}
