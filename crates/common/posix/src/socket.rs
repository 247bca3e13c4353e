//! What the kernel still holds of a socket's output.
#![allow(unsafe_code, reason = "no crate in use wraps SIOCOUTQ")]

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};

/// The bytes that were written to a TCP socket, and that its peer has not acknowledged.
///
/// # Errors
/// If the socket or a sandbox does not support the request.
pub fn unacknowledged_bytes(socket: BorrowedFd<'_>) -> io::Result<usize> {
    let mut bytes: libc::c_int = 0;
    // SAFETY: The descriptor is open. SIOCOUTQ, which equals TIOCOUTQ, writes one int through the pointer.
    if unsafe { libc::ioctl(socket.as_raw_fd(), libc::TIOCOUTQ, &raw mut bytes) } < 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(usize::try_from(bytes).unwrap_or(0))
}
