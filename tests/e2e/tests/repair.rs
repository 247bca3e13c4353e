//! A member whose database is corrupt or missing repairs itself, or refuses to.

mod evidence;

use std::io::{Read, Write};
use std::path::{Path, PathBuf};

use api::etcdserverpb as pb;
use e2e::corrupt::flip_stored_value;
use e2e::rpc::{Link, runtime};
use harness::{Authority, Binaries, Cluster, LOOPBACK, Member, Options, PATIENCE, go_release, ours};

const FLAGS: [&str; 4] =
    ["--unsafe-no-fsync", "--snapshot-count=10", "--snapshot-catchup-entries=5", "--bcrypt-cost=4"];
const FROM_PEER: &str = "repaired the database from a peer";
const KEYS_PER_ROUND: usize = 30;
/// The member that is damaged.
const VICTIM: usize = 2;
const ROOT: &str = "--user=root:secret";

fn value(round: u32, key: usize) -> String {
    format!("acknowledged-{round}-{key:03}-{}", "v".repeat(200))
}

fn write_round(member: &Member, round: u32) {
    runtime().block_on(async {
        let link = Link::new(&member.client_url());
        for key in 0..KEYS_PER_ROUND {
            let (key, value) = (format!("{round}/{key:03}").into(), value(round, key).into());
            link.call(pb::PutRequest { key, value, ..<_>::default() }).await.unwrap();
        }
    });
}

fn assert_has_round(cluster: &Cluster, i: usize, round: u32, flags: &[&str]) {
    let prefix = format!("{round}/");
    let values =
        cluster.ctl_on(i, &[&["get", "--prefix", &prefix, "--print-value-only"], flags].concat()).ok();
    assert!(values.lines().eq((0..KEYS_PER_ROUND).map(|key| value(round, key))), "{values}");
}

/// Writes round 0 while the victim is down. It catches up by a snapshot, so its WAL cannot rebuild the database.
fn write_without_victim(cluster: &mut Cluster) {
    cluster.member_mut(VICTIM).stop();
    write_round(cluster.member(cluster.leader()), 0);
    cluster.member_mut(VICTIM).start_again();
    cluster.until("it has a snapshot", |it| {
        it.member(VICTIM).log().contains("received and saved database snapshot")
    });
}

fn database(member: &Member) -> PathBuf {
    member.data_dir().join("member/snap/db")
}

fn archived(member: &Member) -> Vec<PathBuf> {
    let entries = member.data_dir().join("member/mainstay/corrupt").read_dir().into_iter().flatten();
    entries.map(|entry| entry.unwrap().path()).collect()
}

/// Flips a bit at this offset in every page of this type.
fn flip_in_pages(path: &Path, page_type: u8, offset: usize) {
    let mut bytes = std::fs::read(path).unwrap();
    let is_page =
        |(id, page): &(usize, &mut [u8])| page[..8] == (*id as u64).to_le_bytes() && page[8] == page_type;
    let flipped =
        bytes.chunks_exact_mut(4096).enumerate().filter(is_page).map(|(_, page)| page[offset] ^= 4).count();
    assert!(flipped > 0, "no page has the type {page_type}");
    std::fs::write(path, bytes).unwrap();
}

fn metric(member: &Member, step: &str) -> bool {
    let line = format!("mainstay_repair_steps_total{{step=\"{step}\"}}");
    member.http("/metrics").is_some_and(|(_, page)| page.contains(&line))
}

fn start_cluster(releases: &[&Binaries], dir: &Path) -> Cluster {
    let mut cluster = Cluster::start(releases, dir, &FLAGS);
    write_without_victim(&mut cluster);
    cluster
}

