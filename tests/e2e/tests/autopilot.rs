//! Membership without an operator: members join, and rejoin after losing their data.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::path::Path;

use harness::{Authority, Cluster, LOOPBACK, Member, Options, PATIENCE, connect, go_release, ours};
use serde_json::Value;

const AUTOPILOT: [&str; 2] = ["--autopilot", "--autopilot-promote-after=500ms"];
const INSECURE: [&str; 3] = [AUTOPILOT[0], AUTOPILOT[1], "--autopilot-allow-insecure"];
/// With these, a new member needs a snapshot from the leader.
const SHORT_LOG: [&str; 2] = ["--snapshot-count=5", "--snapshot-catchup-entries=2"];
const USER: &str = "--user=root:secret";
const KEYS: usize = 12;

fn scratch() -> tempfile::TempDir {
    tempfile::tempdir().expect("scratch is writable")
}

fn three(dir: &Path, flags: &[&str]) -> Cluster {
    let cluster = Cluster::start(&[&ours(); 3], dir, flags);
    write_keys(&cluster);
    cluster
}

fn write_keys(cluster: &Cluster) {
    (0..KEYS)
        .for_each(|key| drop(cluster.retry(&["put", &format!("key/{key:02}"), &format!("value-{key}")])));
}

/// Only a voter serves this read.
fn await_keys(cluster: &Cluster, i: usize, flags: &[&str]) {
    let expected: String = (0..KEYS).map(|key| format!("key/{key:02}\nvalue-{key}\n")).collect();
    cluster.until("the member serves all keys", |cluster| {
        let output = cluster.ctl_on(i, &[&["get", "--prefix", "key/"], flags].concat());
        assert!(output.code != 0 || output.stdout == expected, "{output:?}");
        output.code == 0
    });
}

fn status(member: &Member) -> Value {
    member.http("/mainstay/status").and_then(|(_, body)| serde_json::from_str(&body).ok()).unwrap_or_default()
}

fn ids(member: &Member, role: &str) -> BTreeSet<u64> {
    status(member)[role].as_array().into_iter().flatten().filter_map(Value::as_u64).collect()
}

fn await_waiting(cluster: &Cluster, member: &Member, words: &str) {
    cluster.until(words, |_| {
        status(member)["waiting"]["message"].as_str().is_some_and(|text| text.contains(words))
    });
}

fn wipe(member: &mut Member) {
    member.kill();
    std::fs::remove_dir_all(member.data_dir()).expect("it exists");
}

fn corrupt_wal(member: &mut Member) {
    corrupt_wal_in(member, &member.data_dir().join("member/wal"));
}

fn corrupt_wal_in(member: &mut Member, wal_dir: &Path) {
    member.kill();
    let path = wal_dir.join("0000000000000000-0000000000000000.wal");
    let file = std::fs::File::options().read(true).write(true).open(path).expect("the first segment exists");
    let mut start = vec![0; 64 << 10];
    (&file).read_exact(&mut start).expect("segments are preallocated");
    let at = start.windows(7).position(|bytes| bytes == b"value-1").expect("the WAL has the write");
    std::os::unix::fs::FileExt::write_all_at(&file, b"V", at as u64).expect("it is writable");
}

/// Damages a member, and starts it with its usual flags. It must become a voter under a new id.
fn rejoin(cluster: &mut Cluster, i: usize, damage: fn(&mut Member), flags: &[&str]) {
    await_keys(cluster, i, flags);
    let old = status(cluster.member(i))["member_id"].as_u64().expect("it has an id");
    damage(cluster.member_mut(i));
    cluster.member_mut(i).launch();
    await_keys(cluster, i, flags);
    let voters = ids(cluster.member(i), "voters");
    assert!(voters.len() == 3 && !voters.contains(&old), "{voters:x?} after {old:x}");
}

/// A member with the flags of the initial members, apart from its name.
fn joiner(cluster: &Cluster, dir: &Path, name: &str, more: &[&str]) -> Member {
    let mut flags = cluster.flags(0);
    flags.extend([format!("--name={name}"), format!("--join={}", cluster.member(0).peer_url())]);
    flags.extend(more.iter().map(ToString::to_string));
    Member::spawn(&ours(), &dir.join(name), Options { flags, ..Options::default() })
}

