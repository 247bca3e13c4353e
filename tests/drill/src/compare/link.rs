//! The link between the members and everything that acts as a client. `tests/clients/go/drill/wire.go` carries its packets.
//!
//! The clients have a room of their own, whose route to the members leads through two TUN devices to the bridge. TCP
//! therefore works from end to end, and `etcdctl` and `grpc-proxy` need no special endpoints.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use harness::{Fabric, PATIENCE, Room};

use super::clients::Program;
use super::faults::BRIDGE;
use crate::plan::MACHINES;
use crate::verdict::{Check, Checked};
use crate::volume::run;

const CLIENTS: &str = "10.1.0.1";
/// The addresses of the machines. This route is more specific than that of the room's own cable.
const MEMBERS: &str = "10.0.0.0/28";
/// Other algorithms take the scheduling delays of a busy machine for congestion, and then vary widely in speed.
const CONGESTION_CONTROL: &str = "congctl reno";

#[derive(Clone, Copy, Default)]
pub(super) struct Shape {
    pub(super) round_trip: Duration,
    /// For each direction of each connection. 0 is unlimited.
    pub(super) megabits: u64,
}

pub(super) struct Link {
    wire: Program,
    pub(super) room: Room,
    shape: Shape,
}

fn ip(room: Option<&Room>, line: &str) -> io::Result<()> {
    let mut command = Command::new("ip");
    room.inspect(|room| room.run_in(&mut command));
    run(command.args(line.split(' ')))
}

impl Link {
    pub(super) fn new(program: &Path, fabric: &Fabric) -> Checked<Link> {
        let room = fabric.room(MACHINES).clone();
        let mut command = Command::new(program);
        room.run_in(command.arg("-wire"));
        let link = Link { wire: Program::start(command, "wire.log")?, room, shape: Shape::default() };
        link.await_wire()?;
        let bridge = File::open("/proc/thread-self/ns/net")?;
        let bridge_path = format!("/proc/{}/fd/{}", std::process::id(), bridge.as_raw_fd());
        // The queues hold what is sent while the wire waits for a CPU.
        for line in [
            format!("link set near netns {bridge_path}"),
            "link set far txqueuelen 10000 up".into(),
            format!("address add {CLIENTS} dev far"),
            format!("route add {MEMBERS} dev far src {CLIENTS} {CONGESTION_CONTROL}"),
        ] {
            ip(Some(&link.room), &line)?;
        }
        ip(None, "link set near txqueuelen 10000 up")?;
        ip(None, &format!("route add {CLIENTS} dev near"))?;
        std::fs::write("/proc/sys/net/ipv4/ip_forward", "1")?;
        for i in 0..MACHINES {
            ip(Some(fabric.room(i)), &format!("route add {CLIENTS} via {BRIDGE} {CONGESTION_CONTROL}"))?;
        }
        Ok(link)
    }

    fn await_wire(&self) -> Checked {
        match self.wire.response(PATIENCE)? {
            Some(_) => Ok(()),
            None => Check::Setup.fail("the clients' link does not respond; see wire.log"),
        }
    }

    pub(super) fn change(&mut self, change: impl FnOnce(&mut Shape)) -> Checked {
        change(&mut self.shape);
        self.wire.send(&format!("{} {}", self.shape.round_trip.as_millis(), self.shape.megabits))?;
        self.await_wire()
    }
}
