//! Members that are dead, cut off, misplaced or new.

use harness::{Fabric, ours};

use super::fixture::{Fixture, NO_FLAGS, eventually};
use super::skip;

pub(crate) fn cut_off_member() {
    let done = Fabric::with(3, |fabric| {
        let mut fixture = Fixture::place(&ours(), 3, Some(fabric)).launch_all(&[]);
        fixture.move_leader(0);
        let cut = || fabric.cut(&[(2, 0), (2, 1), (0, 2), (1, 2)]);
        cut();
        eventually(|| fixture.fill(0, [0; 1_100], 1).then_some(()).ok_or_else(|| "writes".to_owned()));
        let report =
            fixture.report_where("a cut", |report| report.kinds() == ["peer-link", "no-leader", "lag"]);
        let leaderless = report.find("no-leader").expect("it was found").clone().about("m2");
        let lag = report.find("lag").expect("it was found").clone().about("m2");
        fixture.resolve_with(&lag, 0, |_| fabric.heal());
        fixture.assert_resolved(&leaderless);

        // With this timeout the member goes on believing in its leader. The tick advance would use up most of it, unless
        // a heartbeat happened to arrive between the advance and the cut.
        fixture.restart(2, &["--election-timeout=50000", "--initial-election-tick-advance=false"]);
        cut();
        let read = fixture.finding("read").about("m2");
        fixture.resolve_with(&read, 0, |_| fabric.heal());
    });
    if done.is_none() {
        skip(&["no-leader", "lag", "read"]);
    }
}

/// The advice was to replace the member, which would send the whole database over the same link.
pub(crate) fn saturated_link() {
    let done = Fabric::with(3, |fabric| {
        let mut fixture = Fixture::place(&ours(), 3, Some(fabric)).launch_all(&[]);
        fixture.move_leader(0);
        fixture.shell("tc qdisc add dev v2 root tbf rate 8mbit burst 70k latency 30ms").ok();
        assert!(fixture.fill(0, [0; 500], 100_000));
        let report = fixture.report_where("lag", |report| report.find("lag").is_some());
        assert!(!report.json.to_string().contains("member remove"), "{}", report.json);
        assert_eq!(fixture.shell(&format!("{} doctor --can-stop m1", fixture.etcdctl)).code, 1);
        let finding = report.find("lag").expect("it was found").clone().about("m2");
        fixture.resolve_with(&finding, 0, |fixture| drop(fixture.shell("tc qdisc del dev v2 root").ok()));
    });
    if done.is_none() {
        skip(&["lag"]);
    }
}

pub(crate) fn dead_and_misplaced_members() {
    let mut fixture = Fixture::start(3, &[]);
    fixture.assert_clean();
    fixture.members[1].kill();
    std::fs::remove_dir_all(fixture.members[1].data_dir()).expect("it is ours");
    let finding = fixture.only(&["down"]).about("m1");
    fixture.assert_tools_agree("down", 2);
    // The manual step moves the data directory aside, which no longer exists.
    fixture.resolve_with(&finding, 1, |_| {});

    // A member is started on an empty directory, as a cluster of its own.
    fixture.members[2].kill();
    std::fs::remove_dir_all(fixture.members[2].data_dir()).expect("it is ours");
    let alone = format!("--initial-cluster=m2={}", fixture.members[2].peer_url());
    fixture.restart(2, &[alone.as_str(), "--initial-cluster-token=another"]);
    fixture.use_endpoints(&[2, 0, 1], "");
    let finding = fixture.only(&["other-cluster"]).about("m2");
    fixture.resolve(&finding, 0);
    fixture.assert_clean();
}

pub(crate) fn shared_client_url() {
    let fixture = Fixture::place(&ours(), 3, None);
    let shared = format!("--advertise-client-urls={}", fixture.members[0].client_url());
    let mut fixture = fixture.launch_all(&[&shared]);
    let unchecked = fixture.only(&["unchecked"]).says("connected to its peers");
    fixture.members[2].kill();
    let finding = fixture.only(&["down", "unchecked"]).about("m2");
    fixture.resolve(&finding, 0);
    fixture.resolve_with(&unchecked, 0, |fixture| fixture.use_endpoints(&[0, 1, 2], ""));
    fixture.assert_clean();
}

/// The copy predates `member add`, so it looks like a healthy cluster of one.
pub(crate) fn copied_directory() {
    let mut fixture = Fixture::start(1, &[]);
    let alias = fixture.members[0].endpoint().replace("127.0.0.1", "localhost");
    fixture.use_endpoints(&[0], &format!("--endpoints={alias}"));
    fixture.assert_clean();

    fixture.members[0].stop();
    fixture.shell("cp -a \"m0's data\" m1").ok();
    fixture.restart(0, NO_FLAGS);
    let copy = fixture.announce("--learner");
    fixture.restart(copy, NO_FLAGS);
    assert!(fixture.fill(copy, 0..10, 1));
    fixture.use_endpoints(&[copy, 0], "");
    let finding = fixture.assert_tools_agree("duplicate-id", 1);
    fixture.resolve_with(&finding, 1, |fixture| {
        if fixture.members[copy].is_running() {
            fixture.members[copy].stop();
            fixture.shell("mv m1 m1.copy").ok();
        }
    });
    assert_eq!(fixture.shell("ls server-*.db | wc -l; grep -l bulk/9 server-*.db | wc -l").ok(), "2\n1\n");
    let finding = fixture.finding("not-started");
    fixture.resolve(&finding, 0);
}

pub(crate) fn growing_cluster() {
    let mut fixture = Fixture::start(1, &[]);
    // etcdctl rejects a flag whose variable is set.
    fixture.environment.push(("ETCDCTL_ENDPOINTS", fixture.members[0].endpoint()));
    fixture.etcdctl = "etcdctl".into();
    let alone = fixture.only(&["alone"]);
    fixture.announce("--learner");
    let finding = fixture.only(&["not-started", "alone"]);
    fixture.resolve(&finding, 1);
    fixture.members.pop();

    // A second voter that has not started costs the quorum, so it cannot be removed.
    fixture.resolve_with(&alone, 0, |fixture| {
        fixture.announce("");
        let finding = fixture.only(&["no-quorum", "not-started", "no-leader"]);
        assert!(!fixture.doctor().json.to_string().contains("member remove"));
        fixture.resolve(&finding, 0);
    });
    let even = fixture.only(&["even"]);
    fixture.resolve_with(&even, 0, |fixture| {
        fixture.announce("--learner");
        let finding = fixture.finding("not-started");
        fixture.resolve(&finding, 0);
        let finding = fixture.only(&["learner", "even"]);
        fixture.resolve(&finding, 0);
    });
    fixture.restart(0, NO_FLAGS);
    fixture.assert_clean();
}