#[test]
fn a_member_with_a_corrupt_wal_rejoins_with_tls_and_authentication() {
    let dir = scratch();
    let ca = Authority::new(dir.path(), "ca");
    let files = ca.sign("peer", LOOPBACK);
    let mut cluster = Cluster::place(&[&ours(); 3], dir.path(), &[AUTOPILOT, SHORT_LOG].concat());
    for i in 0..3 {
        let url = cluster.member(i).peer_url();
        let mut flags = cluster.flags(i);
        flags.extend([
            format!("--listen-peer-urls={url}"),
            format!("--initial-advertise-peer-urls={url}"),
            format!("--peer-cert-file={}", files.cert),
            format!("--peer-key-file={}", files.key),
            format!("--peer-trusted-ca-file={}", ca.cert()),
            "--bcrypt-cost=4".to_owned(),
        ]);
        cluster.member_mut(i).set_flags(flags.iter().map(|flag| flag.replace("http:", "https:")).collect());
    }
    cluster.launch();
    write_keys(&cluster);
    cluster.retry(&["user", "add", "root:secret"]);
    cluster.retry(&["auth", "enable"]);

    rejoin(&mut cluster, 1, corrupt_wal, &[USER]);
    let member = cluster.member(1);
    let archive =
        std::fs::read_dir(member.data_dir().join("member/mainstay/corrupt")).expect("files are kept");
    let kept = archive.map(|entry| entry.expect("it can be listed").path());
    assert_eq!(kept.filter(|entry| entry.join("wal").exists() && entry.join("snap/db").exists()).count(), 1);
    cluster.until("each step is counted", |_| {
        let (_, metrics) = member.http("/metrics").expect("it serves");
        ["lost", "gave-up", "joined", "promoted"]
            .iter()
            .all(|step| metrics.contains(&format!("mainstay_autopilot_steps_total{{step=\"{step}\"}} 1")))
    });
    rejoin(&mut cluster, 2, wipe, &[USER]);
}

/// `doctor` omitted the files that were moved aside within a separate WAL directory.
#[test]
fn doctor_names_the_files_that_a_member_kept_in_both_of_its_directories() {
    let dir = scratch();
    let mut cluster = Cluster::place(&[&ours(); 3], dir.path(), &INSECURE);
    let wal_dir = dir.path().join("wal");
    let flags = [cluster.flags(1), vec![format!("--wal-dir={}", wal_dir.display())]].concat();
    cluster.member_mut(1).set_flags(flags);
    cluster.launch();
    write_keys(&cluster);
    let damage = |member: &mut Member| corrupt_wal_in(member, &member.data_dir().with_file_name("wal"));
    rejoin(&mut cluster, 1, damage, &[]);
    let report = cluster.ctl(&["doctor"]).stdout;
    assert!(report.contains("the corrupt files of 1 automatic repair"), "{report}");
    for parent in [wal_dir, cluster.member(1).data_dir().join("member/mainstay")] {
        assert!(report.contains(&format!("{}/corrupt/0001-", parent.display())), "{report}");
    }
}

#[test]
fn a_member_that_has_rejoined_can_be_swapped_for_upstream_and_back() {
    let dir = scratch();
    let mut cluster = three(dir.path(), &[&INSECURE[..], &SHORT_LOG, &["--emulated-version=3.5"]].concat());
    let leader = cluster.leader();
    rejoin(&mut cluster, leader, wipe, &[]);
    let (id, own) = (cluster.id(leader), cluster.flags(leader));
    for upstream in ["3.5", "3.6", "3.7"].into_iter().filter_map(go_release) {
        let is_upstreams = |flag: &&String| flag.starts_with("--name") || flag.starts_with("--initial");
        let flags = own.iter().filter(is_upstreams).cloned().collect();
        for (binaries, flags) in [(upstream, flags), (ours(), own.clone())] {
            let member = cluster.member_mut(leader);
            member.stop();
            member.swap(&binaries, Options { flags, ..Options::default() });
            member.start_again();
            await_keys(&cluster, leader, &[]);
            assert_eq!(cluster.id(leader), id);
        }
    }
}

#[test]
fn a_member_rejoins_a_cluster_with_an_upstream_leader() {
    let Some(upstream) = go_release("3.7") else { return };
    let dir = scratch();
    let mut cluster = Cluster::place(&[&upstream, &ours(), &ours()], dir.path(), &[]);
    for i in 1..3 {
        let flags = [cluster.flags(i), INSECURE.map(str::to_owned).to_vec()].concat();
        cluster.member_mut(i).set_flags(flags);
    }
    cluster.launch();
    write_keys(&cluster);
    cluster.retry(&["move-leader", &format!("{:x}", cluster.id(0))]);
    rejoin(&mut cluster, 2, wipe, &[]);
}

