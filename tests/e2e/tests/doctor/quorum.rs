//! Lost quorum.

use harness::{Fabric, ours};

use super::fixture::{Fixture, NO_FLAGS, PASSWORD, eventually};
use super::report::{Report, list};
use super::skip;

pub(crate) fn two_unequal_survivors() {
    rebuild_from_two_of_five(|_| String::new());
}

/// Nobody can log in without quorum, so the member list and the status are not available.
pub(crate) fn two_unequal_survivors_with_authentication() {
    rebuild_from_two_of_five(|fixture| {
        fixture.enable_authentication();
        format!("--user=root:{PASSWORD}")
    });
}

/// m0 misses writes that m1 has. `prepare` returns more flags for `doctor`.
fn rebuild_from_two_of_five(prepare: fn(&mut Fixture) -> String) {
    let done = Fabric::with(5, move |fabric| {
        let mut fixture = Fixture::place(&ours(), 5, Some(fabric)).launch_all(&[]);
        let flags = prepare(&mut fixture);
        fixture.use_endpoints(&[0, 1], &flags);
        fixture.move_leader(4);
        fabric.cut(&(1..5).flat_map(|other| [(0, other), (other, 0)]).collect::<Vec<_>>());
        fixture.write(1, 10);
        let revision = fixture.status(1)["header"]["revision"].as_i64().expect("a revision");
        (2..5).for_each(|i| fixture.members[i].kill());

        let report = fixture.report_where("no leader", |report| {
            report.findings.iter().filter(|finding| finding.kind == "no-leader").count() == 2
                && report.findings[0].remedy.contains("etcdutl repair")
        });
        assert!(
            report.find("login").is_none() && !report.json.to_string().contains("member remove"),
            "{report:#?}"
        );
        let mut finding = report.findings[0].clone().says("only 2 of 5").says("m1 has the most complete log");
        for member in list(&report.json, "members").iter().filter(|member| member["answers"] == true) {
            let (name, term, index) = (&member["name"], &member["last_term"], &member["last_index"]);
            finding =
                finding.says(&format!("{}: last term {term}, last index {index}", name.as_str().unwrap()));
        }
        fabric.heal();
        // The manual steps concern the lost members and other clients, of which there are none.
        fixture.resolve_with(&finding, 1, |_| {});
        fixture.only(&["even"]);
        // With a password, nobody can log in to save a snapshot.
        let saved = fixture.shell("grep -l acknowledged-value-0012 member-*.db");
        assert_eq!(saved.code == 0, flags.is_empty(), "{saved:?}");
        let bumped = fixture.status(0)["header"]["revision"].as_i64().expect("a revision");
        assert!(bumped > revision + 1_000_000_000, "{bumped}");
        let anonymous =
            fixture.shell(&format!("etcdctl --endpoints={} get ack/0000", fixture.members[0].endpoint()));
        assert_eq!(anonymous.code == 0, flags.is_empty(), "authentication is as it was: {anonymous:?}");
    });
    if done.is_none() {
        skip(&["no-quorum"]);
    }
}

pub(crate) fn missing_members_return() {
    let mut fixture = Fixture::start(3, &[]);
    (1..3).for_each(|i| fixture.members[i].kill());
    let finding = fixture.only(&["no-quorum", "down", "no-leader"]).says("This loses nothing");
    fixture.resolve(&finding, 0);

    // After a power failure, only one member comes back.
    fixture.members.iter_mut().for_each(harness::Member::kill);
    fixture.launch(0, NO_FLAGS);
    let finding = fixture.only(&["not-serving"]).says("Start the other members").says("etcdutl check");
    fixture.resolve_with(&finding, 0, |fixture| (1..3).for_each(|i| fixture.launch(i, NO_FLAGS)));
    fixture.assert_clean();
}

/// Without autopilot, the two would form an empty cluster under their old IDs.
pub(crate) fn two_wiped_directories() {
    let mut fixture =
        Fixture::start(3, &["--autopilot", "--autopilot-allow-insecure", "--autopilot-promote-after=1s"]);
    fixture.check_writes();
    fixture.use_endpoints(&[0, 1, 2], "");
    for i in 1..3 {
        fixture.members[i].kill();
        std::fs::remove_dir_all(fixture.members[i].data_dir()).expect("it exists");
    }
    fixture.members[0].signal(libc::SIGSTOP);
    (1..3).for_each(|i| fixture.launch(i, NO_FLAGS));
    let both_wait = |words: &'static str| {
        move |report: &Report| {
            report.findings.iter().filter(|finding| finding.what.contains(words)).count() == 2
        }
    };
    let report = fixture.report_where("no confirmation", both_wait("not all initial members have confirmed"));
    let waiting =
        report.find("waiting").expect("they wait").clone().says("Start every member that still has its data");

    fixture.members[0].signal(libc::SIGCONT);
    fixture.report_where("no admission", both_wait("do not form a healthy quorum"));
    let finding = fixture.finding("no-quorum").says("mount it").says("--initial-cluster-state=existing");
    fixture.resolve_with(&finding, 1, |_| {});
    fixture.assert_resolved(&waiting);
    fixture.assert_clean();
}

pub(crate) fn two_directories_deleted_under_running_members() {
    let mut fixture = Fixture::start(3, &[]);
    fixture.write(0, 5);
    for member in &fixture.members[..2] {
        eventually(|| std::fs::remove_dir_all(member.data_dir()).map_err(|error| error.to_string()));
        eventually(|| {
            member.http("/readyz/data_files").filter(|it| it.0 == 503).ok_or_else(|| "the loss".to_owned())
        });
    }
    let finding = fixture.finding("files-lost").says("m0, m1");
    fixture.resolve(&finding, 1);
}
