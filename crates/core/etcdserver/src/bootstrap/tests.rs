//! Tests of bootstrap: new members, restarts, directories of all releases, and directories that are refused.

use std::io;
use std::path::Path;
use std::sync::Arc;

use api::version::Minor;
use disk::mem::MemDisk;
use disk::{Disk, LockKind, OpenMode};

use self::machine::{Broken, Machine, config, options, unpack};
use super::*;
use crate::effect::RaftInput;
use crate::membership::Member;
use crate::raft::Role;

mod changed_flags;
mod force_new_cluster;
mod install;
mod lost_files;
mod machine;
mod repair;
mod v2_data;

fn start(disk: &MemDisk, config: &Config) -> Machine {
    Machine::start(disk, config, 0).unwrap_or_else(|e| panic!("{e:?}"))
}

fn refused(disk: &MemDisk, config: &Config) -> String {
    match Machine::start(disk, config, 0) {
        Err(Broken::Bootstrap(error)) => error.to_string(),
        Err(other) => panic!("{other:?}"),
        Ok(_) => panic!("it starts"),
    }
}

/// Clears the NOSPACE alarm in the directories of single members. It belongs to a member cafe, which does not
/// exist.
fn clear_alarm(machine: &mut Machine) {
    let request = api::etcdserverpb::AlarmRequest { action: 2, member_id: 0xcafe, alarm: 1 };
    assert!(machine.propose(10, request.encode_to_vec()).unwrap());
}

fn named(name: &str) -> Config {
    Config {
        name: name.to_owned(),
        initial_cluster: vec![(name.to_owned(), vec!["http://127.0.0.1:2380".to_owned()])],
        initial_cluster_token: "etcd-cluster-0".to_owned(),
        advertise_peer_urls: vec!["http://127.0.0.1:2380".to_owned()],
        ..config()
    }
}

#[test]
fn a_new_member_starts_as_etcd_does_and_comes_back_after_a_kill() {
    let disk = MemDisk::new();
    let mut machine = start(&disk, &named("server"));
    assert_eq!(format!("{:x}", machine.report.member_id), "6702b0a34e2cfd39");
    assert_eq!(format!("{:x}", machine.report.cluster_id), "1dda2deacb7d5fb1");
    let status = machine.node.status();
    assert_eq!(
        (status.term, status.committed, status.applied),
        (2, 4, 4),
        "as etcdctl endpoint status shows it"
    );
    assert!(machine.published && machine.node.reads_are_local());
    let own = machine.applier.cluster().local().unwrap().clone();
    assert_eq!((own.name.as_str(), own.client_urls.len()), ("server", 1));
    assert_eq!(machine.applier.cluster().version().unwrap().to_string(), "3.7.0");
    assert!(machine.put("key1", "value1").unwrap());
    machine.commit().unwrap();
    assert!(machine.put("key2", "value2").unwrap());

    // Cluster flags are ignored from the second start on.
    let other = Config { name: "renamed".to_owned(), initial_cluster: vec![], ..config() };
    for (boot, disk) in [disk.snapshot_after_kill(), disk.snapshot_after_crash(7)].iter().enumerate() {
        let again = Machine::start(disk, &other, boot as u64 + 1).unwrap();
        assert!(!again.report.is_new);
        assert_eq!(again.report.member_id, machine.report.member_id);
        assert_eq!(again.report.consistent_index, 5);
        assert_eq!(again.node.status().term, 3);
        assert_eq!(again.get("key1").as_deref(), Some("value1"));
        assert_eq!(again.get("key2").as_deref(), Some("value2"), "what was acknowledged is in the log");
        assert_eq!(
            again.applier.cluster().local().unwrap().name,
            "renamed",
            "name and client URLs follow the flags"
        );
    }
}

