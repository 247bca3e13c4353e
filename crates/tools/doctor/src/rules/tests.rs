//! Cases that are hard to create with real processes. The `doctor` test program covers every finding end to end.

mod distance;
mod evidence;
mod first_step;
mod restored;

use std::time::Duration;

use api::etcdserverpb::{AlarmMember, AlarmType, ResponseHeader, StatusResponse};
use client::probe::Failure;
use tokio::time::Instant;
use usage::report::{Limit, Report, Watcher};

use super::departure::{Departure, judge};
use super::diagnose;
use super::health::{Health, State};
use crate::activity::{Activity, Unavailable};
use crate::facts::{Cluster, Contact, HashError, KvHash, Member, MemberId, Observation, Problem, WriteError};
use crate::finding::{Action, Check, Finding, Kind, Severity, Subject};
use crate::links::{Link, LinkFailure};
use crate::pages::{Divergence, DivergenceKind, MainstayStatus, Pages};
use crate::report;

const OUTVOTED: Divergence = Divergence { kind: DivergenceKind::Hash, serving: false };

/// Records the status, and the one a second and this many writes later.
fn sample_twice(seen: &mut Observation, writes: u64) {
    let (mut status, now) = (seen.status.clone(), Instant::now());
    seen.statuses = Default::default();
    seen.record(status.clone(), now);
    status.header.as_mut().unwrap().revision += writes as i64;
    status.raft_index += writes;
    status.raft_applied_index += writes;
    seen.record(status, now + Duration::from_secs(1));
}

fn activity(before: Report, usage: Report) -> Activity {
    let (mut activity, now) = (Activity::default(), Instant::now());
    activity.reports.push(before.into(), now);
    activity.reports.push(usage.into(), now + Duration::from_secs(1));
    activity
}

fn health(cluster: &Cluster) -> Health {
    Health::of(cluster, &diagnose(cluster))
}

fn own(seen: &mut Observation) -> &mut MainstayStatus {
    seen.pages.mainstay.as_mut().unwrap()
}

/// Returns seeded numbers below a limit.
fn random(mut state: u64) -> impl FnMut(u64) -> u64 {
    move |limit| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) % limit
    }
}

type Change = fn(&mut Observation);

fn healthy(size: u64) -> Cluster {
    let member = |id: u64| {
        let status = StatusResponse {
            header: Some(ResponseHeader { cluster_id: 7, member_id: id, revision: 5, raft_term: 2 }),
            version: "3.7.5".into(),
            db_size: 1 << 20,
            db_size_in_use: 1 << 20,
            db_size_quota: 2 << 30,
            leader: 1,
            raft_index: 9_000,
            raft_applied_index: 9_000,
            ..StatusResponse::default()
        };
        let mut seen = Observation {
            status,
            read: Some(Ok(Duration::from_millis(2))),
            hash: Some(Ok(KvHash { revision: 5, compact_revision: 0, hash: 1 })),
            ..Observation::default()
        };
        sample_twice(&mut seen, 0);
        (seen.pages.metrics.member_id, seen.pages.metrics.is_mainstay) = (Some(MemberId(id)), true);
        seen.pages.metrics.release = Some("1.2.0".into());
        let settings = [("unsafe-no-fsync".to_owned(), "false".to_owned())].into();
        seen.pages.mainstay = Some(MainstayStatus {
            data_dir: format!("/data {id}"),
            settings,
            links: Some(
                (1..=size)
                    .filter(|to| *to != id)
                    .map(|to| Link { member_id: MemberId(to), seconds_ago: 0.0, failure: None })
                    .collect(),
            ),
            ..MainstayStatus::default()
        });
        Member {
            name: format!("m{id}"),
            has_shared_name: false,
            endpoint: format!("http://10.0.0.{id}:2379"),
            id: Some(MemberId(id)),
            is_learner: false,
            peer_urls: vec![format!("http://10.0.0.{id}:2380")],
            contact: Contact::Responded(Box::new(seen)),
        }
    };
    Cluster {
        id: 7,
        members: (1..=size).map(member).collect(),
        is_membership_known: true,
        has_member_list: true,
        ..Cluster::default()
    }
}

fn seen(cluster: &mut Cluster, id: usize) -> &mut Observation {
    let Contact::Responded(seen) = &mut cluster.members[id - 1].contact else {
        panic!("m{id} does not respond")
    };
    seen
}

fn fail(cluster: &mut Cluster, id: usize, failure: Failure) {
    cluster.members[id - 1].contact = Contact::Failed(Problem::Connection(failure));
}

