//! A separate loopback network, for tests that need etcd's default ports.

use std::fs::{File, TryLockError};
use std::net::TcpListener;
use std::time::{Duration, Instant};

/// etcd's default ports.
const DEFAULT_PORTS: [u16; 2] = [2379, 2380];
/// How long to wait for these ports if a separate network is not permitted.
const PORTS_WAIT: Duration = Duration::from_secs(120);
/// How long other tests may use them before this one.
const TURN_WAIT: Duration = Duration::from_secs(600);
/// Pause between two looks.
const LOOK: Duration = Duration::from_millis(200);

/// Runs `work` on a thread with its own network namespace, which the processes that it starts share. If the
/// system does not permit that, the default ports of the machine are used, by one test at a time.
///
/// If the ports are taken, prints that the test is skipped and returns `None`. In CI (`CI=true`) it panics.
pub fn with_default_ports<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    let thread = std::thread::spawn(move || {
        if own_network() {
            return Some(work());
        }
        let lock = ports_of_the_machine()?;
        let result = work();
        drop(lock);
        Some(result)
    });
    match thread.join() {
        Ok(result) => result,
        Err(panic) => std::panic::resume_unwind(panic),
    }
}

/// Reserves the default ports of the machine for as long as the file is open.
fn ports_of_the_machine() -> Option<File> {
    let path = std::env::temp_dir().join("etcd-default-ports.lock");
    let lock = File::create(path).expect("the folder for temporary files is writable");
    let started = Instant::now();
    while let Err(error) = lock.try_lock() {
        let can_wait = matches!(error, TryLockError::WouldBlock) && started.elapsed() < TURN_WAIT;
        assert!(can_wait, "ports {DEFAULT_PORTS:?} cannot be reserved: {error}");
        std::thread::sleep(LOOK);
    }
    let started = Instant::now();
    while started.elapsed() < PORTS_WAIT {
        if DEFAULT_PORTS.iter().all(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok()) {
            return Some(lock);
        }
        std::thread::sleep(LOOK);
    }
    crate::skip(&format!("ports {DEFAULT_PORTS:?} are taken, and a network namespace is not permitted"));
    None
}

/// Moves this thread to a new network namespace in which loopback is up.
#[allow(unsafe_code, reason = "std knows no namespaces")]
pub(crate) fn own_network() -> bool {
    // SAFETY: unshare(2) takes plain numbers; it changes this thread only, which ends with the work.
    if unsafe { libc::unshare(libc::CLONE_NEWNET) } != 0 {
        return false;
    }
    // SAFETY: an all-zero ifreq is a valid value of it.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    for (to, from) in request.ifr_name.iter_mut().zip(b"lo") {
        *to = (*from).cast_signed();
    }
    request.ifr_ifru.ifru_flags = (libc::IFF_UP | libc::IFF_RUNNING) as libc::c_short;
    // SAFETY: the socket is closed below, and the request outlives the call that reads it.
    let set = unsafe {
        let socket = libc::socket(libc::AF_INET, libc::SOCK_DGRAM | libc::SOCK_CLOEXEC, 0);
        let set = libc::ioctl(socket, libc::SIOCSIFFLAGS, &raw const request);
        libc::close(socket);
        set
    };
    assert_eq!(set, 0, "who may make a network may switch its loopback on");
    true
}