#[test]
fn a_corrupt_or_lost_database_is_repaired_from_a_peer_a_few_times_per_hour() {
    let scratch = tempfile::tempdir().unwrap();
    let mut cluster = start_cluster(&[&ours(); 3], scratch.path());
    let id = cluster.id(VICTIM);
    let damages: [fn(&Member); 3] = [
        |member| flip_stored_value(member, &value(0, 7)),
        |member| flip_in_pages(&database(member), 2, 10),
        |member| flip_in_pages(&database(member), 1, 8),
    ];
    for (round, damage) in (1..).zip(damages) {
        cluster.member_mut(VICTIM).stop();
        damage(cluster.member(VICTIM));
        let corrupt = std::fs::read(database(cluster.member(VICTIM))).unwrap();
        // In the first round the peer's database is covered by the member's WAL, and later it is ahead.
        (2..=round).for_each(|round| write_round(cluster.member(cluster.leader()), round));
        cluster.member_mut(VICTIM).start_again();
        let member = cluster.member(VICTIM);
        assert_eq!((member.log().matches(FROM_PEER).count(), cluster.id(VICTIM)), (round as usize, id));
        [0].into_iter().chain(2..=round).for_each(|round| assert_has_round(&cluster, VICTIM, round, &[]));
        assert!(archived(member).iter().any(|dir| std::fs::read(dir.join("db")).unwrap() == corrupt));
        assert!(metric(member, "installed"));
    }
    cluster.agree();
    let member = cluster.member_mut(VICTIM);
    member.stop();
    std::fs::remove_file(database(member)).unwrap();
    member.launch();
    assert_eq!(member.wait(PATIENCE), Some(1));
    assert!(member.log().contains("repaired 3 times in the last hour"));
}

#[test]
fn a_repair_works_with_tls_and_authentication_and_upstream_opens_the_result() {
    let scratch = tempfile::tempdir().unwrap();
    let ca = Authority::new(scratch.path(), "ca");
    let peer = ca.sign("peer", LOOPBACK);
    let mut cluster = Cluster::place(&[&ours(); 3], scratch.path(), &FLAGS);
    let secure = |urls: String| urls.replace("http://", "https://");
    let flags_of = |cluster: &Cluster, i: usize| {
        let url = secure(cluster.member(i).peer_url());
        let mut flags: Vec<String> = cluster.flags(i).into_iter().map(secure).collect();
        flags.extend([
            format!("--listen-peer-urls={url}"),
            format!("--initial-advertise-peer-urls={url}"),
            format!("--peer-cert-file={}", peer.cert),
            format!("--peer-key-file={}", peer.key),
            format!("--peer-trusted-ca-file={}", ca.cert()),
            "--peer-client-cert-auth".to_owned(),
        ]);
        flags
    };
    for i in 0..3 {
        let flags = flags_of(&cluster, i);
        cluster.member_mut(i).set_flags(flags);
    }
    cluster.launch();
    write_without_victim(&mut cluster);
    cluster.member_mut(VICTIM).stop();
    std::fs::remove_file(database(cluster.member(VICTIM))).unwrap();
    write_round(cluster.member(cluster.leader()), 1);
    for command in ["user add root:secret", "user grant-role root root", "auth enable"] {
        cluster.ctl(&command.split(' ').collect::<Vec<_>>()).ok();
    }

    let releases = [Some(ours()), go_release("3.7"), Some(ours())];
    for release in releases.iter().flatten() {
        let flags = flags_of(&cluster, VICTIM);
        cluster.member_mut(VICTIM).swap(release, Options { flags, ..Options::default() });
        cluster.member_mut(VICTIM).start_again();
        (0..2).for_each(|round| assert_has_round(&cluster, VICTIM, round, &[ROOT]));
        assert_ne!(cluster.ctl_on(VICTIM, &["get", "0/000"]).code, 0, "{}", release.label);
        cluster.ctl_on(VICTIM, &["put", "writable", "yes", ROOT]).ok();
        cluster.member_mut(VICTIM).stop();
    }
    assert_eq!(cluster.member(VICTIM).log().matches(FROM_PEER).count(), 1);
}