fn share_name(cluster: &mut Cluster, name: &str, ids: [usize; 2]) {
    for id in ids {
        let member = &mut cluster.members[id - 1];
        (member.name, member.has_shared_name) = (name.into(), true);
    }
}

fn kinds(cluster: &Cluster) -> Vec<Kind> {
    diagnose(cluster).iter().map(|finding| finding.kind).collect()
}

fn commands(findings: &[Finding]) -> Vec<&str> {
    let steps = findings.iter().flat_map(|finding| &finding.remedies).flat_map(|remedy| &remedy.steps);
    let commands = steps.filter_map(|step| match &step.action {
        Action::Run(command) => Some(command.as_str()),
        _ => None,
    });
    commands.collect()
}

/// m1 and m2 survive of five, each with `[last term, last index, commit index]`.
fn two_survivors(logs: [[u64; 3]; 2]) -> Cluster {
    let mut cluster = healthy(5);
    (3..=5).for_each(|id| fail(&mut cluster, id, Failure::Refused));
    for (id, [term, index, commit]) in (1..).zip(logs) {
        let seen = seen(&mut cluster, id);
        (seen.status.leader, seen.status.raft_index, seen.read, seen.hash) = (0, commit, None, None);
        let own = seen.pages.mainstay.as_mut().unwrap();
        (own.last_term, own.last_index) = (term, index);
    }
    cluster
}

#[test]
fn a_healthy_cluster_has_no_findings() {
    assert_eq!(diagnose(&healthy(3)), []);
}

#[test]
fn the_last_term_decides_before_the_last_index_and_the_commit_index() {
    for logs in [[[2, 900, 10], [3, 20, 10]], [[3, 19, 19], [3, 20, 10]]] {
        let findings = diagnose(&two_survivors(logs));
        assert!(findings[0].what.contains("m2 has the most complete log"), "{}", findings[0].what);
        let commands = commands(&findings);
        assert_eq!(
            commands[2],
            "etcdutl repair '/data 2' --new-cluster --in-place --bump-revision=1000000000"
        );
        assert!(!commands.iter().any(|command| command.contains("member remove")), "{commands:?}");
    }
}

#[test]
fn a_survivor_that_does_not_report_its_log_makes_the_ranking_uncertain() {
    let mut cluster = two_survivors([[3, 20, 20], [3, 30, 19]]);
    seen(&mut cluster, 2).pages.mainstay = None;
    let findings = diagnose(&cluster);
    let what = &findings[0].what;
    assert!(!what.contains("has the most complete") && what.contains("only etcdutl check shows"), "{what}");
    assert_eq!(commands(&findings)[2], "etcdutl check '/data 1'");
}

#[test]
fn no_rebuild_is_printed_while_a_running_member_has_not_reported_its_log() {
    let mut cluster = two_survivors([[3, 20, 20], [3, 30, 19]]);
    fail(&mut cluster, 2, Failure::Silent);
    seen(&mut cluster, 1).pages.metrics.active_peers = vec![MemberId(2)];
    let findings = diagnose(&cluster);
    assert!(findings[0].remedies[1].steps[0].text.contains("m2 is running"), "{:#?}", findings[0]);
    assert_eq!(
        commands(&findings),
        ["etcdctl --endpoints=http://10.0.0.1:2379 snapshot save member-1.db --force"]
    );
}

#[test]
fn a_restarted_survivor_that_waits_for_quorum_is_not_started_again() {
    let mut cluster = two_survivors([[3, 20, 20], [3, 30, 19]]);
    fail(&mut cluster, 1, Failure::Silent);
    let findings = diagnose(&cluster);
    let steps = &findings[0].remedies[0].steps;
    let start =
        |id: usize| Action::Start { member: Subject::of(&cluster.members[id - 1]), flags: Vec::new() };
    let actions: Vec<Action> = steps.iter().map(|step| step.action.clone()).collect();
    assert_eq!(actions, [start(3), start(4), start(5), Action::Manual]);
    assert!(steps[3].text.starts_with("m1 is already running"), "{}", steps[3].text);
}

#[test]
fn old_data_is_moved_aside_under_the_name_that_etcdutl_uses() {
    let mut cluster = two_survivors([[3, 20, 20], [3, 30, 19]]);
    cluster.set_aside_suffix = cli::remedy::set_aside_suffix(std::time::UNIX_EPOCH);
    let findings = diagnose(&cluster);
    assert_eq!(
        commands(&findings)[3],
        "mv -T -- '/data 1/member' '/data 1/member.before-repair-19700101T000000Z'"
    );
}