#[test]
fn new_members_take_turns_and_operators_keep_their_learners() {
    let dir = scratch();
    let mut cluster = three(dir.path(), &INSECURE);
    let mut joiners = ["j1", "j2"].map(|name| joiner(&cluster, dir.path(), name, &[]));
    cluster.until("both are voters", |cluster| ids(cluster.member(0), "voters").len() == 5);
    let voters = ids(cluster.member(0), "voters");
    joiners[0].kill();
    joiners[0].start_again();
    assert_eq!(ids(&joiners[0], "voters"), voters, "--join is ignored once there is data");

    let learner = cluster.join(&ours(), true);
    cluster.until("the learner has started", |cluster| {
        status(cluster.member(learner))["last_term"].as_u64() > Some(1)
    });
    assert_eq!(status(cluster.member(learner))["is_promotion_pending"], false);
    assert_eq!(ids(cluster.member(0), "learners"), [cluster.id(learner)].into());

    let old = cluster.id(learner);
    wipe(cluster.member_mut(learner));
    cluster.member_mut(learner).launch();
    await_keys(&cluster, learner, &["--consistency=s"]);
    assert_ne!(cluster.id(learner), old);
    assert_eq!(status(cluster.member(learner))["is_promotion_pending"], false);
    assert_eq!(ids(cluster.member(learner), "learners"), [cluster.id(learner)].into());
}

#[test]
fn joins_need_autopilot_a_certificate_and_the_right_cluster() {
    let dir = scratch();
    let mut cluster = three(dir.path(), &[]);
    let stranger = joiner(&cluster, dir.path(), "stranger", &["--initial-cluster-token=another"]);
    let applicant = joiner(&cluster, dir.path(), "applicant", &[]);
    await_waiting(&cluster, &stranger, "is expected");
    let mut forced =
        joiner(&cluster, dir.path(), "forced", &["--force-new-cluster", "--autopilot-min-history=1m"]);
    assert_eq!(forced.wait(PATIENCE), Some(1));
    for message in ["needs this member's existing data", "no effect without --autopilot"] {
        assert!(forced.log().contains(message), "{}", forced.log());
    }
    await_waiting(&cluster, &applicant, "runs with --autopilot");
    assert_eq!(post_join(cluster.member(0), "{}"), 404);
    assert_eq!(["/livez", "/readyz"].map(|path| applicant.http(path).expect("it serves").0), [200, 503]);

    let flags = [cluster.flags(0), vec!["--autopilot".to_owned()]].concat();
    cluster.member_mut(0).stop();
    cluster.member_mut(0).set_flags(flags);
    cluster.member_mut(0).start_again();
    await_waiting(&cluster, &applicant, "no verified peer client certificate");
    assert_eq!(post_join(cluster.member(0), "{}"), 403);
    assert!(cluster.member(0).log().contains("will reject joins and replacements"));
    assert_eq!((ids(cluster.member(0), "voters").len(), ids(cluster.member(0), "learners").len()), (3, 0));
}

#[test]
fn live_members_are_not_replaced_and_removed_ones_stay_out() {
    let dir = scratch();
    let mut cluster = three(dir.path(), &INSECURE);
    assert_eq!(post_join(cluster.member(0), "{"), 400);
    let voters = ids(cluster.member(0), "voters");
    let url = format!("--initial-advertise-peer-urls={}", cluster.member(2).peer_url());
    let twin = joiner(&cluster, dir.path(), "twin", &[&url]);
    await_waiting(&cluster, &twin, "still connected");
    assert_eq!(ids(cluster.member(0), "voters"), voters);
    drop(twin);

    await_keys(&cluster, 2, &[]);
    let id = cluster.id(2);
    corrupt_wal(cluster.member_mut(2));
    cluster.retry(&["member", "remove", &format!("{id:x}")]);
    let member = cluster.member_mut(2);
    member.launch();
    assert_eq!(member.wait(PATIENCE), Some(1));
    assert!(member.log().contains("does not rejoin while its old files"), "{}", member.log());
    assert!(member.data_dir().join("member/wal").exists());
}

