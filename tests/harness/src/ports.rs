//! Loopback ports for servers under test.
//!
//! A port that is free when asked for can be gone before the server binds it: another test process may take it, or
//! the system may give it to an outgoing connection. So ports come from below the range that the system gives to
//! those, and a process takes them in blocks, each guarded by a lock on a file for as long as the process lives.

use std::collections::{BTreeSet, VecDeque};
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
static BLOCKS_TAKEN: Mutex<Blocks> = Mutex::new(Blocks { locks: Vec::new(), free: VecDeque::new() });

struct Blocks {
    /// The locked files. They stay open as long as the process lives, and the system unlocks them however it
    /// ends.
    locks: Vec<File>,
    /// The ports of the last block that have not been returned yet.
    free: VecDeque<u16>,
}

/// A loopback port that nobody listens on, and that no other test process gets while this one lives.
///
/// Panics when all blocks are taken: 200 test processes at a time, or one that asks for 20,000 ports.
pub fn free_port() -> u16 {
    let mut blocks = BLOCKS_TAKEN.lock().unwrap_or_else(PoisonError::into_inner);
    loop {
        if let Some(port) = blocks.free.pop_front() {
            return port;
        }
        let (lock, first) = take_block();
        blocks.locks.push(lock);
        // A program that is not a test may listen there. Listing the sockets is too slow to repeat for each port.
        let taken = listening_ports();
        blocks.free.extend((first..first + BLOCK).filter(|port| !taken.contains(port)));
    }
}

/// The ports that have a listener, as the kernel lists them. Testing a port by binding it is not safe: a process that
/// another thread forks at that moment inherits the socket, and may still hold it when the server binds the port.
fn listening_ports() -> BTreeSet<u16> {
    // Threads in other network namespaces share the block, so these are the tables of the process. The second needs IPv6.
    let tables = ["/proc/self/net/tcp", "/proc/self/net/tcp6"]
        .map(|table| std::fs::read_to_string(table).unwrap_or_default());
    let port = |line: &str| match line.split_whitespace().take(4).collect::<Vec<_>>()[..] {
        [_, local, _, "0A"] => u16::from_str_radix(local.rsplit_once(':')?.1, 16).ok(),
        _ => None,
    };
    tables.iter().flat_map(|table| table.lines()).filter_map(port).collect()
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
        assert!(listening_ports().contains(&port));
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