/// The response to a POST request on a member's peer port.
fn post(member: &Member, path: &str, headers: &str) -> String {
    let mut stream = harness::connect(member.peer_url().trim_start_matches("http://"));
    write!(
        stream,
        "POST {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: 0\r\n{headers}\r\n"
    )
    .unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

#[test]
fn a_repair_waits_for_a_peer_and_takes_only_the_database_that_it_requested() {
    let scratch = tempfile::tempdir().unwrap();
    let mut cluster = start_cluster(&[&ours(); 3], scratch.path());
    // Member 1 must have every entry in its database, because it cannot learn the commit index alone.
    cluster.agree();
    let (cluster_id, id) = (cluster.field(0, "ClusterID").unwrap(), cluster.id(VICTIM));
    let ticket = |id: u64| {
        format!(
            "X-Etcd-Cluster-ID: {cluster_id:x}\r\nX-Mainstay-Member: {id:x}\r\nX-Mainstay-Token: 1\r\nX-Mainstay-Term: 9\r\n"
        )
    };
    assert!(post(cluster.member(0), "/mainstay/repair", &ticket(1)).starts_with("HTTP/1.1 410"));
    let accepted = post(cluster.member(0), "/mainstay/repair", &ticket(id));
    assert!(accepted.starts_with("HTTP/1.1 202") && accepted.ends_with("\r\n\r\n"), "{accepted}");

    cluster.member_mut(VICTIM).kill();
    (0..2).for_each(|i| assert_eq!(cluster.member_mut(i).stop(), Some(0)));
    std::fs::remove_file(database(cluster.member(VICTIM))).unwrap();
    cluster.member_mut(VICTIM).launch();
    cluster.until("the repair waits", |it| metric(it.member(VICTIM), "postponed"));
    let member = cluster.member(VICTIM);
    assert_eq!(["/livez", "/readyz", "/health"].map(|path| member.http(path).unwrap().0), [200, 503, 503]);
    let status: serde_json::Value =
        serde_json::from_str(&member.http("/mainstay/status").unwrap().1).unwrap();
    assert_eq!((&status["waiting"]["reason"], &status["member_id"]), (&"repair".into(), &id.into()));
    assert!(post(member, "/mainstay/repair/database", &ticket(id)).starts_with("HTTP/1.1 403"));
    assert!(member.peer_http("/version").is_none() && archived(member).is_empty());
    let report = cluster.ctl(&["doctor"]).stdout;
    assert!(report.contains("Leave it running") && !report.contains("--autopilot"), "{report}");

    // One peer is no quorum, but enough to copy from.
    cluster.member_mut(1).launch();
    cluster.member_mut(VICTIM).wait_until_ready();
    assert_has_round(&cluster, VICTIM, 0, &[]);
}

#[test]
fn two_corrupt_members_of_three_are_repaired_from_the_third() {
    let scratch = tempfile::tempdir().unwrap();
    let mut cluster = start_cluster(&[&ours(); 3], scratch.path());
    cluster.member_mut(1).stop();
    write_round(cluster.member(cluster.leader()), 1);
    cluster.member_mut(1).start_again();
    let (ids, state) = ([cluster.id(1), cluster.id(VICTIM)], cluster.agree());
    (1..3).for_each(|i| cluster.member_mut(i).kill());
    for i in 1..3 {
        flip_in_pages(&database(cluster.member(i)), 2, 10);
        cluster.member_mut(i).launch();
    }
    (1..3).for_each(|i| cluster.member_mut(i).wait_until_ready());
    assert!((1..3).all(|i| cluster.member(i).log().contains(FROM_PEER)));
    assert_eq!(([cluster.id(1), cluster.id(VICTIM)], cluster.agree()), (ids, state));
}

#[test]
fn a_missing_database_that_the_wal_rebuilds_is_counted() {
    let scratch = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(&[&ours()], scratch.path(), &FLAGS);
    write_round(cluster.member(0), 0);
    cluster.member_mut(0).stop();
    std::fs::remove_file(database(cluster.member(0))).unwrap();
    cluster.member_mut(0).start_again();
    assert_has_round(&cluster, 0, 0, &[]);
    assert!(metric(cluster.member(0), "rebuilt"));
}

#[test]
fn a_member_that_has_restarted_for_a_repair_responds_while_it_opens_its_files() {
    let scratch = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(&[&ours()], scratch.path(), &FLAGS);
    let flags = cluster.flags(0);
    let member = cluster.member_mut(0);
    write_round(member, 0);
    member.stop();
    flip_stored_value(member, &value(0, 7));
    // The lock stands for a database that takes long to open.
    let lock = std::fs::File::open(database(member)).unwrap();
    lock.lock().unwrap();
    let environment = vec![("MAINSTAY_REPAIR_FINDING".to_owned(), "checksum mismatch".to_owned())];
    member.swap(&ours(), Options { flags, environment });
    member.launch();
    cluster.until("it opens the database", |it| it.member(0).log().contains("db file is flocked"));
    let codes = ["/livez", "/readyz", "/v3/watch"].map(|path| cluster.member(0).http(path).map(|it| it.0));
    assert_eq!(codes, [200, 503, 503].map(Some));

    lock.unlock().unwrap();
    cluster.member_mut(0).wait_until_ready();
    assert_has_round(&cluster, 0, 0, &[]);
    assert!(metric(cluster.member(0), "rebuilt"));
}

#[test]
fn doctor_names_what_is_wrong_with_tls_to_a_waiting_member() {
    let scratch = tempfile::tempdir().unwrap();
    let ca = Authority::new(scratch.path(), "ca");
    let files = ca.sign("member", LOOPBACK);
    let mut cluster = Cluster::place(&[&ours(); 3], scratch.path(), &["--autopilot"]);
    let url = cluster.member(0).client_url().replace("http://", "https://");
    let mut flags = cluster.flags(0);
    flags.extend([
        format!("--listen-client-urls={url}"),
        format!("--advertise-client-urls={url}"),
        format!("--cert-file={}", files.cert),
        format!("--key-file={}", files.key),
        format!("--trusted-ca-file={}", ca.cert()),
    ]);
    cluster.member_mut(0).set_flags(flags);
    cluster.member_mut(0).launch();
    cluster.until("it waits", |it| it.member(0).log().contains("waiting to become a member"));
    let arguments =
        ["doctor", "--endpoints", &url, "--cacert", &ca.cert(), "--cert", &files.cert, "--key", &files.key];
    for (given, advice) in [(3, "with --cacert"), (5, "Pass a client certificate"), (9, "[waiting]")] {
        let report = harness::run(&ours().etcdctl, &arguments[..given]).stdout;
        assert!(report.contains(advice), "{report}");
    }
}

#[test]
fn a_repaired_member_can_be_swapped_for_upstream_and_back() {
    let scratch = tempfile::tempdir().unwrap();
    let flags = [&FLAGS[..], &["--emulated-version=3.5"]].concat();
    let mut cluster = Cluster::start(&[&ours(); 3], scratch.path(), &flags);
    write_without_victim(&mut cluster);
    let (id, own) = (cluster.id(VICTIM), cluster.flags(VICTIM));
    let upstreams = ["3.5", "3.6", "3.7"].into_iter().filter_map(go_release);
    for (round, upstream) in (1..).zip(upstreams) {
        cluster.member_mut(VICTIM).stop();
        std::fs::remove_file(database(cluster.member(VICTIM))).unwrap();
        write_round(cluster.member(cluster.leader()), round);
        let is_upstreams = |flag: &&String| flag.starts_with("--name") || flag.starts_with("--initial");
        let flags = own.iter().filter(is_upstreams).cloned().collect();
        cluster.member_mut(VICTIM).start_again();
        assert_eq!(cluster.member(VICTIM).log().matches(FROM_PEER).count(), round as usize);
        for (binaries, flags) in [(upstream, flags), (ours(), own.clone())] {
            let member = cluster.member_mut(VICTIM);
            member.stop();
            member.swap(&binaries, Options { flags, ..Options::default() });
            member.start_again();
            (0..=round).for_each(|round| assert_has_round(&cluster, VICTIM, round, &[]));
            assert_eq!(cluster.id(VICTIM), id);
        }
    }
}

#[test]
fn with_autopilot_a_member_rejoins_if_no_peer_sends_its_database() {
    let Some(upstream) = go_release("3.7") else { return };
    let scratch = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::place(&[&upstream, &ours(), &ours()], scratch.path(), &FLAGS);
    let autopilot = ["--autopilot", "--autopilot-allow-insecure", "--autopilot-promote-after=500ms"];
    for i in 1..3 {
        let mut flags = [cluster.flags(i), autopilot.map(str::to_owned).to_vec()].concat();
        flags.push(format!("--auto-repair={}", i == VICTIM));
        cluster.member_mut(i).set_flags(flags);
    }
    cluster.launch();
    write_without_victim(&mut cluster);
    let id = cluster.id(VICTIM);
    let member = cluster.member_mut(VICTIM);
    member.stop();
    flip_in_pages(&database(member), 2, 8);
    member.start_again();
    cluster.until("it is a voter", |it| it.ctl_on(VICTIM, &["get", "0/000"]).code == 0);
    assert_has_round(&cluster, VICTIM, 0, &[]);
    assert_ne!(cluster.id(VICTIM), id);
}

#[test]
fn without_a_peer_that_can_send_its_database_the_member_names_the_commands() {
    let Some(upstream) = go_release("3.7") else { return };
    let scratch = tempfile::tempdir().unwrap();
    let mut cluster = start_cluster(&[&upstream, &upstream, &ours()], scratch.path());
    let member = cluster.member_mut(VICTIM);
    member.stop();
    flip_in_pages(&database(member), 2, 8);
    member.launch();
    assert_eq!(member.wait(PATIENCE), Some(1));
    let log = member.log();
    assert!(log.contains("no other member supports sending") && archived(member).is_empty(), "{log}");
    assert!(log.lines().last().unwrap().contains("`etcdutl check"), "{log}");
}

#[test]
fn a_running_leader_quarantines_itself_once_the_others_have_quorum() {
    let scratch = tempfile::tempdir().unwrap();
    let mut cluster = start_cluster(&[&ours(); 3], scratch.path());
    let (id, pid) = (cluster.id(VICTIM), cluster.member(VICTIM).pid());
    cluster.retry(&["move-leader", &format!("{id:x}")]);
    cluster.member_mut(0).kill();
    cluster.retry(&["put", "victim", "found-while-running"]);
    flip_stored_value(cluster.member(VICTIM), "found-while-running");
    let backup = scratch.path().join("backup.db");
    assert_ne!(cluster.ctl_on(VICTIM, &["snapshot", "save", backup.to_str().unwrap()]).code, 0);
    cluster.until("the repair waits", |it| metric(it.member(VICTIM), "postponed"));
    // It could not send a snapshot to the member that it waits for.
    cluster.until("it hands over", |it| it.leader() != VICTIM);
    assert_eq!(cluster.member(VICTIM).http("/readyz").unwrap().0, 200);
    let read = cluster.ctl_on(VICTIM, &["get", "victim", "--print-value-only"]);
    assert!(read.code != 0 || read.stdout == "found-while-running\n", "{read:?}");

    cluster.member_mut(0).start_again();
    cluster.until("it is repaired", |it| it.member(VICTIM).log().contains(FROM_PEER));
    cluster.member_mut(VICTIM).wait_until_ready();
    assert_eq!((cluster.id(VICTIM), cluster.member(VICTIM).pid()), (id, pid));
    assert_eq!(
        cluster.ctl_on(VICTIM, &["get", "victim", "--print-value-only"]).ok(),
        "found-while-running\n"
    );
    cluster.agree();
    assert_eq!(cluster.member_mut(VICTIM).stop(), Some(0));
}

/// `etcdutl repair` failed on intact files if an entry had to read a value from the database.
#[test]
fn an_offline_repair_replays_entries_that_read_stored_values() {
    let scratch = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(&[&ours()], scratch.path(), &[]);
    cluster.retry(&["put", "key", "stored"]);
    cluster.member_mut(0).stop();
    let older = std::fs::read(database(cluster.member(0))).unwrap();
    cluster.member_mut(0).start_again();
    cluster.retry(&["put", "key", "--ignore-value"]);
    let member = cluster.member_mut(0);
    member.stop();
    std::fs::write(database(member), older).unwrap();
    let arguments = ["repair", member.data_dir().to_str().unwrap(), "--new-cluster", "--in-place", "--yes"];
    harness::run(&ours().etcdutl.unwrap(), &arguments).ok();
    member.start_again();
    let found = cluster.retry(&["get", "key", "--write-out=fields"]);
    assert!(found.contains(r#""Version" : 2"#) && found.contains(r#""Value" : "stored""#), "{found}");
}

/// The member restarted for a repair that nobody could provide, and then did not start.
#[test]
fn a_running_member_without_a_source_keeps_running() {
    let Some(upstream) = go_release("3.7") else { return };
    let scratch = tempfile::tempdir().unwrap();
    let cluster = start_cluster(&[&upstream, &upstream, &ours()], scratch.path());
    cluster.in_step(VICTIM);
    let member = cluster.member(VICTIM);
    flip_stored_value(member, &value(0, 7));
    assert_ne!(cluster.ctl_on(VICTIM, &["endpoint", "hashkv", "--command-timeout=1s"]).code, 0);
    cluster.until("it gives up the repair", |_| metric(member, "refused"));
    // It could send no snapshot as the leader.
    cluster.until("it hands leadership back", |it| {
        it.ctl(&["move-leader", &format!("{:x}", it.id(VICTIM))]);
        member.log().contains("transferring leadership, because the database is corrupt")
    });
    cluster.until("it takes writes", |it| it.ctl_on(VICTIM, &["put", "after", "1"]).code == 0);
    assert!(!metric(member, "quarantined"));
}

#[test]
fn a_running_member_repairs_itself_once_a_peer_can_send_its_database() {
    let scratch = tempfile::tempdir().unwrap();
    let mut cluster = start_cluster(&[&ours(); 3], scratch.path());
    let restart_with = |cluster: &mut Cluster, i: usize, flag: &str| {
        let flags = [cluster.flags(i), vec![flag.to_owned()]].concat();
        let member = cluster.member_mut(i);
        member.stop();
        member.set_flags(flags);
        member.start_again();
    };
    (0..2).for_each(|i| restart_with(&mut cluster, i, "--auto-repair=false"));
    cluster.in_step(VICTIM);
    flip_stored_value(cluster.member(VICTIM), &value(0, 7));
    assert_ne!(cluster.ctl_on(VICTIM, &["endpoint", "hashkv", "--command-timeout=1s"]).code, 0);
    cluster.until("it gives up the repair", |it| metric(it.member(VICTIM), "refused"));
    assert!(!metric(cluster.member(VICTIM), "quarantined"));

    restart_with(&mut cluster, 0, "--auto-repair=true");
    cluster.until("it is repaired", |it| it.member(VICTIM).log().contains(FROM_PEER));
    cluster.member_mut(VICTIM).wait_until_ready();
    assert_has_round(&cluster, VICTIM, 0, &[]);
}
