//! Members of a cluster whose disks are full: one costs no write, two stop the writes and lose none, and room brings all
//! of them back.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use api::etcdserverpb as pb;
use e2e::rpc::{Link, runtime};
use e2e::small_disk::{FileSystem, Small};
use harness::{Binaries, Cluster, go_release, ours};
use tonic::{Code, Status};

/// Room for some segments of the log, and for the database twice: a member that is far
/// behind receives a second copy.
const MEGABYTES: u64 = 800;
const VALUE_BYTES: usize = 100_000;
/// Longest wait for what members find out or do by themselves.
const LIMIT: Duration = Duration::from_secs(40);

/// Between two writes, so that what a full member misses stays far below the size of its disk.
const PAUSE: Duration = Duration::from_millis(20);

/// A cluster some of whose members have small disks of their own, and the files that can fill those.
struct Place {
    cluster: Cluster,
    disks: Vec<Small>,
    _scratch: tempfile::TempDir,
}

impl Place {
    fn set_up(releases: &[&Binaries], small: &[usize]) -> Option<Place> {
        Place::with_flags(releases, small, &["--snapshot-count=50"])
    }

    fn with_flags(releases: &[&Binaries], small: &[usize], flags: &[&str]) -> Option<Place> {
        let scratch = tempfile::tempdir().expect("scratch is writable");
        let mount =
            |i: &usize| Small::mount(FileSystem::Tmpfs, scratch.path().join(format!("m{i}")), MEGABYTES);
        let disks: Option<Vec<Small>> = small.iter().map(mount).collect();
        let cluster = Cluster::start(releases, scratch.path(), flags);
        Some(Place { cluster, disks: disks?, _scratch: scratch })
    }

    fn link(&self, i: usize) -> Link {
        Link::new(&self.cluster.member(i).client_url())
    }

    fn filler(&self, disk: usize) -> PathBuf {
        self.disks[disk].path().join("filler")
    }
}

async fn put(link: &Link, nth: usize) -> Result<(), Status> {
    let value = vec![b'a' + (nth % 26) as u8; VALUE_BYTES];
    let key = format!("k{nth:05}");
    let put = pb::PutRequest { key: key.into(), value: value.into(), ..pb::PutRequest::default() };
    link.call(put).await.map(drop)
}

async fn count(link: &Link, serializable: bool) -> Result<i64, Status> {
    let all = pb::RangeRequest {
        key: "k".into(),
        range_end: "l".into(),
        count_only: true,
        serializable,
        ..pb::RangeRequest::default()
    };
    link.call(all).await.map(|answer| answer.count)
}

async fn alarms(link: &Link) -> Vec<pb::AlarmMember> {
    link.call(pb::AlarmRequest::default()).await.expect("alarms can be read").alarms
}

