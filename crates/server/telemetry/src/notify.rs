//! Tells systemd, or another program that has started the process, that the member serves.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use crate::logging::Logger;
use gotext::os_words;

const READY: &[u8] = b"READY=1";
/// The last extension must also cover opening the database.
const EXTEND_TIMEOUT: &[u8] = b"EXTEND_TIMEOUT_USEC=120000000";
const EXTEND_INTERVAL: Duration = Duration::from_secs(10);

/// Sends the message to the socket that `NOTIFY_SOCKET` names, if it names one.
pub fn say_ready(logger: &Logger) {
    logger.info("notifying init daemon", &[]);
    let socket = std::env::var_os("NOTIFY_SOCKET").unwrap_or_default();
    send_ready(socket, logger);
}

fn send_ready(socket: OsString, logger: &Logger) {
    if send(&socket, READY, WhenFull::Fail).is_ok() {
        return log_ready(logger, Ok(()));
    }
    // The receiver may be busy. It must get the message, but the caller's event loop cannot wait for that.
    let for_thread = logger.clone();
    let retry = move || log_ready(&for_thread, send(&socket, READY, WhenFull::Wait));
    if let Err(error) = std::thread::Builder::new().name("notify".into()).spawn(retry) {
        log_ready(logger, Err(format!("cannot start a thread: {error}")));
    }
}

fn log_ready(logger: &Logger, result: Result<(), String>) {
    match result {
        Ok(()) => logger.info("successfully notified init daemon", &[]),
        Err(error) => logger.error("failed to notify systemd for readiness", &[("error", error.into())]),
    }
}

/// What to do if the receiver's queue is full.
#[derive(Clone, Copy, PartialEq, Eq)]
enum WhenFull {
    Wait,
    Fail,
}

/// Runs `work`, during which systemd does not time out the start. See sd_notify(3).
pub async fn extending_start_timeout<T>(logger: &Logger, work: impl Future<Output = T>) -> T {
    let (socket, mut work) = (std::env::var_os("NOTIFY_SOCKET").unwrap_or_default(), std::pin::pin!(work));
    loop {
        if let Err(error) = send(&socket, EXTEND_TIMEOUT, WhenFull::Fail) {
            logger.warn("failed to extend systemd's start timeout", &[("error", error.into())]);
        }
        if let Ok(output) = tokio::time::timeout(EXTEND_INTERVAL, &mut work).await {
            return output;
        }
    }
}

/// Sends the message to a socket. With an empty name nothing is sent. The error is Go's text.
fn send(name: &OsStr, message: &[u8], when_full: WhenFull) -> Result<(), String> {
    if name.is_empty() {
        return Ok(());
    }
    let sent = address(name).and_then(|address| {
        let socket = UnixDatagram::unbound()?;
        socket.set_nonblocking(when_full == WhenFull::Fail)?;
        socket.connect_addr(&address)?;
        socket.send(message)
    });
    sent.map(drop).map_err(|error| {
        // The name may be too long, or contain a zero byte.
        let is_bad = error.kind() == io::ErrorKind::InvalidInput;
        let why = if is_bad { "invalid argument".to_owned() } else { os_words(&error) };
        format!("dial unixgram {}: connect: {why}", name.display())
    })
}

/// A name that begins with `@` is an abstract socket, which is not a file.
fn address(name: &OsStr) -> io::Result<SocketAddr> {
    match name.as_bytes() {
        [b'@', name @ ..] => SocketAddr::from_abstract_name(name),
        _ => SocketAddr::from_pathname(name),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What a socket at `address` receives when the message is sent to `name`.
    fn told(address: &SocketAddr, name: &str) -> Vec<u8> {
        let socket = UnixDatagram::bind_addr(address).unwrap();
        send(OsStr::new(name), READY, WhenFull::Fail).unwrap();
        let mut bytes = [0; 64];
        let len = socket.recv(&mut bytes).unwrap();
        bytes[..len].to_vec()
    }

    #[test]
    fn the_message_reaches_files_and_abstract_sockets() {
        let scratch = tempfile::tempdir().unwrap();
        let path = scratch.path().join("notify");
        let address = SocketAddr::from_pathname(&path).unwrap();
        assert_eq!(told(&address, path.to_str().unwrap()), READY);
        let name = format!("mainstay/{}", std::process::id());
        let address = SocketAddr::from_abstract_name(&name).unwrap();
        assert_eq!(told(&address, &format!("@{name}")), READY);
    }

    #[test]
    fn an_empty_name_is_ignored_and_a_missing_socket_is_named() {
        assert_eq!(send(OsStr::new(""), READY, WhenFull::Fail), Ok(()));
        let why = |name: &str| send(OsStr::new(name), READY, WhenFull::Fail).unwrap_err();
        assert_eq!(why("/none/x"), "dial unixgram /none/x: connect: no such file or directory");
        assert_eq!(why("@none/x"), "dial unixgram @none/x: connect: connection refused");
        let long = "x".repeat(200);
        assert_eq!(why(&long), format!("dial unixgram {long}: connect: invalid argument"));
    }

    #[test]
    fn a_busy_receiver_gets_the_message_without_blocking_the_sender() {
        let scratch = tempfile::tempdir().unwrap();
        let path = scratch.path().join("notify").into_os_string();
        let socket = UnixDatagram::bind(&path).unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        let queued = (0..100_000).take_while(|_| send(&path, b"x", WhenFull::Fail).is_ok()).count();
        send_ready(path, &Logger::silent());
        let mut message = [0; READY.len()];
        for _ in 0..=queued {
            socket.recv(&mut message).unwrap();
        }
        assert_eq!(message, READY);
    }
}
