//! Problems of a member's machine and network.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use harness::{Options, Process, ours};

use super::fixture::{Fixture, NO_FLAGS, eventually, wrapped};
use super::skip;

/// A single member whose server is started through `wrapper`.
fn start_wrapped(wrapper: &str) -> Fixture {
    let mut fixture = Fixture::place(&ours(), 1, None);
    let binaries = wrapped(fixture.scratch(), wrapper);
    fixture.members[0].swap(&binaries, Options::default());
    fixture.launch_all(&[])
}

fn restart_unwrapped(fixture: &mut Fixture) {
    fixture.members[0].kill();
    fixture.members[0].swap(&ours(), Options::default());
    fixture.restart(0, NO_FLAGS);
}

pub(crate) fn wrong_clock_and_few_file_descriptors() {
    // faketime starts the server as a child, which has to exit with it.
    let mut fixture =
        start_wrapped("env FAKETIME_DONT_FAKE_MONOTONIC=1 faketime -m -f +5m setpriv --pdeathsig KILL");
    let finding = fixture.only(&["clock", "alone"]).says("ahead of");
    fixture.resolve_with(&finding, 0, restart_unwrapped);

    let _leaked: Vec<TcpStream> = (0..200).map(|_| harness::connect(fixture.members[0].endpoint())).collect();
    let pid = fixture.members[0].pid();
    fixture.doctor();
    let open = std::fs::read_dir(format!("/proc/{pid}/fd")).expect("the member runs").count();
    fixture.shell(&format!("prlimit --pid={pid} --nofile={}", open + 30)).ok();
    let finding = fixture.only(&["files", "alone"]);
    fixture.resolve_with(&finding, 0, restart_unwrapped);
    fixture.assert_clean();
}

/// After a first start under `sudo`, `member/mainstay` stayed root's, and all was well. Here the roles are reversed: the
/// member runs as root, but without the capability to ignore permissions.
pub(crate) fn files_of_another_user() {
    let mut fixture = start_wrapped("setpriv --bounding-set=-dac_override,-dac_read_search");
    for files in ["mainstay", "mainstay/flight-recorder"] {
        fixture.assert_clean();
        fixture.members[0].stop();
        if fixture.shell(&format!("chown -R 65534 \"m0's data\"/member/{files}")).code != 0 {
            harness::skip("giving files to another user requires root");
            return skip(&["permissions"]);
        }
        fixture.restart(0, NO_FLAGS);
        let finding = fixture.only(&["permissions", "alone"]).about("m0");
        fixture.resolve(&finding.says(&format!("member/{files},")), 0);
    }
}

pub(crate) fn slow_disk() {
    // With -D the server, not strace, is the child of this process.
    let delay = "-e trace=fdatasync -e inject=fdatasync:delay_exit=600000:when=20..22";
    let mut fixture = start_wrapped(&format!("strace -D -f --seccomp-bpf -o /dev/null {delay}"));
    assert!(fixture.fill(0, 0..110, 1));
    let finding = fixture.finding("slow-disk").says("WAL syncs");
    fixture.resolve_with(&finding, 0, restart_unwrapped);
}

/// No sync of the member returns until the result is dropped. `None` if this user cannot trace it.
pub(crate) fn hang_disk(fixture: &Fixture, i: usize) -> Option<Process> {
    let options = "-f -o /dev/null -e trace=fsync,fdatasync -e inject=fsync,fdatasync:delay_enter=600s";
    let script = format!("exec strace -p {} {options}", fixture.members[i].pid());
    let log = fixture.scratch().join(format!("strace-{i}"));
    let strace = Process::start("sh".as_ref(), &["-c".to_owned(), script], &log);
    let first =
        eventually(|| Some(strace.log()).filter(|log| log.contains('\n')).ok_or("strace prints".into()));
    if !first.contains(" attached") {
        harness::skip(&format!("attaching to a member requires strace and root: {first}"));
        return None;
    }
    Some(strace)
}

/// A member waited for its sync forever, so only SIGKILL ended it.
#[test]
fn sigterm_ends_a_member_whose_disk_hangs() {
    let mut fixture = Fixture::start(1, &[]);
    let Some(hung) = hang_disk(&fixture, 0) else { return };
    assert_ne!(fixture.shell(&format!("{} put key value --command-timeout=1s", fixture.etcdctl)).code, 0);
    assert_eq!(fixture.shell(&format!("kill {}", fixture.members[0].pid())).code, 0);
    let is_logged = || fixture.members[0].log().contains("the shutdown has not finished in time");
    eventually(|| is_logged().then_some(()).ok_or_else(|| fixture.members[0].log()));
    // The kernel reports the exit to the tracer first.
    drop(hung);
    assert_eq!(fixture.members[0].wait(harness::PATIENCE), Some(1));
    fixture.restart(0, super::fixture::NO_FLAGS);
    fixture.check_writes();
}

/// An idle cluster whose disks had all hung was reported as "all is well".
pub(crate) fn hung_disks() {
    let mut fixture = Fixture::start(3, &[]);
    fixture.move_leader(0);
    let mut hung = vec![hang_disk(&fixture, 1)];
    if hung[0].is_none() {
        return skip(&["disk-hung"]);
    }
    let finding = fixture.assert_tools_agree("disk-hung", 2).about("m1");
    hung.extend([0, 2].map(|i| hang_disk(&fixture, i)));
    let first = fixture.doctor().json;
    assert!(first["health"]["state"] == "error" && first["health"]["available_voters"] == 0, "{first}");
    fixture.resolve_with(&finding, 0, |_| hung.clear());
}

/// Forwards connections to `target`, and delays each response by the current number of milliseconds.
fn delaying_proxy(target: String, delay: Arc<AtomicU64>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let address = listener.local_addr().expect("it is bound").to_string();
    let copy = |mut from: TcpStream, mut to: TcpStream, delay: Arc<AtomicU64>| {
        std::thread::spawn(move || {
            let mut buffer = vec![0; 1 << 20];
            while let Ok(length @ 1..) = from.read(&mut buffer) {
                std::thread::sleep(Duration::from_millis(delay.load(Ordering::Relaxed)));
                if to.write_all(&buffer[..length]).is_err() {
                    break;
                }
            }
            let _already_closed = to.shutdown(Shutdown::Both);
        });
    };
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let server = harness::connect(target.as_str());
            let clone = |stream: &TcpStream| stream.try_clone().expect("a socket can be shared");
            copy(clone(&client), clone(&server), Arc::default());
            copy(server, client, Arc::clone(&delay));
        }
    });
    address
}

pub(crate) fn slow_network() {
    let mut fixture = Fixture::start(1, &[]);
    let delay = Arc::new(AtomicU64::new(250));
    let proxy = delaying_proxy(fixture.members[0].endpoint(), Arc::clone(&delay));
    fixture.etcdctl = format!("etcdctl --endpoints={proxy}");
    let finding = fixture.finding("slow").says("network latency");
    fixture.resolve_with(&finding, 0, |_| delay.store(0, Ordering::Relaxed));
}

pub(crate) fn frequent_elections() {
    let mut fixture = Fixture::start(3, &[]);
    [0, 1, 2, 0, 1].into_iter().for_each(|i| fixture.move_leader(i));
    let finding = fixture.finding("elections").says("--election-timeout=2000").explains("leader");
    fixture.resolve(&finding, 1);
    fixture.assert_clean();
}