#[test]
fn members_that_cannot_be_reached_from_here_may_be_a_majority() {
    let mut cluster = healthy(3);
    (2..=3).for_each(|id| fail(&mut cluster, id, Failure::Unreachable("i/o timeout".into())));
    assert_eq!(kinds(&cluster), [Kind::Unreachable, Kind::Unreachable]);
}

/// With a separate HTTP port, a tunnel carries no metrics that would show the peer connections.
#[test]
fn a_quorum_shows_that_refused_members_are_not_all_down() {
    let mut cluster = healthy(3);
    (2..=3).for_each(|id| fail(&mut cluster, id, Failure::Refused));
    let Contact::Responded(seen) = &mut cluster.members[0].contact else { panic!("m1 responds") };
    seen.pages = Pages::default();
    assert!(!kinds(&cluster).contains(&Kind::Down));
    assert_eq!(health(&cluster).unobserved_voters, 2);
}

#[test]
fn a_member_that_lost_its_last_write_differs_although_the_hashes_are_equal() {
    let mut cluster = healthy(3);
    let behind = seen(&mut cluster, 2);
    behind.status.header.as_mut().unwrap().revision = 4;
    sample_twice(behind, 0);
    assert_eq!(kinds(&cluster), [Kind::DataDiffers]);
    seen(&mut cluster, 2).status.raft_applied_index -= 1;
    assert_eq!(kinds(&cluster), []);
}

#[test]
fn no_member_is_replaced_unless_a_majority_agrees() {
    let mut cluster = healthy(3);
    for id in 1..=3 {
        seen(&mut cluster, id).hash = Some(Ok(KvHash { revision: 5, compact_revision: 0, hash: id as u32 }));
    }
    cluster.alarms.push(AlarmMember { member_id: 2, alarm: AlarmType::Corrupt as i32 });
    let findings = diagnose(&cluster);
    assert_eq!(
        commands(&findings)[3..6],
        (1..=3).map(|id| format!("etcdutl check '/data {id}'")).collect::<Vec<_>>()
    );
    assert!(!commands(&findings).concat().contains("member remove"));
}

#[test]
fn commands_never_go_to_an_endpoint_of_another_cluster() {
    let mut cluster = healthy(4);
    cluster.members[3].id = None;
    seen(&mut cluster, 4).status.header.as_mut().unwrap().cluster_id = 8;
    cluster.command_line = cluster.command_line.at(&[3, 0].map(|at| cluster.members[at].endpoint.clone()));
    cluster.alarms.push(AlarmMember { member_id: 2, alarm: AlarmType::Nospace as i32 });
    let expected =
        ["doctor", "alarm disarm"].map(|rest| format!("etcdctl --endpoints=http://10.0.0.1:2379 {rest}"));
    assert_eq!(commands(&diagnose(&cluster)), expected);
}

#[test]
fn the_text_report_has_each_command_on_a_line_of_its_own() {
    let mut cluster = two_survivors([[3, 20, 20], [3, 30, 19]]);
    cluster.members[2].name = "m3\n\x1b[2J".into();
    let findings = diagnose(&cluster);
    let text = report::text(&cluster, &findings);
    for command in commands(&findings) {
        assert!(text.lines().any(|line| line.trim_start() == command), "{command} is not in {text}");
    }
    assert!(!text.contains('\x1b'), "{text}");
}

#[test]
fn a_majority_of_copies_is_not_preferred_to_a_member_with_more_keys() {
    for (copy_of, own_keys, restores_first) in [(None, 80, false), (Some(3), 80, true), (Some(3), 9, false)] {
        let mut cluster = healthy(3);
        for (id, keys) in [(1, own_keys), (2, 56), (3, 56)] {
            seen(&mut cluster, id).pages.metrics.keys = Some(keys);
        }
        own(seen(&mut cluster, 1)).repair.divergence = Some(OUTVOTED);
        own(seen(&mut cluster, 2)).repair.copy_of = copy_of.map(MemberId);
        let findings = diagnose(&cluster);
        let position = |words: &str| commands(&findings).iter().position(|it| it.contains(words)).unwrap();
        assert_eq!(position("snapshot restore") < position("member remove"), restores_first);
        assert_eq!(report::text(&cluster, &findings).contains("copied"), copy_of.is_some());
    }
}

