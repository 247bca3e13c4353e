//! What a host does to a process: signals, limits, stalled readers, hung files and failed sockets.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use harness::{
    Authority, Killed, LOOPBACK, Member, Options, PATIENCE, Process, free_port, lone_member, ours, run,
};
use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open};
use tempfile::{TempDir, tempdir};

const UNUSED_SIGNALS: &str = "USR1 USR2 ALRM XCPU XFSZ VTALRM PROF IO PWR PIPE 35 64";

fn member(flags: &[&str]) -> (TempDir, Member) {
    let dir = tempdir().unwrap();
    let options = Options { flags: owned(flags), ..Options::default() };
    let member = Member::start(&ours(), &dir.path().join("data"), options);
    (dir, member)
}

fn owned(words: &[&str]) -> Vec<String> {
    words.iter().map(ToString::to_string).collect()
}

fn url() -> String {
    format!("http://127.0.0.1:{}", free_port())
}

fn etcdctl(endpoint: &str, arguments: &[&str]) -> harness::Output {
    run(
        &ours().etcdctl,
        &[&["--endpoints", endpoint, "--dial-timeout=30s", "--command-timeout=30s"], arguments].concat(),
    )
}

fn send(signals: &str, pid: u32) {
    run(Path::new("sh"), &["-ec", &format!("for name in {signals}; do kill -$name {pid}; done")]).ok();
}