#[test]
fn founders_with_contradictory_settings_are_refused() {
    let check = |config: Config| refused(&MemDisk::new(), &config);
    let url = |port: u16| format!("http://127.0.0.1:{port}");
    assert_eq!(
        check(Config { name: "a".to_owned(), ..named("b") }),
        "couldn't find local name \"a\" in the initial cluster configuration"
    );
    let two = Config { initial_cluster: vec![("a".to_owned(), vec![url(9999)])], ..named("a") };
    assert_eq!(
        check(two),
        "--initial-cluster has a=http://127.0.0.1:9999 but missing from \
         --initial-advertise-peer-urls=http://127.0.0.1:2380 (resolved urls: \"http://127.0.0.1:2380\" != \
         \"http://127.0.0.1:9999\")"
    );
    let three = Config { advertise_peer_urls: vec![url(2380), url(9998)], ..named("a") };
    assert!(check(three).starts_with(
        "--initial-advertise-peer-urls has http://127.0.0.1:9998 but missing from --initial-cluster=a="
    ));
    let mut four = named("a");
    four.initial_cluster.push(("b".to_owned(), vec![url(2380)]));
    assert!(check(four.clone()).ends_with("has duplicate url"));
    let first = check(Config { advertise_peer_urls: vec![url(9999)], ..four });
    assert!(first.starts_with("--initial-cluster has a=http://127.0.0.1:2380 but missing from"), "{first}");
    assert_eq!(
        check(Config { initial_cluster: vec![], ..named("a") }),
        "couldn't find local name \"a\" in the initial cluster configuration"
    );
    assert_eq!(
        check(Config { new_cluster: false, ..named("a") }),
        "cannot fetch cluster info from peer urls: could not retrieve cluster information from the given URLs"
    );
}

#[test]
fn a_joining_member_starts_with_an_empty_log_and_waits() {
    let joining = Founding {
        local_id: 7,
        cluster_id: 9,
        members: vec![Member { id: 7, ..Member::default() }, Member { id: 8, ..Member::default() }],
    };
    let disk = MemDisk::new();
    let joiner = Config { new_cluster: false, joining: Some(joining), ..named("a") };
    let machine = start(&disk, &joiner);
    assert_eq!((machine.report.member_id, machine.report.cluster_id), (7, 9));
    let status = machine.node.status();
    assert_eq!((status.last_index, status.committed, status.voters.len(), status.term), (0, 0, 0, 0));
    let again = Machine::start(&disk.snapshot_after_kill(), &Config { joining: None, ..joiner }, 1).unwrap();
    assert_eq!((again.report.member_id, again.report.cluster_id), (7, 9));
    assert_eq!(again.node.status().last_index, 0);
}

#[test]
fn three_founders_have_the_same_ids_as_in_go_and_wait_for_each_other() {
    let ports = [13402, 13412, 13422];
    let cluster = (0..3).map(|i| (format!("m{i}"), vec![format!("http://127.0.0.1:{}", ports[i])])).collect();
    let config = Config {
        name: "m1".to_owned(),
        initial_cluster: cluster,
        initial_cluster_token: "tok".to_owned(),
        advertise_peer_urls: vec!["http://127.0.0.1:13412".to_owned()],
        ..config()
    };
    let founding = check_founding(&config).unwrap();
    assert_eq!(format!("{:x}", founding.cluster_id), "cadd648ecaffa2d9");
    assert_eq!(format!("{:x}", founding.local_id), "971759b910cc6dd");
    let disk = MemDisk::new();
    let machine = start(&disk, &config);
    let status = machine.node.status();
    assert_eq!((status.committed, status.applied, status.voters.len(), status.leader), (3, 3, 3, 0));
    assert!(status.voters.windows(2).all(|pair| pair[0] < pair[1]));
}

/// Every data directory of a single member that Go wrote: the member starts, has the same keys as in Go,
/// takes a write, and starts again.
#[test]
fn directories_of_every_go_release_can_be_continued() {
    for (name, hash_at_8) in [
        ("datadir-single-3.4.23", Some(3_833_388_712)),
        ("datadir-single-3.5.1", Some(3_833_388_712)),
        ("datadir-single-3.5.30", Some(3_833_388_712)),
        ("datadir-single-3.6.14", Some(3_833_388_712)),
        ("datadir-single-3.7.1", Some(3_833_388_712)),
        ("reencoded-3.5.1", None),
        ("datadir-walcut-3.7.1", None),
        ("datadir-v2wal-3.4.23", None),
        ("datadir-v2wal-3.5.30", None),
        ("datadir-migrated-3.4-to-3.7", None),
    ] {
        let disk = unpack(name);
        let mut machine = start(&disk, &config());
        if let Some(hash) = hash_at_8 {
            assert_eq!(machine.applier.store().view().hash_kv(8).unwrap().hash, hash, "{name}");
        }
        assert_eq!(machine.node.status().role, Role::Leader, "{name}");
        assert!(machine.published, "{name}");
        assert_eq!(machine.applier.cluster().version().unwrap().to_string(), "3.7.0", "{name}: raised");
        let own = machine.applier.cluster().local().unwrap();
        assert!(!own.peer_urls.is_empty() && !own.client_urls.is_empty(), "{name}");
        clear_alarm(&mut machine);
        assert!(machine.put("after", name).unwrap(), "{name}: {:?}", machine.answered);
        machine.commit().unwrap();
        drop(machine);
        let again = start(&disk.snapshot_after_crash(3), &config());
        assert_eq!(again.get("after").as_deref(), Some(name));
        assert!(
            again.report.reconciled == 0 || again.report.storage_version.as_deref() < Some("3.6"),
            "{name}"
        );
    }
}