#[test]
fn history_that_autopilot_will_compact_is_not_reported() {
    let mut cluster = healthy(3);
    for id in 1..=3 {
        let seen = seen(&mut cluster, id);
        (seen.status.db_size, seen.status.db_size_in_use) = (1 << 30, 1 << 30);
        seen.pages.metrics.keys = Some(1);
    }
    assert!(kinds(&cluster).contains(&Kind::History));
    seen(&mut cluster, 2).pages.metrics.compacts_near_quota = true;
    assert_eq!(kinds(&cluster), []);
}

#[test]
fn only_a_watcher_that_is_not_catching_up_lags() {
    for (lags, expected) in
        [([5_000, 5_000], &[Kind::WatcherLag][..]), ([5_000, 4_000], &[]), ([0, 5_000], &[])]
    {
        let mut cluster = healthy(3);
        let [before, usage] = lags
            .map(|lag| Report { watchers: vec![Watcher { lag, ..Watcher::default() }], ..Report::default() });
        seen(&mut cluster, 2).activity = activity(before, usage);
        assert_eq!(kinds(&cluster), expected, "{lags:?}");
    }
}

#[test]
fn a_limit_is_reported_once_and_only_while_it_matters() {
    let cases = [
        (Some(89), [7, 7], None),
        (Some(90), [0, 0], Some("the limit \"a\" (90 of 100 keys) is nearly reached")),
        (
            None,
            [7, 9],
            Some("the limit \"a\" (100 requests per second) rejected 6 requests during this check"),
        ),
    ];
    for (used, counts, expected) in cases {
        let mut cluster = healthy(3);
        let limit = Limit { name: "a".into(), unit: "keys".into(), limit: 100, used, ..Limit::default() };
        let report =
            |exceeded| Report { limits: vec![Limit { exceeded, ..limit.clone() }], ..Report::default() };
        for id in 1..=3 {
            let [before, usage] = counts.map(report);
            seen(&mut cluster, id).activity = activity(before, usage);
        }
        let found: Vec<String> = diagnose(&cluster).into_iter().map(|finding| finding.what).collect();
        assert_eq!(found, expected.as_slice());
    }
}

#[test]
fn a_member_that_responds_but_does_not_work_reduces_the_failure_tolerance() {
    let faults: [(Change, Kind); 9] = [
        (|seen| seen.pages.metrics.is_outdated = true, Kind::Read),
        (|seen| own(seen).disk.hung = true, Kind::DiskHung),
        (|seen| own(seen).repair.corrupt = true, Kind::DatabaseCorrupt),
        (|seen| own(seen).repair.divergence = Some(OUTVOTED), Kind::DataDiffers),
        (|seen| seen.pages.metrics.is_disk_full = true, Kind::DiskFull),
        (|seen| seen.write = Some(Err(WriteError::NotCommitted("timeout".into()))), Kind::Write),
        (|seen| seen.read = Some(Err("timeout".into())), Kind::Read),
        (|seen| seen.status.leader = 0, Kind::NoLeader),
        (|seen| seen.status.raft_applied_index = 10, Kind::Lag),
    ];
    for (fault, kind) in faults {
        let mut cluster = healthy(5);
        assert_eq!(
            (health(&cluster).state(), health(&cluster).failure_tolerance()),
            (State::Healthy, Some(2))
        );
        fault(seen(&mut cluster, 2));
        assert_eq!((kinds(&cluster), health(&cluster).failure_tolerance()), (vec![kind], Some(1)));
    }
}

#[test]
fn a_full_disk_is_told_from_exhausted_inodes_and_is_blamed_for_failed_writes() {
    let mut cluster = healthy(3);
    seen(&mut cluster, 2).pages.metrics.is_disk_full = true;
    own(seen(&mut cluster, 2)).disk.lacks_inodes = Some(true);
    seen(&mut cluster, 1).write = Some(Err(WriteError::NotCommitted("timeout".into())));
    let findings = format!("{:?}", diagnose(&cluster));
    assert!(findings.contains("no free inodes") && findings.contains("the quorum may need it"), "{findings}");
}

