//! Loopback ports for servers under test.
//!
//! A port that is free when asked for can be gone before the server binds it: another test process may take it, or
//! the system may give it to an outgoing connection. So ports come from below the range that the system gives to
//! those, and a process takes them in blocks, each guarded by a lock on a file for as long as the process lives.

use std::fs::{File, Permissions, TryLockError};
use std::os::unix::fs::PermissionsExt;
use std::sync::{Mutex, PoisonError};

/// The first port of the first block. Linux uses ports from 32,768 on for outgoing connections.
const FIRST: u16 = 12_000;
/// Ports of one block.
const BLOCK: u16 = 100;
/// The number of blocks.
const BLOCKS: u16 = 200;

const _: () = assert!(FIRST + BLOCK * BLOCKS <= 32_768);

/// The blocks of this process.
static BLOCKS_TAKEN: Mutex<Blocks> = Mutex::new(Blocks { locks: Vec::new(), next: 0, end: 0 });

struct Blocks {
    /// The locked files. They stay open as long as the process lives, and the system unlocks them however it
    /// ends.
    locks: Vec<File>,
    next: u16,
    end: u16,
}

/// A loopback port that nobody listens on, and that no other test process gets while this one lives.
///
/// Panics when all blocks are taken: 200 test processes at a time, or one that asks for 20,000 ports.
pub fn free_port() -> u16 {
    let mut blocks = BLOCKS_TAKEN.lock().unwrap_or_else(PoisonError::into_inner);
    loop {
        if blocks.next == blocks.end {
            let (lock, first) = take_block();
            blocks.locks.push(lock);
            (blocks.next, blocks.end) = (first, first + BLOCK);
        }
        let port = blocks.next;
        blocks.next += 1;
        // A program that is not a test may listen there.
        if !is_taken(port) {
            return port;
        }
    }
}

/// Whether somebody listens on a port, as the kernel lists it. A listener of our own would tell too, but a program
/// that another thread starts at that moment gets a copy of it. On a busy machine it still has that when the server
/// wants the port.
fn is_taken(port: u16) -> bool {
    let end = format!(":{port:04X}");
    ["/proc/thread-self/net/tcp", "/proc/thread-self/net/tcp6"].iter().any(|table| {
        // The second one is only there with IPv6.
        let table = std::fs::read_to_string(table).unwrap_or_default();
        table.lines().any(|line| {
            let row: Vec<&str> = line.split_whitespace().take(4).collect();
            matches!(row[..], [_, local, _, "0A"] if local.ends_with(&end))
        })
    })
}

fn take_block() -> (File, u16) {
    let folder = std::env::temp_dir().join("etcd-test-ports");
    std::fs::create_dir_all(&folder).expect("the folder for temporary files is writable");
    // All users share the ports, and so the locks. Only the directory's owner can open it to the others.
    let _not_the_owner = std::fs::set_permissions(&folder, Permissions::from_mode(0o1777));
    // Processes that start together begin at different blocks.
    let start = (std::process::id() % u32::from(BLOCKS)) as u16;
    for number in (start..BLOCKS).chain(0..start) {
        let path = folder.join(number.to_string());
        // Another user's file cannot be written, but it can be locked.
        let lock = File::create(&path)
            .or_else(|_| File::open(&path))
            .expect("the folder for temporary files is writable");
        match lock.try_lock() {
            Ok(()) => return (lock, FIRST + BLOCK * number),
            Err(TryLockError::WouldBlock) => {}
            Err(TryLockError::Error(error)) => panic!("a file cannot be locked: {error}"),
        }
    }
    panic!("no ports are left: {BLOCKS} blocks are taken");
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn a_port_on_which_somebody_listens_is_taken() {
        let port = free_port();
        let _listener = TcpListener::bind(("127.0.0.1", port)).expect("it is free");
        assert!(is_taken(port));
    }

    #[test]
    fn ports_are_given_out_once_and_below_those_of_outgoing_connections() {
        let mut ports: Vec<u16> = (0..250).map(|_| free_port()).collect();
        assert!(ports.iter().all(|port| (FIRST..32_768).contains(port)));
        ports.sort_unstable();
        ports.dedup();
        assert_eq!(ports.len(), 250);
    }

    #[test]
    fn a_block_has_one_owner() {
        let (first, a) = take_block();
        let (_second, b) = take_block();
        assert_ne!(a, b);
        drop(first);
    }
}
