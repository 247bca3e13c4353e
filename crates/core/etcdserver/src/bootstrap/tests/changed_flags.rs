//! Replays of a WAL under other flags than those that it was written with.
//!
//! A member that rebuilt its database with a lower `--max-learners` forgot three of five voters.

use api::membershippb::ClusterMemberAttrSetRequest;
use api::raftpb::{ConfChange, ConfChangeType, EntryType};

use self::Step::{Add, AddVoter, Promote, Publish, Remove, Snapshot};
use super::*;
use crate::apply::policy::field;
use crate::membership::ConfContext;
use crate::repair::Repair;

#[derive(Clone, Copy, Debug)]
enum Step {
    Add(u64),
    AddVoter(u64),
    Promote(u64),
    Remove(u64),
    Publish(u64),
    Snapshot,
}

fn limited(max_learners: usize) -> Config {
    Config { max_learners, ..named("server") }
}

fn change(step: Step) -> Option<ConfChange> {
    let (kind, id) = match step {
        Add(id) => (ConfChangeType::ConfChangeAddLearnerNode, id),
        AddVoter(id) | Promote(id) => (ConfChangeType::ConfChangeAddNode, id),
        Remove(id) => (ConfChangeType::ConfChangeRemoveNode, id),
        Publish(_) | Snapshot => return None,
    };
    let member = Member { id, peer_urls: vec![format!("http://m{id}:2380")], ..Member::default() };
    let context = ConfContext { member, is_promote: matches!(step, Promote(_)) }.to_json();
    Some(ConfChange { r#type: Some(kind as i32), node_id: Some(id), context: Some(context), id: None })
}

fn members(cluster: &Cluster) -> (raftpb::ConfState, Vec<u64>) {
    (cluster.conf_state(), cluster.removed().collect())
}

/// A directory whose WAL holds the steps as upstream etcd writes them, without additional snapshots, and whose database
/// holds none of them. Also returns the members that the steps give under `max_learners`.
fn written(max_learners: usize, steps: &[Step]) -> (MemDisk, Cluster) {
    let disk = MemDisk::new();
    let mut machine = start(&disk, &limited(max_learners));
    machine.commit().unwrap();
    let (mut cluster, (applied, term)) =
        (Cluster::clone(machine.applier.cluster()), machine.applier.applied());
    for (index, step) in (applied + 1..).zip(steps) {
        let mut entry = raftpb::Entry { index: Some(index), term: Some(term), r#type: None, data: None };
        if let Some(change) = change(*step) {
            _ = cluster.apply_conf_change(&change, max_learners);
            entry.r#type = Some(EntryType::EntryConfChange as i32);
            entry.data = Some(ConfChange { id: Some(index), ..change }.encode_to_vec().into());
        } else if let Publish(member_id) = *step {
            let (request, mut data) =
                (ClusterMemberAttrSetRequest { member_id, member_attributes: None }, Vec::new());
            prost::encoding::message::encode(field::MEMBER_ATTR_SET, &request, &mut data);
            entry.data = Some(data.into());
        }
        let state = raftpb::HardState { term: Some(term), vote: Some(0), commit: Some(index) };
        machine.wal.append(&[founding::encode(&entry)], Some(&state), true).unwrap();
        if matches!(step, Snapshot) {
            let local = crate::snapshot::LocalSnapshot::new(&cluster, index, term);
            crate::snapshot::save(&disk, &config().snap_dir(), &mut machine.wal, &local).unwrap();
        }
    }
    (disk.snapshot_after_kill(), cluster)
}

fn without_database(disk: &MemDisk) -> MemDisk {
    let disk = disk.snapshot_after_kill();
    disk.remove_file(&config().db_path()).unwrap();
    disk
}

#[test]
fn a_replay_follows_the_recorded_outcomes() {
    let histories: [(usize, &[Step]); 8] = [
        (3, &[Add(2), Add(3), Add(4), Promote(2), Promote(3), Promote(4)]),
        (3, &[Add(2), Add(3), Add(4), Snapshot, Promote(2), Promote(3), Promote(4)]),
        (2, &[Add(2), Add(3), Publish(2), Publish(3), Remove(3)]),
        (1, &[Add(2), Add(3), Add(3), Snapshot, Promote(2), AddVoter(3)]),
        (1, &[Add(2), Add(3), Snapshot, Promote(2), Add(3), Promote(3)]),
        (1, &[AddVoter(2), Add(3), Remove(3)]),
        (1, &[Add(2)]),
        (0, &[Add(2), Snapshot, AddVoter(3)]),
    ];
    for (then, steps) in histories {
        let (disk, expected) = written(then, steps);
        for now in expected.learners()..5 {
            let rebuilt = start(&without_database(&disk), &limited(now));
            assert_eq!(members(rebuilt.applier.cluster()), members(&expected), "{steps:?}, limit {now}");
            if !steps.iter().any(|step| matches!(step, Snapshot)) {
                let restarted = start(&disk.snapshot_after_kill(), &limited(now));
                assert_eq!(
                    members(restarted.applier.cluster()),
                    members(&expected),
                    "{steps:?}, limit {now}"
                );
            }
        }
    }
}

#[test]
fn a_database_is_not_rebuilt_from_an_ambiguous_history() {
    let histories: [&[Step]; 5] = [
        &[Add(2), Publish(2), Add(3)],
        &[AddVoter(2), Snapshot, Add(3)],
        &[Add(2), Add(3), Remove(3), Snapshot],
        &[Add(2), Publish(2), Add(3), AddVoter(3), Publish(3)],
        // This member rejected a learner that its peers accepted.
        &[Add(2), Add(3), Snapshot, Publish(3)],
    ];
    for steps in histories {
        let disk: Arc<dyn Disk> = Arc::new(without_database(&written(1, steps).0));
        for config in [1, 2].map(limited) {
            let error = bootstrap(&disk, &config, &options()).unwrap_err();
            assert!(
                matches!(error, Error::DatabaseMissing(_) | Error::SnapshotDatabase { consistent: 0, .. }),
                "{steps:?}: {error}"
            );
            let now = crate::Now::default();
            let mut repair = Repair::begin(&disk, &config, &options(), now).unwrap();
            assert!(repair.rebuild(now).unwrap().is_none(), "{steps:?}");
        }
    }
}

#[test]
fn a_member_records_each_outcome_that_the_limit_decided() {
    for then in 0..4 {
        let disk = MemDisk::new();
        let mut machine = start(&disk, &limited(then));
        for change in [Add(2), Add(3), Add(4)].into_iter().filter_map(change) {
            machine.step(RaftInput::ConfChange { reply_to: None, change }).unwrap();
            machine.run().unwrap();
        }
        assert_eq!(machine.applier.cluster().learners(), then);
        for disk in [disk.snapshot_after_kill(), without_database(&disk)] {
            let again = start(&disk, &limited(9));
            assert_eq!(members(again.applier.cluster()), members(machine.applier.cluster()));
        }
    }
}

#[test]
fn no_other_flag_changes_the_keys_of_a_rebuild() {
    let hash = |config: &Config| {
        let machine = start(&without_database(&unpack("datadir-single-3.5.30")), config);
        let leases: Vec<_> =
            machine.applier.store().side_iter(Bucket::Lease).map(|(id, _)| id.clone()).collect();
        (machine.applier.store().view().hash_kv(0).unwrap(), leases)
    };
    let other = Config {
        quota_bytes: 1,
        election_ms: 50_000,
        bcrypt_cost: 4,
        lease_checkpoint_persist: true,
        ..config()
    };
    assert_eq!(hash(&other), hash(&config()));
}