/// Such a WAL opens without an error. Only the leader knows that it lacks acknowledged entries.
#[test]
fn a_member_whose_disk_has_gone_back_in_time_rejoins() {
    let dir = scratch();
    let mut cluster = three(dir.path(), &INSECURE);
    let i = (cluster.leader() + 1) % 3;
    let (id, data) = (cluster.id(i), cluster.member(i).data_dir().to_owned());
    let earlier = dir.path().join("earlier");
    cluster.member_mut(i).stop();
    harness::run(Path::new("cp"), &["-a", &data.display().to_string(), &earlier.display().to_string()]).ok();
    cluster.member_mut(i).start_again();
    write_keys(&cluster);
    await_keys(&cluster, i, &[]);
    wipe(cluster.member_mut(i));
    std::fs::rename(earlier, data).expect("both are in scratch");

    cluster.member_mut(i).launch();
    assert_eq!(cluster.member_mut(i).wait(PATIENCE), Some(1));
    cluster.member_mut(i).launch();
    await_keys(&cluster, i, &[]);
    assert_ne!(cluster.id(i), id);
}

/// A waiting member ignored the data that had appeared, and moved it aside once the others had quorum.
#[test]
fn a_waiting_member_starts_on_volumes_that_appear_one_after_the_other() {
    let dir = scratch();
    let mut cluster = three(dir.path(), &INSECURE);
    let (id, data) = (cluster.id(2), cluster.member(2).data_dir().to_owned());
    let (volume, wal) = (dir.path().join("volume"), dir.path().join("wal"));
    (1..3).for_each(|i| cluster.member_mut(i).kill());
    std::fs::rename(data.join("member/wal"), &wal).unwrap();
    std::fs::rename(&data, &volume).unwrap();
    cluster.member_mut(2).launch();
    await_waiting(&cluster, cluster.member(2), "healthy quorum");

    std::fs::rename(&volume, &data).unwrap();
    cluster.member_mut(1).start_again();
    await_waiting(&cluster, cluster.member(2), "lack the WAL or the database");
    std::fs::rename(&wal, data.join("member/wal")).unwrap();
    await_keys(&cluster, 2, &[]);
    assert_eq!(cluster.id(2), id);
    assert!(!data.join("member/mainstay/corrupt").exists());
}

#[test]
fn waiting_members_start_on_a_restore_into_their_directories() {
    let dir = scratch();
    let mut cluster = three(dir.path(), &INSECURE);
    let snapshot = dir.path().join("snapshot.db").display().to_string();
    await_keys(&cluster, 0, &[]);
    cluster.ctl_on(0, &["snapshot", "save", &snapshot]).ok();
    corrupt_wal(cluster.member_mut(0));
    (1..3).for_each(|i| wipe(cluster.member_mut(i)));
    (0..2).for_each(|i| cluster.member_mut(i).launch());
    await_waiting(&cluster, cluster.member(0), "no running member responds");
    await_waiting(&cluster, cluster.member(1), "the data directory is empty");

    std::fs::remove_dir_all(cluster.member(0).data_dir()).unwrap();
    for i in 0..2 {
        let flags = [
            format!("--name=m{i}"),
            format!("--data-dir={}", cluster.member(i).data_dir().display()),
            format!("--initial-cluster={}", cluster.initial_cluster()),
            format!("--initial-advertise-peer-urls={}", cluster.member(i).peer_url()),
        ];
        let words: Vec<&str> =
            ["snapshot", "restore", &snapshot].into_iter().chain(flags.iter().map(String::as_str)).collect();
        harness::run(&ours().etcdutl.expect("it is built"), &words).ok();
    }
    (0..2).for_each(|i| await_keys(&cluster, i, &[]));
}

/// The status code of a request to join.
fn post_join(member: &Member, body: &str) -> u16 {
    let mut stream = connect(member.peer_url().trim_start_matches("http://"));
    let head = format!("Host: localhost\r\nConnection: close\r\nContent-Length: {}", body.len());
    let request = format!("POST /mainstay/autopilot/join HTTP/1.1\r\n{head}\r\n\r\n{body}");
    stream.write_all(request.as_bytes()).expect("the port is open");
    let mut start = [0; 12];
    stream.read_exact(&mut start).expect("it responds");
    String::from_utf8_lossy(&start[9..]).parse().expect("a status line")
}