#[test]
fn a_check_that_did_not_run_is_named_and_is_not_healthy() {
    let gaps: [(Change, Check); 12] = [
        (|seen| own(seen).links = None, Check::Links),
        (|seen| own(seen).links = Some(Vec::new()), Check::Links),
        (|seen| seen.pages = Pages::default(), Check::Host),
        (|seen| seen.pages.mainstay = None, Check::Corruption),
        (|seen| own(seen).disk.stalled_seconds = 3.0, Check::Disk),
        (|seen| seen.activity.missing = Some(Unavailable::Forbidden), Check::Clients),
        (|seen| seen.hash = None, Check::Data),
        (|seen| seen.hash = Some(Err(HashError::Compacted)), Check::Data),
        (|seen| seen.hash = Some(Err(HashError::Failed("I/O error".into()))), Check::Data),
        (|seen| seen.write = Some(Err(WriteError::Rejected("too many requests".into()))), Check::Requests),
        (|seen| seen.statuses = Default::default(), Check::Lag),
        (|seen| seen.is_overdue = true, Check::Members),
    ];
    for (gap, check) in gaps {
        let mut cluster = healthy(3);
        gap(seen(&mut cluster, 2));
        let text = report::text(&cluster, &diagnose(&cluster));
        assert!(health(&cluster).unchecked.contains(&check), "{check:?}: {text}");
        assert!(text.contains("Not checked: ") && !text.contains("all is well"), "{text}");
    }
}

/// A user without the root role got the exit code 0 for members that had different data.
#[test]
fn a_missing_comparison_is_a_warning_where_it_is_required() {
    let worst = |change: Change| {
        let mut cluster = healthy(3);
        change(seen(&mut cluster, 2));
        crate::Report::of(cluster).requiring_comparison().severity()
    };
    let gaps: [Change; 5] = [
        |seen| seen.hash = Some(Err(HashError::Denied)),
        |seen| seen.hash = Some(Err(HashError::TimedOut)),
        |seen| seen.hash = Some(Err(HashError::Compacted)),
        |seen| seen.hash = Some(Err(HashError::Forwarded)),
        |seen| seen.hash = None,
    ];
    assert_eq!(gaps.map(worst), [Some(Severity::Warning); 5]);
    assert_eq!(worst(|seen| own(seen).disk.stalled_seconds = 3.0), Some(Severity::Note));
}

/// The only advice was to finish the upgrade, which ends the way back.
#[test]
fn a_forgotten_emulated_version_is_the_first_remedy() {
    for (older, remedies) in [("3.5.37", 2), ("3.4.40", 1), ("3.7.1", 1)] {
        let mut cluster = healthy(3);
        own(seen(&mut cluster, 1)).settings.insert("emulated-version".into(), "3.7".into());
        for id in [2, 3] {
            let seen = seen(&mut cluster, id);
            (seen.status.version, seen.pages.metrics.is_mainstay, seen.pages.mainstay) =
                (older.into(), false, None);
        }
        let finding = diagnose(&cluster).into_iter().find(|one| one.kind == Kind::Versions).unwrap();
        let emulates = matches!(
            &finding.remedies[0].steps[0].action,
            Action::Restart { member, flags } if member.name == "m1" && *flags == ["--emulated-version=3.5"]
        );
        assert_eq!((finding.remedies.len(), emulates), (remedies, remedies == 2), "{finding:#?}");
    }
}

#[test]
fn another_history_is_found_under_load_and_without_hashes() {
    for (revision, index, differs) in [(1_000_000, 9_000, true), (55, 9_050, false), (6, 9_000, false)] {
        let mut cluster = healthy(3);
        let status = &mut seen(&mut cluster, 1).status;
        (status.header.as_mut().unwrap().revision, status.raft_applied_index) = (revision, index);
        for id in 1..=3 {
            seen(&mut cluster, id).hash = Some(Err(HashError::Compacted));
            sample_twice(seen(&mut cluster, id), 20);
        }
        let first = &diagnose(&cluster)[0];
        assert_eq!(
            first.member.name == "m1" && first.what.contains("different history"),
            differs,
            "{first:#?}"
        );
    }
}

#[test]
fn no_member_is_replaced_on_the_strength_of_a_missing_hash_or_beside_a_hung_disk() {
    let doubts: [Change; 2] =
        [|seen| seen.hash = Some(Err(HashError::TimedOut)), |seen| own(seen).disk.hung = true];
    for doubt in doubts {
        let mut cluster = healthy(3);
        seen(&mut cluster, 2).hash = Some(Ok(KvHash { revision: 5, compact_revision: 0, hash: 2 }));
        let replaces = |cluster: &Cluster| commands(&diagnose(cluster)).concat().contains("member remove");
        assert!(replaces(&cluster));
        doubt(seen(&mut cluster, 3));
        assert!(kinds(&cluster)[0] == Kind::DataDiffers && !replaces(&cluster));
    }
}

