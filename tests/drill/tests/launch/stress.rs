//! Runs sequences with `+stress`, and reads their summaries.

use std::collections::BTreeMap;

use crate::launch::drill;

/// Requires that all drills pass, and returns the counts of each. There are none if the test is skipped.
pub(crate) fn counts(arguments: &[&str]) -> Vec<BTreeMap<String, u64>> {
    let Some((code, text)) = drill(&[arguments, &["--shrink=0"]].concat()) else { return Vec::new() };
    assert!(code == 0 && text.contains(": ok in "), "{text}");
    println!("{text}");
    let parse = |line: &str| {
        let pairs = line.split([' ', '(', ')']).filter_map(|word| word.split_once('='));
        pairs.map(|(name, count)| (name.to_owned(), count.parse().unwrap())).collect()
    };
    text.lines().filter(|line| line.contains(": ok in ")).map(parse).collect()
}