#[track_caller]
fn wait_for<T>(mut poll: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + PATIENCE;
    loop {
        if let Some(value) = poll() {
            return value;
        }
        assert!(Instant::now() < deadline, "timed out");
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// The reader and the writer of a stream whose buffer is full of newlines.
fn full_stream() -> (UnixStream, UnixStream) {
    let (reader, mut writer) = UnixStream::pair().unwrap();
    reader.set_read_timeout(Some(PATIENCE)).unwrap();
    writer.set_nonblocking(true).unwrap();
    while writer.write(&[b'\n'; 1024]).is_ok() {}
    writer.set_nonblocking(false).unwrap();
    (reader, writer)
}

fn start_logging_to(stream: UnixStream, arguments: &[String]) -> Killed {
    Killed(Command::new(ours().etcd).args(arguments).stderr(OwnedFd::from(stream)).spawn().unwrap())
}

#[test]
fn members_and_proxies_serve_and_exit_while_nobody_reads_their_log() {
    let (dir, client) = (tempdir().unwrap(), url());
    let (_reader, writer) = full_stream();
    let start = |arguments: &[String]| start_logging_to(writer.try_clone().unwrap(), arguments);
    let mut failing = start(&lone_member(Path::new("/dev/null/data"), &url(), &url()));
    let mut member = start(&lone_member(dir.path(), &client, &url()));
    wait_for(|| (etcdctl(&client, &["put", "k", "v"]).code == 0).then_some(()));
    etcdctl(&client, &["compact", "2", "--physical"]).ok();
    for kind in ["gateway", "grpc-proxy"] {
        let address = format!("127.0.0.1:{}", free_port());
        let proxy = start(&owned(&[kind, "start", "--endpoints", &client, "--listen-addr", &address]));
        wait_for(|| std::net::TcpStream::connect(&address).ok());
        send(UNUSED_SIGNALS, proxy.0.id());
        etcdctl(&address, &["put", "k", kind]).ok();
    }
    send("TERM", member.0.id());
    assert_eq!((member.wait(), failing.wait()), (Some(0), Some(1)));
}

#[test]
fn a_log_reader_that_resumes_gets_the_first_and_the_last_message() {
    let (dir, client) = (tempdir().unwrap(), url());
    let (mut reader, writer) = full_stream();
    writer.set_nonblocking(true).unwrap();
    let member = start_logging_to(writer, &lone_member(dir.path(), &client, &url()));
    wait_for(|| (etcdctl(&client, &["put", "k", "v"]).code == 0).then_some(()));
    let log = std::thread::spawn(move || std::io::read_to_string(&mut reader).unwrap());
    send("TERM", member.0.id());
    let log = harness::joined(log, "the log reader");
    assert!(log.contains("Running: ") && log.contains("closed etcd server"), "{}", log.trim());
}

#[test]
fn log_messages_that_cannot_be_written_are_counted() {
    let (_dir, member) = member(&["--log-outputs=/dev/full"]);
    let is_counted =
        |line: &str| line.strip_prefix("mainstay_log_dropped_total ").is_some_and(|count| count != "0");
    wait_for(|| member.http("/metrics").filter(|(_, page)| page.lines().any(is_counted)));
}

#[test]
fn a_member_ignores_unused_signals_and_stops_although_its_parent_blocked_sigterm() {
    let (dir, client) = (tempdir().unwrap(), url());
    let mut arguments = owned(&["--block-signal=TERM", ours().etcd.to_str().unwrap()]);
    arguments.extend(lone_member(&dir.path().join("data"), &client, &url()));
    let mut member = Process::start(Path::new("env"), &arguments, &dir.path().join("log"));
    member.wait_for("ready to serve client requests", PATIENCE);
    send(UNUSED_SIGNALS, member.pid());
    etcdctl(&client, &["put", "k", "v"]).ok();
    send("TERM", member.pid());
    assert_eq!(member.wait(PATIENCE), 0);
}

#[test]
fn etcdctl_ignores_unused_signals_and_its_child_gets_the_defaults() {
    let (_dir, member) = member(&[]);
    let parent =
        r#"ulimit -Sn 200; exec env --ignore-signal=CHLD "$0" --endpoints "$1" lock l -- sh -c "$2""#;
    let child =
        format!("for name in {UNUSED_SIGNALS}; do kill -$name $PPID; done; ulimit -Sn; kill -USR1 $$");
    let output =
        run(Path::new("sh"), &["-c", parent, ours().etcdctl.to_str().unwrap(), &member.endpoint(), &child]);
    assert!(output.stdout == "200\n" && output.stderr.contains("Error: signal: "), "{output:?}");
}

#[test]
fn a_file_size_limit_is_reported_as_an_error() {
    let (dir, member) = member(&[]);
    let [snapshot, restored] =
        ["snapshot", "restored"].map(|name| dir.path().join(name).display().to_string());
    etcdctl(&member.endpoint(), &["snapshot", "save", &snapshot]).ok();
    let script = r#"ulimit -f 1; exec "$0" snapshot restore "$1" --data-dir "$2""#;
    let output = run(
        Path::new("sh"),
        &["-c", script, ours().etcdutl.unwrap().to_str().unwrap(), &snapshot, &restored],
    );
    assert!(output.code > 0 && output.stderr.to_lowercase().contains("file too large"), "{output:?}");
}

#[test]
fn etcdctl_waits_for_non_blocking_streams() {
    let (_dir, member) = member(&[]);
    let start = |verb: &str| {
        let (near, far) = UnixStream::pair().unwrap();
        far.set_nonblocking(true).unwrap();
        let mut command = Command::new(ours().etcdctl);
        command.args([
            "--endpoints",
            &member.endpoint(),
            "--dial-timeout=30s",
            "--command-timeout=30s",
            verb,
            "k",
        ]);
        command.stdin(OwnedFd::from(far.try_clone().unwrap())).stdout(OwnedFd::from(far));
        (near, Killed(command.spawn().unwrap()))
    };
    let value = "v".repeat(1 << 20);
    let (mut stream, mut put) = start("put");
    stream.write_all(value.as_bytes()).unwrap();
    stream.shutdown(std::net::Shutdown::Write).unwrap();
    assert_eq!(put.wait(), Some(0));
    let ((mut stream, mut get), mut printed) = (start("get"), String::new());
    stream.read_to_string(&mut printed).unwrap();
    assert!(get.wait() == Some(0) && printed == format!("k\n{value}\n"));
}

/// A FIFO stands for a certificate on a hung network file system.
#[test]
fn a_hung_certificate_file_delays_only_handshakes() {
    let dir = tempdir().unwrap();
    let authority = Authority::new(dir.path(), "ca");
    let (files, secure) = (authority.sign("server", LOOPBACK), url().replace("http", "https"));
    let mut member = Member::place(&ours(), &dir.path().join("data"), Options::default());
    let listen = format!("--listen-client-urls={},{secure}", member.client_url());
    member.set_flags(owned(&[&listen, "--cert-file", &files.cert, "--key-file", &files.key]));
    member.start_again();
    fs::remove_file(&files.cert).unwrap();
    run(Path::new("mkfifo"), &[&files.cert]).ok();
    let mut client = Command::new(ours().etcdctl);
    client.args(["--endpoints", &secure, "--cacert", &authority.cert(), "--dial-timeout=60s", "watch", "k"]);
    let _client = Killed(client.stderr(Stdio::null()).spawn().unwrap());
    // This succeeds once the member has opened the FIFO.
    let _writer =
        wait_for(|| File::options().write(true).custom_flags(libc::O_NONBLOCK).open(&files.cert).ok());
    etcdctl(&member.endpoint(), &["put", "k", "v"]).ok();
    let mut scrape = harness::connect(member.client_url().trim_start_matches("http://"));
    scrape.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").unwrap();
    assert!(std::io::read_to_string(scrape).unwrap().contains("etcd_server_has_leader 1"));
    assert_eq!(member.stop(), Some(0));
}

/// Makes the socket at this URL stop listening, as `ss --kill` does. Returns false if the test is skipped.
pub(crate) fn break_listener(member: &Member, url: &str) -> bool {
    let pid = Pid::from_raw(member.pid().cast_signed()).unwrap();
    let copy = |fd| pidfd_getfd(pidfd_open(pid, PidfdFlags::empty())?, fd, PidfdGetfdFlags::empty());
    if let Err(error) = copy(0) {
        harness::skip(&format!("pidfd_getfd is not available: {error}"));
        return false;
    }
    let address = url.trim_start_matches("http://").parse().ok();
    let mut sockets = (3..256).filter_map(|fd| copy(fd).ok()).map(socket2::Socket::from);
    let listener = sockets.find(|socket| {
        socket.is_listener().unwrap_or(false) && socket.local_addr().unwrap().as_socket() == address
    });
    listener.unwrap().shutdown(std::net::Shutdown::Both).unwrap();
    true
}

#[test]
fn a_member_exits_when_a_listener_fails() {
    for url_of in [Member::client_url, Member::peer_url] {
        let (_dir, mut member) = member(&[]);
        if !break_listener(&member, &url_of(&member)) {
            return;
        }
        assert_eq!(member.wait(PATIENCE), Some(1));
        assert!(member.log().contains("listener failed"));
    }
}

/// Upstream exits instead.
#[test]
fn a_failed_purge_is_logged_and_loses_nothing() {
    let (_dir, mut member) = member(&["--snapshot-count=1", "--max-snapshots=1"]);
    wait_for(|| {
        etcdctl(&member.endpoint(), &["put", "k", "v"]).ok();
        member.log().contains("saved snapshot").then_some(())
    });
    member.stop();
    // Not even root can unlink a directory.
    fs::create_dir(member.data_dir().join(format!("member/snap/{0:016x}-{0:016x}.snap", 0))).unwrap();
    member.start_again();
    wait_for(|| member.log().contains("failed to purge files").then_some(()));
    assert_eq!(etcdctl(&member.endpoint(), &["put", "k", "w", "--prev-kv"]).ok(), "OK\nk\nv\n");
}

/// Kubespray runs this before it restarts a member of 3.5 (`roles/etcd/handlers/backup.yml`).
#[test]
fn only_a_v2_backup_accepts_a_running_member() {
    let ((_dir, member), target, binary) =
        (member(&["--emulated-version=3.5"]), tempdir().unwrap(), ours().etcdctl);
    let [binary, from, to] = [&binary, member.data_dir(), target.path()].map(|path| path.to_str().unwrap());
    let backup = |api: &str, flags: &[&str]| {
        run(
            Path::new("env"),
            &[&[api, binary, "backup", "--data-dir", from, "--backup-dir", to], flags].concat(),
        )
    };
    for output in [backup("ETCDCTL_API=3", &[]), backup("ETCDCTL_API=2", &["--with-v3"])] {
        assert!(output.code == 1 && output.stderr.contains("a running member"), "{output:?}");
    }
    let output = backup("ETCDCTL_API=2", &[]);
    assert!(output.code == 0 && output.stderr.contains("its database is not copied"), "{output:?}");
    assert_eq!(fs::read_dir(target.path().join("member/wal")).unwrap().count(), 1);
    assert!(!target.path().join("member/snap/db").exists());
}
