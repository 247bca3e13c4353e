//! The choice of a new member's limits.

use proptest::prelude::*;

use super::*;

const GIB: u64 = 1 << 30;

fn values(pairs: &[(&str, &str)]) -> Values {
    pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

/// A member from `setup` with these changes.
fn member(changes: &[(&str, &str)]) -> Report {
    let mut all = values(&NAMES.map(|name| (name, default(name, false))));
    all.extend(values(&[(QUOTA, "2147483648")]));
    all.extend(values(changes));
    Report { values: all, database_bytes: 0 }
}

fn decide_with(service: &[(&str, &str)], reports: &[Report]) -> Decision {
    let local = Local { limits: &Limits::default(), service: &values(service), is_for_kubernetes: false };
    decide(&local, reports).unwrap()
}

#[test]
fn only_listed_limits_that_differ_from_the_default_are_copied() {
    let ordinary = decide_with(&[], &[member(&[]), member(&[])]);
    assert_eq!((ordinary.limits, ordinary.warnings.len(), ordinary.checks.len()), (Limits::default(), 0, 0));

    let limits = [(QUOTA, "-1"), (TXN_OPS, "1000"), (RETENTION, "72h")];
    let mut tuned = member(&limits);
    tuned.values.extend(values(&[("ETCD_UNSAFE_NO_FSYNC", "true"), (REQUEST_BYTES, "$(reboot)")]));
    assert_eq!(decide_with(&[], &[tuned]).limits.copied, values(&limits));
}

#[test]
fn compaction_is_copied_only_as_a_whole_and_if_the_members_agree() {
    let by_revision = member(&[(MODE, "revision"), (RETENTION, "1000")]);
    assert_eq!(decide_with(&[], std::slice::from_ref(&by_revision)).limits.copied.len(), 2);
    for decision in [
        decide_with(&[], &[by_revision.clone(), member(&[])]),
        decide_with(&[(MODE, "periodic")], &[by_revision]),
    ] {
        assert_eq!((decision.limits.copied.len(), decision.warnings.len()), (0, 1));
    }
}

#[test]
fn a_limit_that_no_member_reports_is_not_checked() {
    let upstream = Report { values: values(&[(QUOTA, "5000")]), database_bytes: 0 };
    let decision = decide_with(&[], &[upstream]);
    assert_eq!(decision.limits.copied, values(&[(QUOTA, "5000")]));
    assert_eq!(decision.checks.len(), NAMES.len() - 1);
}

#[test]
fn edits_are_told_from_what_setup_has_written() {
    let written = Limits { copied: values(&[(QUOTA, "5000"), (TXN_OPS, "500")]), kept: Values::new() };
    let file = [(QUOTA, "5000"), (TXN_OPS, "600"), (RETENTION, "1h"), ("ETCD_FORCE_NEW_CLUSTER", "true")];
    assert_eq!(
        written.after_edits(&values(&file), false),
        Limits { copied: values(&[(QUOTA, "5000")]), kept: values(&[(TXN_OPS, "600")]) }
    );
}

fn any_quota() -> impl Strategy<Value = i64> {
    (-1..6_i64).prop_map(|number| if number < 0 { -1 } else { number << 30 })
}

proptest! {
    #![proptest_config(property::config(2000))]

    #[test]
    fn a_new_member_raises_no_alarm_and_keeps_the_operators_quota(
        members in prop::collection::vec((any_quota(), 0..6 * GIB), 1..4),
        [copied, kept, service] in prop::array::uniform3(prop::option::of(any_quota())),
    ) {
        let bytes = |quota: i64| if quota == 0 { 2 * GIB } else { u64::try_from(quota).unwrap_or(u64::MAX) };
        let only = |quota: Option<i64>| quota.map(|it| (QUOTA.to_owned(), it.to_string())).into_iter().collect::<Values>();
        let reports: Vec<Report> =
            members.iter().map(|(quota, size)| Report { values: only(Some(*quota)), database_bytes: *size }).collect();
        let limits = Limits { copied: only(copied), kept: only(kept) };
        let result = decide(&Local { limits: &limits, service: &only(service), is_for_kubernetes: false }, &reports);

        let cluster = members.iter().map(|(quota, _)| bytes(*quota)).max().unwrap();
        let size = members.iter().map(|(_, size)| *size).max().unwrap();
        let own = kept.or(service).map(bytes);
        match result {
            Ok(decision) => {
                let written = decision.limits.get(QUOTA).map(|it| it.parse().unwrap());
                let effective = bytes(written.or(service).unwrap_or(0));
                prop_assert_eq!(effective, own.unwrap_or(cluster));
                prop_assert!(size < effective || effective >= cluster);
                prop_assert_eq!(decision.warnings.is_empty(), effective == cluster);
            }
            Err(_) => prop_assert!(own.is_some_and(|own| own < cluster && size > own / 10 * 8)),
        }
    }
}