/// A snapshot that was made before the next entry had no term, and a member that was started with it refused
/// everything that its leader sent.
#[test]
fn the_term_that_3_4_does_not_store_is_found_in_the_log() {
    let disk: Arc<dyn Disk> = Arc::new(unpack("datadir-single-3.4.23"));
    let recovered = bootstrap(&disk, &config(), &options()).unwrap();
    assert_eq!(recovered.store.consistent_index(), (35, 2));
    let restored = mvcc::Restored { consistent_index: 35, ..mvcc::Restored::default() };
    let from = walpb::Snapshot { index: Some(35), term: Some(2), conf_state: None };
    assert_eq!(applied_term(&restored, &from, &[]), 2, "the log begins behind it");
}

#[test]
fn v2_entries_are_covered_by_a_snapshot_at_once() {
    for name in ["datadir-v2wal-3.4.23", "datadir-v2wal-3.5.30"] {
        let disk = unpack(name);
        let machine = start(&disk, &config());
        let records = wal::snapshot_records(&*machine.disk, &machine.config.wal_path()).unwrap();
        let newest = records.last().unwrap();
        assert!(newest.index() >= 5, "{name}: {records:?}");
        assert_eq!(newest.conf_state.as_ref().unwrap().voters, [machine.report.member_id]);
        let file =
            wal::snap::load_newest(&*machine.disk, &machine.config.snap_dir(), Some(&records)).unwrap();
        let tree = crate::membership::V2Membership::parse(file.unwrap().data()).unwrap();
        assert_eq!(tree.members.len(), 1);
        drop(machine);
        // After the snapshot the log holds nothing that 3.6 and 3.7 cannot read.
        let again = start(&disk, &config());
        assert_eq!(again.report.snapshot_index, newest.index());
        let read = wal::read(&disk, Path::new("/data/member/wal"), newest).unwrap();
        assert_eq!(last_v2_entry(&read.entries), 0);
    }
}

/// etcd issues 19557, 20793 and 20967: after an upgrade from 3.5 to 3.6, removed members came back or voters
/// turned into learners, because the members in the database had never been rewritten. Here they are
/// corrected from the `.snap` file and the log before anything reads them.
#[test]
fn issue_19557_members_of_3_5_are_read_from_its_v2_store() {
    let disk = unpack("datadir-learner-by-snapshot-3.5.1");
    let before: Arc<dyn Disk> = Arc::new(unpack("datadir-learner-by-snapshot-3.5.1"));
    let db = bolt::Db::open(&before, Path::new("/data/member/snap/db"), options().db).unwrap();
    let (store, _) = mvcc::Store::restore(db.reader().view()).unwrap();
    let stale = store.side(Bucket::Members, b"e3ae70f01acdcb34").unwrap();
    assert!(std::str::from_utf8(&stale).unwrap().contains("isLearner"), "as 3.5.1 left it");

    let mut machine = start(&disk, &config());
    assert_eq!(machine.report.snapshot_index, 5418);
    assert_eq!(machine.report.consistent_index, 5421);
    assert!(machine.report.reconciled >= 1);
    let own = machine.applier.cluster().local().unwrap().clone();
    assert_eq!(format!("{:x}", own.id), "e3ae70f01acdcb34");
    assert!(!own.is_learner, "it was promoted");
    assert!(!own.name.is_empty() && !own.client_urls.is_empty(), "and had published itself: {own:?}");
    assert_eq!(machine.node.status().voters.len(), 4);
    machine.commit().unwrap();
    drop(machine);
    let again = start(&disk, &config());
    assert_eq!(again.report.reconciled, 0, "once is enough");
    assert_eq!(again.node.status().voters.len(), 4);

    // 3.5.1 also lost the client URLs of the single member.
    let disk = unpack("datadir-single-3.5.1");
    let disk: Arc<dyn Disk> = Arc::new(disk);
    let recovered = bootstrap(&disk, &config(), &options()).unwrap();
    assert_eq!(recovered.cluster.local().unwrap().client_urls, ["http://127.0.0.1:13379"]);
    assert_eq!(recovered.report.reconciled, 1);
}