async fn until<T: std::fmt::Debug>(what: &str, mut is_there: impl AsyncFnMut() -> Result<(), T>) {
    let start = Instant::now();
    while let Err(why) = tokio::time::timeout(LIMIT, is_there()).await.expect("no call hangs") {
        assert!(start.elapsed() < LIMIT, "{what}: {why:?}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Waits until each member has all keys, and compares their hashes.
async fn agree(links: &[Link], expected: i64) {
    let mut hashes = Vec::new();
    for link in links {
        until("it catches up", async || match count(link, false).await {
            Ok(found) if found == expected => Ok(()),
            other => Err(format!("{other:?}, {expected} keys are wanted")),
        })
        .await;
    }
    for link in links {
        hashes.push(link.call(pb::HashKvRequest::default()).await.expect("a hash").hash);
    }
    assert!(hashes.windows(2).all(|pair| pair[0] == pair[1]), "{hashes:?}");
}

fn remove(path: &Path) {
    std::fs::remove_file(path).expect("it is ours");
}

#[test]
fn one_full_member_of_three_costs_no_write_and_catches_up_when_there_is_room() {
    let ours = ours();
    let Some(place) = Place::set_up(&[&ours, &ours, &ours], &[1]) else { return };
    let runtime = runtime();
    let _inside = runtime.enter();
    let links: Vec<Link> = (0..3).map(|i| place.link(i)).collect();
    runtime.block_on(async {
        // The member whose disk will be full becomes the leader.
        let status = links[1].call(pb::StatusRequest {}).await.expect("status");
        let own = status.header.expect("a header").member_id;
        if status.leader != own {
            let leader = [&links[0], &links[2]];
            for link in leader {
                drop(link.call(pb::MoveLeaderRequest { target_id: own }).await);
            }
        }
        let mut written = 0;
        for _ in 0..20 {
            put(&links[1], written).await.expect("there is room");
            written += 1;
        }
        let (_requests, mut watched) = links[1].with_leader().watch_all(0).await.expect("there is a leader");
        place.disks[0].fill_up();
        // Every write is taken, while the leadership moves to a member with room.
        let start = Instant::now();
        while start.elapsed() < Duration::from_secs(10) || written < 400 {
            let through = [&links[0], &links[2]][written % 2];
            until("a write", async || put(through, written).await).await;
            written += 1;
            tokio::time::sleep(PAUSE).await;
            assert!(start.elapsed() < 6 * LIMIT, "the disk does not fill");
        }
        assert_eq!(alarms(&links[0]).await, [], "no alarm for one full disk");
        // The member closes each connection, and tonic cancels a call that it has queued on a closing one.
        let refused = put(&place.link(1), written).await.expect_err("it cannot follow");
        assert_eq!(refused.code(), Code::Unavailable, "{refused}");
        assert!(refused.message().contains("disk of this member is full"), "{refused}");
        let refused = count(&place.link(1), false).await.expect_err("it does not know the newest state");
        assert_eq!(refused.code(), Code::Unavailable, "{refused}");
        assert!(count(&place.link(1), true).await.expect("what it knows can be read") >= 20);
        // Who watches turns to another member, instead of hearing nothing until there is room.
        let end = loop {
            match watched.message().await {
                Ok(answer) => assert!(answer.is_some(), "it ends without a reason"),
                Err(status) => break status,
            }
        };
        assert!(end.message().contains("disk of this member is full"), "{end}");
        let refused = place.link(1).with_leader().watch_all(0).await.expect_err("it has no news");
        assert_eq!(refused.message(), end.message());
        let full = place.cluster.member(1);
        for (path, text) in [
            ("/health", "DISK FULL"),
            ("/readyz", "[-]disk_space failed"),
            // kubeadm's liveness probe: a member that fails it is killed.
            ("/health?exclude=NOSPACE&serializable=true", "{\"health\":\"true\""),
            ("/metrics", "\nmainstay_disk_full 1\n"),
        ] {
            let (_, answer) = full.http(path).expect("an answer");
            assert!(answer.contains(text), "{path}: {answer}");
        }
        assert!(full.log().contains("the other members continue without this one"));
        let doctor = place.cluster.ctl(&["doctor"]);
        assert!(doctor.stdout.contains("error: m1: its disk is full"), "{}", doctor.stdout);

        remove(&place.filler(0));
        agree(&links, written as i64).await;
        until("it takes writes again", async || put(&links[1], written).await).await;
        let (status, answer) = full.http("/health").expect("an answer");
        assert_eq!((status, answer.contains("true")), (200, true), "{answer}");
    });
}

/// There is room for the log, but not for the leader's database beside the present one, and without that the member
/// cannot catch up.
#[test]
fn a_member_without_room_for_a_copy_says_so_until_there_is_some() {
    lacks_room_for_the_database_of(&ours());
}

/// Upstream etcd does not announce the size of its database, so the member said that it was catching up.
#[test]
fn a_member_without_room_for_an_upstream_database_says_so_too() {
    go_release("3.7").iter().for_each(lacks_room_for_the_database_of);
}

fn lacks_room_for_the_database_of(peer: &Binaries) {
    let flags = ["--snapshot-count=50", "--snapshot-catchup-entries=10"];
    let Some(mut place) = Place::with_flags(&[peer, &ours(), peer], &[1], &flags) else { return };
    let runtime = runtime();
    let _inside = runtime.enter();
    let links: Vec<Link> = (0..3).map(|i| place.link(i)).collect();
    let written = 1_700;
    runtime.block_on(async {
        for nth in 0..written / 2 {
            put(&links[0], nth).await.expect("there is room");
        }
    });
    place.cluster.member_mut(1).kill();
    runtime.block_on(async {
        for nth in written / 2..written {
            until("a write", async || put(&links[0], nth).await).await;
        }
    });
    // A start makes the segment that was prepared ahead anew, and the database would fit into its place meanwhile.
    for prepared in ["member/wal/0.tmp", "member/wal/1.tmp"].map(|file| place.disks[0].path().join(file)) {
        if prepared.exists() {
            remove(&prepared);
        }
    }
    // Less than the database needs, and more than the log may need.
    place.disks[0].leave(140);
    place.cluster.member_mut(1).launch();
    let full = place.cluster.member(1);
    runtime.block_on(async {
        until("it says so", async || match full.http("/readyz") {
            Some((_, answer)) if answer.contains("[-]disk_space failed") => Ok(()),
            answer => Err(answer),
        })
        .await;
        assert!(full.log().contains("not enough disk space to store the leader's database"));
        let refused = count(&place.link(1), false).await.expect_err("it does not know the newest state");
        assert_eq!(refused.code(), Code::Unavailable, "{refused}");
        place.disks[0].leave(MEGABYTES);
        agree(&links, written as i64).await;
    });
}

#[test]
fn two_full_members_of_three_refuse_writes_lose_none_and_come_back_by_themselves() {
    let ours = ours();
    let Some(place) = Place::set_up(&[&ours, &ours, &ours], &[1, 2]) else { return };
    let runtime = runtime();
    let _inside = runtime.enter();
    let links: Vec<Link> = (0..3).map(|i| place.link(i)).collect();
    runtime.block_on(async {
        let mut written = 0;
        for disk in 0..2 {
            place.disks[disk].fill_up();
        }
        let start = Instant::now();
        let refused = loop {
            match tokio::time::timeout(Duration::from_secs(15), put(&links[0], written)).await {
                Ok(Ok(())) => written += 1,
                Ok(Err(refused)) => break refused,
                Err(_) => panic!("a write hangs"),
            }
            assert!(start.elapsed() < 2 * LIMIT, "the disks do not fill");
        };
        until("the alarm", async || match alarms(&links[0]).await {
            alarms if alarms.is_empty() => Err(format!("none, after {refused}")),
            _ => Ok(()),
        })
        .await;
        let found = count(&links[0], false).await.expect("reads go on");
        // The last write may have been applied although it was refused.
        assert!((written as i64..=written as i64 + 1).contains(&found), "{found} of {written} are there");

        for disk in 0..2 {
            remove(&place.filler(disk));
        }
        until("writes are taken again", async || put(&links[0], written).await).await;
        until("the alarms are taken back", async || match alarms(&links[0]).await {
            alarms if alarms.is_empty() => Ok(()),
            alarms => Err(alarms),
        })
        .await;
        agree(&links, written as i64 + 1).await;
    });
}

#[test]
fn a_full_go_member_ends_and_comes_back_when_it_is_started_again() {
    let ours = ours();
    let Some(go) = go_release("3.7") else { return };
    let Some(mut place) = Place::set_up(&[&ours, &ours, &go], &[2]) else { return };
    let runtime = runtime();
    let _inside = runtime.enter();
    let links: Vec<Link> = (0..3).map(|i| place.link(i)).collect();
    let written = runtime.block_on(async {
        place.disks[0].fill_up();
        let start = Instant::now();
        let mut written = 0;
        while place.cluster.member(2).http("/version").is_some() {
            until("a write", async || put(&links[written % 2], written).await).await;
            written += 1;
            assert!(start.elapsed() < 3 * LIMIT, "Go's member does not end");
        }
        until("a write without it", async || put(&links[0], written).await).await;
        written + 1
    });
    remove(&place.filler(0));
    place.cluster.member_mut(2).kill();
    place.cluster.member_mut(2).start_again();
    runtime.block_on(agree(&links, written as i64));
}

/// Only the raft log showed that the alarms were for the disks, so they stayed once a raft snapshot had covered them.
#[test]
fn disk_alarms_end_after_a_restart_with_space_even_if_a_member_stays_away() {
    let ours = ours();
    let Some(mut place) = Place::with_flags(&[&ours, &ours, &ours], &[0, 1, 2], &["--snapshot-count=5"])
    else {
        return;
    };
    let runtime = runtime();
    let _inside = runtime.enter();
    runtime.block_on(async {
        // The next segment must be reserved before the disks fill.
        for disk in &place.disks {
            let is_prepared =
                || ["0.tmp", "1.tmp"].iter().any(|it| disk.path().join("member/wal").join(it).exists());
            until("a segment is prepared", async || is_prepared().then_some(()).ok_or(())).await;
            disk.leave(3);
        }
        // About 6 MB fill the disks, but members accept writes until the alarm is raised. All of those must fit later, so
        // only the first 9 MB are large values.
        let mut written = 0;
        until("all raise the alarm", async || {
            // The first member that is full leaves raft, and returns once the others are full too.
            for i in 0..3 {
                let through = place.link(i);
                while written < 90 && put(&through, written).await.is_ok() {
                    written += 1;
                }
                while through.call(pb::PutRequest { key: "small".into(), ..<_>::default() }).await.is_ok() {
                    tokio::time::sleep(PAUSE).await;
                }
            }
            match place.link(0).call(pb::AlarmRequest::default()).await {
                Ok(response) if response.alarms.len() == 3 => Ok(()),
                other => Err(other),
            }
        })
        .await;
        let link = place.link(0);
        let raised_at = link.call(pb::StatusRequest {}).await.expect("status").raft_applied_index;
        for disk in &place.disks {
            until("a raft snapshot covers the alarms", async || {
                // The snapshot waits for the pending batch. This is still too little to end the alarm.
                disk.leave(6);
                let deleted = link.call(pb::DeleteRangeRequest { key: "x".into(), ..<_>::default() }).await;
                let names = std::fs::read_dir(disk.path().join("member/snap")).expect("it exists").flatten();
                let newest = names.filter_map(|it| wal::snap::index_of(it.file_name().to_str()?)).max();
                if newest > Some(raised_at) { Ok(()) } else { Err((newest, deleted)) }
            })
            .await;
        }
    });
    (0..3).for_each(|i| place.cluster.member_mut(i).kill());
    for i in 0..2 {
        place.disks[i].leave(MEGABYTES);
        place.cluster.member_mut(i).launch();
    }
    runtime.block_on(until("writes resume", async || put(&place.link(0), 0).await));
}