#[test]
fn limits_and_audit_logs_must_be_the_same_on_all_members() {
    let limited = |limit| Report { limits: vec![Limit { limit, ..Limit::default() }], ..Report::default() };
    let audited = Report { audit_dropped: Some(0), ..Report::default() };
    for (first, second) in
        [(limited(5), Some(limited(6))), (limited(5), None), (audited, Some(Report::default()))]
    {
        let mut cluster = healthy(3);
        seen(&mut cluster, 1).activity = activity(first.clone(), first);
        assert_eq!(kinds(&cluster), []);
        let severity = if second.is_some() { Severity::Warning } else { Severity::Note };
        match second {
            Some(second) => seen(&mut cluster, 2).activity = activity(second.clone(), second),
            None => seen(&mut cluster, 2).pages.metrics.is_mainstay = false,
        }
        let finding = diagnose(&cluster).into_iter().find(|finding| finding.kind == Kind::Settings);
        assert_eq!(finding.map(|finding| finding.severity), Some(severity));
    }
}

#[test]
fn the_endpoint_of_a_removed_member_is_no_error_while_every_member_responds() {
    let mut cluster = healthy(3);
    cluster.members.push(Member { endpoint: "http://10.0.0.4:2379".into(), ..Member::default() });
    fail(&mut cluster, 4, Failure::Refused);
    assert_eq!((kinds(&cluster), health(&cluster).state()), (vec![Kind::Unreachable], State::Healthy));
    fail(&mut cluster, 3, Failure::Refused);
    assert_eq!(health(&cluster).errors, 2);
}

#[test]
fn a_member_that_never_serves_is_stopped_and_replaced_as_a_last_resort() {
    let mut cluster = healthy(3);
    fail(&mut cluster, 2, Failure::Silent);
    let findings = diagnose(&cluster);
    assert_eq!(
        findings[0].remedies[1].steps[0].action,
        Action::Stop { member: Subject::of(&cluster.members[1]) }
    );
    assert!(commands(&findings)[0].ends_with("member remove 2"));
}

/// A member that was started on a copy of another's directory had published its own name under the other's id.
#[test]
fn a_joining_member_does_not_get_the_peer_url_of_a_member_with_the_same_name() {
    let mut cluster = healthy(3);
    share_name(&mut cluster, "m3", [1, 3]);
    let flags = super::replace::join_flags(&cluster.members[2], &Vec::from_iter(&cluster.members));
    assert_eq!(
        flags[0],
        "--initial-cluster=1=http://10.0.0.1:2380,m2=http://10.0.0.2:2380,m3=http://10.0.0.3:2380"
    );
}

/// The advice to move a data directory aside could be taken to mean a healthy member.
#[test]
fn a_member_with_a_shared_name_is_identified_by_its_peer_url() {
    let mut down = healthy(3);
    fail(&mut down, 2, Failure::Refused);
    let mut split = healthy(2);
    seen(&mut split, 2).hash = Some(Ok(KvHash { revision: 5, compact_revision: 0, hash: 2 }));
    for mut cluster in [down, split, two_survivors([[3, 20, 20], [3, 30, 19]])] {
        share_name(&mut cluster, "twin", [1, 2]);
        let text = report::text(&cluster, &diagnose(&cluster));
        assert!(text.contains("twin (peer URL http://10.0.0.2:2380)"), "{text}");
        // Commands and flags use the name itself.
        for line in text.lines().filter(|line| !line.contains(" --")) {
            assert_eq!(line.matches("twin").count(), line.matches("twin (peer URL").count(), "{line}");
        }
    }
}

#[test]
fn survivors_are_identified_by_their_endpoints_without_a_member_list() {
    let mut cluster = two_survivors([[3, 20, 20], [3, 30, 19]]);
    assert!(diagnose(&cluster)[0].details.is_empty());
    cluster.has_member_list = false;
    assert_eq!(diagnose(&cluster)[0].details[1], "m2 is the member that responded at http://10.0.0.2:2379.");
}

/// The advice replaced the only intact member, and no other member could then send it a database.
#[test]
fn no_member_is_replaced_while_all_others_are_corrupt() {
    let mut cluster = healthy(3);
    fail(&mut cluster, 3, Failure::Silent);
    for (member, is_replaceable) in [(1, true), (2, false)] {
        own(seen(&mut cluster, member)).repair.corrupt = true;
        assert_eq!(!super::replace::replace(&cluster, &cluster.members[2]).is_empty(), is_replaceable);
    }
}