#[test]
fn restored_directories_start_with_their_new_members() {
    for name in ["datadir-restored-3.5.1", "datadir-restored-bump-3.7.1"] {
        let machine = start(&unpack(name), &config());
        let status = machine.node.status();
        assert_eq!((status.term, status.committed, status.applied), (1, 3, 3), "{name}");
        // The stored conf state names a member of the old cluster, and is ignored.
        assert_eq!(
            status.voters,
            [0x1eec_9398_88da_ccae, 0x5894_a9d4_6c2d_0599, 0xe3a0_0a5f_4960_bba9],
            "{name}"
        );
        assert_eq!(machine.report.snapshot_index, 3);
        let bumped = name.contains("bump");
        assert_eq!(machine.report.current_revision, if bumped { 1012 } else { 12 }, "{name}");
    }
}

/// A founder of a cluster of three.
fn one_of_three() -> Config {
    let url = |i: usize| vec![format!("http://127.0.0.1:{}", 13402 + i)];
    Config {
        name: "m1".to_owned(),
        initial_cluster: (0..3).map(|i| (format!("m{i}"), url(i))).collect(),
        advertise_peer_urls: url(1),
        ..config()
    }
}

/// Member 7, which has joined as a learner of member 8, its disk, and its settings for a restart. A second
/// learner was refused.
fn learner() -> (Machine, MemDisk, Config) {
    let (learner, voter) = (Member { id: 7, is_learner: true, ..Member::default() }, 8);
    let joining = Founding { local_id: learner.id, cluster_id: 9, members: vec![learner.clone()] };
    let config = Config { new_cluster: false, joining: Some(joining), ..named("a") };
    let disk = MemDisk::new();
    let mut machine = start(&disk, &config);
    let refused = Member { id: 9, is_learner: true, ..Member::default() };
    let entries = [Member { id: voter, ..Member::default() }, learner, refused].into_iter().zip(1..);
    let entries = entries.map(|(member, index)| {
        let (id, kind) = (member.id, if member.is_learner { 3 } else { 0 });
        let context = crate::membership::ConfContext { member, is_promote: false }.to_json();
        let change =
            raftpb::ConfChange { id: None, r#type: Some(kind), node_id: Some(id), context: Some(context) };
        let data = Some(crate::raft::encode_conf_change(&change));
        raftpb::Entry { r#type: Some(1), term: Some(1), index: Some(index), data }
    });
    let append = raftpb::Message {
        r#type: Some(raftpb::MessageType::MsgApp.into()),
        to: Some(7),
        from: Some(voter),
        term: Some(1),
        entries: entries.collect(),
        commit: Some(3),
        ..raftpb::Message::default()
    };
    machine.step(RaftInput::Message(append)).unwrap();
    machine.run().unwrap();
    machine.tick(1).unwrap();
    assert_eq!(machine.applier.cluster().members().len(), 2);
    (machine, disk, Config { joining: None, ..config })
}

/// The transport removes databases whose snapshots raft has not taken.
#[test]
fn raft_tells_whether_it_takes_a_snapshot() {
    use raftpb::MessageType::{MsgHeartbeat, MsgSnap};
    let (mut machine, _disk, _config) = learner();
    let snapshot = crate::snapshot::contents(machine.applier.cluster(), 20, 1);
    for (kind, term, is_taken) in [(MsgHeartbeat, 3, false), (MsgSnap, 2, false), (MsgSnap, 3, true)] {
        let message = raftpb::Message {
            r#type: Some(kind.into()),
            to: Some(7),
            from: Some(8),
            term: Some(term),
            snapshot: Some(snapshot.clone()),
            ..raftpb::Message::default()
        };
        machine.step(RaftInput::Message(message)).unwrap();
        assert_eq!(machine.node.takes_snapshot(20), is_taken, "term {term}");
    }
}

/// A member with a lower limit than the others would refuse a learner that they accept. With a new limit, the
/// check of the database against the log dropped the accepted learner, or brought back the refused one.
#[test]
fn a_new_limit_of_learners_does_not_change_the_members() {
    let (mut machine, disk, config) = learner();
    machine.commit().unwrap();
    let disk = disk.snapshot_after_kill();
    let why = refused(&disk, &Config { max_learners: 0, ..config.clone() });
    assert_eq!(why, "membership: too many learner members in cluster");
    let again = start(&disk, &Config { max_learners: 2, ..config });
    assert_eq!((again.report.consistent_index, again.applier.cluster().members().len()), (3, 2));
}

#[test]
fn a_database_without_its_log_is_refused() {
    let disk = unpack("datadir-single-3.7.1");
    disk.remove_dir_all(Path::new("/data/member/wal")).unwrap();
    let why = refused(&disk, &config());
    assert!(
        why.contains("/data/member/snap/db") && why.contains("index 35") && why.contains("/data/member/wal"),
        "{why}"
    );
}

#[test]
fn directories_of_newer_releases_are_refused() {
    let of = |minor: u32| Config { version: Minor::new(3, minor).cluster(), ..config() };
    assert_eq!(refused(&unpack("datadir-single-3.7.1"), &of(6)), "version \"3.7.0\" is not supported");
    assert_eq!(refused(&unpack("datadir-single-3.6.14"), &of(5)), "version \"3.6.0\" is not supported");
    let disk = unpack("datadir-single-3.5.30");
    let why = refused(&disk, &of(4));
    assert!(why.contains("version \"3.5.0\" is not supported"), "{why}");

    // A member that emulates the release of its directory does not raise any version.
    for (name, minor, agreed) in
        [("datadir-single-3.5.30", 5, "3.5.0"), ("datadir-single-3.6.14", 6, "3.6.0")]
    {
        let mut machine = start(&unpack(name), &of(minor));
        clear_alarm(&mut machine);
        assert!(machine.put("a", "b").unwrap());
        machine.tick(50).unwrap();
        assert_eq!(machine.applier.cluster().version().unwrap().to_string(), agreed);
    }
}

#[test]
fn the_data_directory_of_a_proxy_is_refused() {
    let disk = MemDisk::new();
    disk::create_dir_durable(&disk, Path::new("/data/proxy"), 0o700).unwrap();
    assert!(refused(&disk, &config()).contains("v2 proxy"));
}

#[test]
fn snapshots_are_taken_and_used_at_the_next_start() {
    let config = Config { snapshot_count: 20, catch_up_entries: 5, ..named("server") };
    let disk = MemDisk::new();
    let mut machine = start(&disk, &config);
    for i in 0..100 {
        assert!(machine.put(&format!("k{i}"), "v").unwrap());
    }
    let records = wal::snapshot_records(&*machine.disk, &config.wal_path()).unwrap();
    assert!(records.len() >= 5, "{records:?}");
    let newest = records.last().unwrap().index();
    drop(machine);
    let again = start(&disk.snapshot_after_crash(1), &config);
    assert_eq!(again.report.snapshot_index, newest);
    assert!(again.report.consistent_index >= newest);
    assert_eq!(again.get("k99").as_deref(), Some("v"));
}

#[test]
fn a_second_process_is_kept_out() {
    let disk = MemDisk::new();
    let _first = start(&disk, &named("server"));
    let why = refused(&disk, &named("server"));
    assert!(why.contains("another process"), "{why}");
}

#[test]
fn a_log_without_metadata_is_refused() {
    let disk = MemDisk::new();
    disk::create_dir_durable(&disk, Path::new("/data/member"), 0o700).unwrap();
    let handle: Arc<dyn Disk> = Arc::new(disk.clone());
    drop(wal::Wal::create_with(&handle, Path::new("/data/member/wal"), b"", options().wal).unwrap());
    assert!(refused(&disk, &config()).contains("has no member and cluster id"));
}

/// Lets all disk operations fail from the n-th on during the first run, for every n until the run succeeds,
/// and starts again on what is left. No acknowledged write is lost, and the member keeps its identity.
#[test]
fn a_first_start_may_fail_at_any_disk_operation() {
    let mut completed = false;
    for n in 1..400 {
        let disk = MemDisk::new();
        disk.fail_from(n, io::ErrorKind::Other);
        let acknowledged = match Machine::start(&disk, &named("server"), 0) {
            Ok(mut machine) => {
                let put = machine.put("key", "value");
                let committed = machine.commit();
                completed = put.is_ok() && committed.is_ok();
                put.is_ok_and(|done| done)
            }
            Err(_) => false,
        };
        disk.clear_fault();
        for left in [disk.snapshot_after_kill(), disk.snapshot_after_crash(n)] {
            let mut again = Machine::start(&left, &named("server"), 1)
                .unwrap_or_else(|e| panic!("operation {n} failed, and then the start does: {e:?}"));
            assert_eq!(format!("{:x}", again.report.member_id), "6702b0a34e2cfd39");
            assert!(again.published, "operation {n}");
            assert!(
                !acknowledged || again.get("key").as_deref() == Some("value"),
                "operation {n} loses a write"
            );
            assert!(again.put("more", "x").unwrap());
        }
        if completed {
            assert!(n > 20, "{n} operations are too few to prove anything");
            return;
        }
    }
    panic!("the first life never completes");
}

/// The log of a founder as Go's etcd creates it. The founding entries follow with the first write.
fn log_without_entries(disk: &MemDisk, config: &Config) -> Wal {
    disk::create_dir_durable(disk, &config.member_dir(), 0o700).unwrap();
    let handle: Arc<dyn Disk> = Arc::new(disk.clone());
    let metadata = check_founding(config).unwrap().metadata().encode_to_vec();
    Wal::create_with(&handle, &config.wal_path(), &metadata, options().wal).unwrap()
}

/// A founder was killed between creating its log and writing the founding entries. When it was swapped for Go's, or
/// started again as one that joins, it never took part in an election.
#[test]
fn a_killed_founder_leaves_no_log_without_its_entries() {
    let config = one_of_three();
    let mut logs = 0;
    for nth in 1.. {
        let disk = MemDisk::new();
        disk.fail_from(nth, io::ErrorKind::Other);
        let is_started = Machine::start(&disk, &config, 0).is_ok();
        disk.clear_fault();
        for left in [disk.snapshot_after_kill(), disk.snapshot_after_crash(nth)] {
            if wal::exists(&left, &config.wal_path()).unwrap() {
                let replay = wal::read(&left, &config.wal_path(), &walpb::Snapshot::default()).unwrap();
                assert_eq!((replay.entries.len(), replay.hard_state.commit()), (3, 3), "operation {nth}");
                logs += 1;
            }
        }
        if is_started {
            break;
        }
    }
    assert!(logs > 0);
}

/// The power went off during the first write, so only its beginning is in the log. The member started without
/// voters, and if it happened to all founders, the cluster never had a leader.
#[test]
fn founding_entries_that_were_written_in_part_are_written_again() {
    let config = one_of_three();
    let (entries, _) = check_founding(&config).unwrap().entries();
    for written in 1..=entries.len() {
        let disk = MemDisk::new();
        let part: Vec<_> = entries[..written].iter().map(founding::encode).collect();
        log_without_entries(&disk, &config).append(&part, None, true).unwrap();
        let status = start(&disk, &config).node.status();
        assert_eq!((status.voters.len(), status.committed, status.last_index), (3, 3, 3), "{written}");
    }
}

/// Go's founder was killed after its log was created. The next start compared the URLs as text, and refused a host name
/// beside its address.
#[test]
fn a_founding_is_finished_without_resolving_host_names_again() {
    let own = |url: &str| vec![("a".to_owned(), vec![url.to_owned()])];
    let named = Config {
        name: "a".to_owned(),
        initial_cluster: own("http://host-a:2380"),
        advertise_peer_urls: vec!["http://10.0.0.1:2380".to_owned()],
        ..config()
    };
    let disk = MemDisk::new();
    drop(log_without_entries(&disk, &Config { advertise_checked: true, ..named.clone() }));
    assert!(start(&disk, &named).published);
}
