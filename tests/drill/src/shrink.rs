//! Removes the settings and steps that a failure does not need.
//!
//! A drill mostly waits, so candidates are tried in batches that can run in parallel.

use crate::plan::Plan;

const ROUNDS_MAX: usize = 3;

/// `still_fail` reports for each candidate whether it fails in the same way. The result has been seen to fail.
pub(crate) fn shrink(mut plan: Plan, still_fail: impl Fn(&[Plan]) -> Vec<bool>) -> Plan {
    for _ in 0..ROUNDS_MAX {
        let parts = 0..plan.settings.len() + plan.steps.len();
        let fails = still_fail(&parts.clone().map(|part| without(&plan, &[part])).collect::<Vec<_>>());
        let spare: Vec<usize> = parts.filter(|part| fails[*part]).collect();
        let smallest = without(&plan, &spare);
        if spare.len() < 2 || still_fail(std::slice::from_ref(&smallest))[0] {
            return smallest;
        }
        // Some of the parts substitute for each other.
        let candidates: Vec<Plan> = (2..spare.len()).map(|count| without(&plan, &spare[..count])).collect();
        let count = still_fail(&candidates).iter().rposition(|fails| *fails).map_or(1, |at| at + 2);
        plan = without(&plan, &spare[..count]);
    }
    plan
}

/// Settings are numbered first, and then steps.
fn without(plan: &Plan, parts: &[usize]) -> Plan {
    let mut kept = (0..).map(|part| !parts.contains(&part));
    let mut plan = plan.clone();
    plan.settings.retain(|_| kept.next() == Some(true));
    plan.steps.retain(|_| kept.next() == Some(true));
    plan
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_the_failure_needs_remains() {
        let plan = "voters=3 +tls +wal-dir wait kill:0 compact kill:1 restore heal".parse().unwrap();
        let fails =
            |plan: &Plan| ["+wal-dir", "kill", "restore"].iter().all(|word| plan.to_string().contains(word));
        let shrunk = shrink(plan, |plans| plans.iter().map(fails).collect());
        assert_eq!(shrunk.to_string(), "voters=3 +wal-dir kill:1 restore");
    }

    #[test]
    fn a_failure_that_does_not_recur_keeps_its_sequence() {
        let plan = crate::generate::plan(1);
        assert_eq!(shrink(plan.clone(), |plans| vec![false; plans.len()]), plan);
    }
}