/// Found by a drill: a member was swapped to upstream etcd while it rejoined, and the cluster silently lost a voter.
#[test]
fn a_learner_that_autopilot_no_longer_promotes_is_a_warning_and_is_replaced_as_a_voter() {
    use api::autopilot_id::{Role, with_checksum};
    for (role, is_pending, severity) in [
        (Role::Voter, false, Severity::Warning),
        (Role::Voter, true, Severity::Note),
        (Role::Learner, false, Severity::Note),
    ] {
        let mut cluster = healthy(3);
        (cluster.members[2].id, cluster.members[2].is_learner) =
            (Some(MemberId(with_checksum(1, role))), true);
        seen(&mut cluster, 3).status.is_learner = true;
        own(seen(&mut cluster, 3)).is_promotion_pending = is_pending;
        assert_eq!(
            diagnose(&cluster).iter().find(|one| one.kind == Kind::Learner).unwrap().severity,
            severity
        );
        fail(&mut cluster, 3, Failure::Refused);
        assert_eq!(commands(&diagnose(&cluster)).concat().contains("--learner"), role == Role::Learner);
    }
}

/// Found by a drill: one corrupt member failed the initial corruption check of both others, and no remedy helped.
#[test]
fn a_stopped_majority_can_be_started_before_the_running_minority() {
    let mut cluster = healthy(3);
    let steps = |cluster: &Cluster| -> Vec<String> {
        let remedies = diagnose(cluster).into_iter().flat_map(|finding| finding.remedies);
        let wanted = remedies.filter(|remedy| format!("{remedy:?}").contains("data inconsistency"));
        wanted.flat_map(|remedy| remedy.steps).map(|step| step.text).collect()
    };
    fail(&mut cluster, 1, Failure::Refused);
    assert!(steps(&cluster).is_empty());
    fail(&mut cluster, 2, Failure::Refused);
    fail(&mut cluster, 3, Failure::Silent);
    assert_eq!(steps(&cluster)[1..], ["Stop m3.", "Start m1.", "Start m2.", "Start m3."]);
}

/// Former members came back after a recovery from quorum loss and took half of the writes, but all seemed well.
#[test]
fn peer_requests_from_another_cluster_are_reported_while_they_last() {
    let mut cluster = healthy(3);
    for (seconds_ago, expected) in [(0, vec![Kind::OtherCluster]), (60, vec![])] {
        own(seen(&mut cluster, 1)).other_cluster_seconds_ago = Some(seconds_ago);
        assert_eq!(kinds(&cluster), expected);
    }
}

#[test]
fn broken_links_reduce_the_failure_tolerance() {
    for (size, broken, tolerance) in [
        (3, &[(2, 3)][..], 0),
        // Any third member can lead these two.
        (5, &[(2, 3), (3, 2)], 2),
        (5, &[(1, 5), (2, 5), (3, 5), (4, 5)], 1),
        (5, &[(2, 4), (2, 5), (3, 4), (3, 5)], 0),
        (13, &[(2, 3)], 4),
    ] {
        let mut cluster = healthy(size);
        for (from, to) in broken {
            let mut links = own(seen(&mut cluster, *from)).links.iter_mut().flatten();
            links.find(|link| link.member_id.0 == *to).unwrap().failure = Some(LinkFailure::TimedOut);
        }
        let health = health(&cluster);
        assert_eq!(
            (health.state(), health.failure_tolerance()),
            (State::Warning, Some(tolerance)),
            "{broken:?}"
        );
    }
}

#[test]
fn working_disks_are_not_blamed_for_a_failed_write() {
    let mut cluster = healthy(3);
    seen(&mut cluster, 1).write = Some(Err(WriteError::NotCommitted("timeout".into())));
    let text = report::text(&cluster, &diagnose(&cluster));
    assert!(text.contains("MTU") && !text.contains("hung"), "{text}");
}

/// Under load, the leader appeared to lag behind a follower that was polled a moment later.
#[test]
fn members_that_are_polled_at_different_moments_do_not_lag() {
    let mut cluster = healthy(3);
    (1..=3).for_each(|id| sample_twice(seen(&mut cluster, id), 100 * id as u64));
    let overview = crate::overview::Overview::of(&cluster, Vec::new());
    assert_eq!(overview.responding().map(|(_, status)| status.lag).collect::<Vec<_>>(), [0; 3]);
}

/// A server on a copy of the second member's directory has published its own client URL, where it does not serve.
#[test]
fn a_silent_member_that_completes_the_quorum_is_not_replaced() {
    let mut cluster = healthy(3);
    let Contact::Responded(leader) = &mut cluster.members[0].contact else { unreachable!() };
    leader.pages.metrics.active_peers = vec![MemberId(2)];
    let is_replaced =
        |cluster: &Cluster, i: usize| !super::replace::replace(cluster, &cluster.members[i]).is_empty();
    cluster.members[1].contact = Contact::Failed(Problem::Connection(Failure::Silent));
    assert!(is_replaced(&cluster, 1));
    cluster.members[2].contact = Contact::Failed(Problem::Connection(Failure::Silent));
    assert_eq!([1, 2].map(|i| is_replaced(&cluster, i)), [false, true]);
}

#[test]
fn a_duplicate_id_comes_first_and_withholds_other_remedies() {
    let mut cluster = healthy(3);
    cluster.members[2].contact = Contact::Failed(Problem::Connection(Failure::Refused));
    cluster.duplicates = vec![vec![cluster.members[0].clone(); 2]];
    let findings = diagnose(&cluster);
    assert_eq!([findings[0].kind, findings[1].kind], [Kind::DuplicateId, Kind::Down]);
    let actions: Vec<_> =
        findings[1].remedies.iter().flat_map(|one| &one.steps).map(|step| &step.action).collect();
    assert_eq!(actions, [&Action::Manual]);
}

#[test]
fn lost_files_lead_to_a_restore_only_if_no_quorum_has_the_data() {
    for (revisions_ahead, offers_restore) in [(0, false), (1, true)] {
        let mut cluster = healthy(3);
        let lost = seen(&mut cluster, 2);
        lost.pages.metrics.has_lost_files = true;
        lost.status.header.as_mut().unwrap().revision += revisions_ahead;
        let findings = diagnose(&cluster);
        assert_eq!(findings[0].kind, Kind::FilesLost);
        for advice in ["snapshot restore", "use a client certificate", "copy the open files"] {
            assert_eq!(format!("{findings:?}").contains(advice), offers_restore, "{advice}");
        }
    }
}

fn obstacles(cluster: &Cluster, name: &str, departure: Departure) -> String {
    judge(cluster, &diagnose(cluster), name, departure).unwrap().obstacles.join("; ")
}

#[test]
fn a_member_can_stop_only_if_every_other_one_is_confirmed_healthy() {
    let changes: [Change; 5] = [
        |seen| seen.status.raft_applied_index -= 1,
        |seen| seen.read = None,
        |seen| seen.is_overdue = true,
        |seen| seen.write = Some(Err(WriteError::NotCommitted("timeout".into()))),
        |seen| own(seen).disk.stalled_seconds = 2.0,
    ];
    for change in changes {
        let mut cluster = healthy(5);
        change(seen(&mut cluster, 2));
        assert!(obstacles(&cluster, "m1", Departure::Stop).starts_with("m2: "));
        assert_eq!(obstacles(&cluster, "m2", Departure::Stop), "");
        assert_eq!(obstacles(&cluster, "m1", Departure::Removal), "");
    }
    let mut cluster = healthy(3);
    seen(&mut cluster, 1).pages.metrics.has_lost_files = true;
    assert!(obstacles(&cluster, "m1", Departure::Stop).contains("files-lost"));
}

#[test]
fn the_members_that_remain_must_be_a_connected_quorum() {
    assert!(obstacles(&healthy(2), "m1", Departure::Stop).contains("needs 2 voting members, and 1"));
    assert_eq!(obstacles(&healthy(2), "m1", Departure::Removal), "");
    assert!(obstacles(&healthy(1), "m1", Departure::Removal).contains("needs 1 voting member, and 0"));
    let mut cluster = healthy(3);
    own(seen(&mut cluster, 2)).links.as_mut().unwrap()[1].failure = Some(LinkFailure::Refused);
    assert!(obstacles(&cluster, "m1", Departure::Stop).contains("cannot connect to each other"));
    assert_eq!(obstacles(&cluster, "m3", Departure::Stop), "");
    share_name(&mut cluster, "twin", [1, 3]);
    assert!(judge(&cluster, &[], "twin", Departure::Stop).is_err());
    assert_eq!(obstacles(&cluster, "3", Departure::Stop), "");
}

#[test]
fn a_member_with_a_rejected_certificate_is_not_replaced() {
    for (failure, advice) in [
        (LinkFailure::CertificateUntrusted, "rotate-ca"),
        (LinkFailure::CertificateExpired, "Renew"),
        (LinkFailure::CertificateName, "Reissue"),
    ] {
        let mut cluster = healthy(3);
        fail(&mut cluster, 3, Failure::Silent);
        let mut links = own(seen(&mut cluster, 1)).links.iter_mut().flatten();
        links.find(|link| link.member_id.0 == 3).unwrap().failure = Some(failure);
        let text = report::text(&cluster, &diagnose(&cluster));
        assert!(text.contains(advice) && !text.contains("member remove"), "{text}");
    }
}
