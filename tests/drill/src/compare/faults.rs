//! Faults of the network and of DNS, and the memory limit. All of them stay within the drill's own namespaces.

use std::collections::BTreeSet;
use std::io;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use harness::{Fabric, Manner, Names, Record};

use crate::machine::host_name;
use crate::plan::Setting;
use crate::verdict::{Check, Checked};
use crate::volume::run;
use crate::world::{SCRATCH, World};

/// The address of the fabric's bridge, where the clients and the DNS server are.
pub(super) const BRIDGE: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 254);
const CGROUPS: &str = "/sys/fs/cgroup";

/// Whom a member cannot reach.
#[derive(Clone, Copy, Debug)]
pub(super) enum Unreachable {
    Peers,
    Everybody,
}

pub(super) struct Network<'a> {
    fabric: &'a Fabric,
    names: Option<Names>,
    throttled: BTreeSet<usize>,
}

fn nft(script: &str) -> io::Result<()> {
    run(Command::new("nft").arg(script))
}

impl<'a> Network<'a> {
    pub(super) fn new(world: &World<'a>) -> Checked<Network<'a>> {
        // Packets are dropped at the bridge, because a sender notices what its own filter drops.
        nft("table bridge drill {
            set Peers { type ipv4_addr; flags timeout; }
            set Everybody { type ipv4_addr; flags timeout; }
            chain loss { type filter hook forward priority 0; }
            chain peers { type filter hook forward priority 0; ip saddr @Peers drop; ip daddr @Peers drop; }
            counter traffic { }
            chain count { type filter hook forward priority 1; counter name traffic; }
            chain sent { type filter hook prerouting priority 0; ip saddr @Everybody drop; }
            chain received { type filter hook postrouting priority 0; ip daddr @Everybody drop; }
        }")
        .or_else(|error| Check::Setup.fail(format!("--compare needs nftables: {error}")))?;
        let names = world.plan.has(Setting::Names).then(|| serve_names(world)).transpose()?;
        Ok(Network { fabric: world.fabric, names, throttled: BTreeSet::new() })
    }

    /// The kernel ends the cut, so its length does not depend on the load of the machine.
    pub(super) fn cut(&self, i: usize, from: Unreachable, time: Duration) -> io::Result<()> {
        // A timeout of 0 would never expire.
        let (address, millis) = (self.fabric.room(i).address(), time.as_millis().max(1));
        nft(&format!("add element bridge drill {from:?} {{ {address} timeout {millis}ms }}"))
    }

    /// The bytes that members have received from each other. The traffic of clients ends at the bridge.
    pub(super) fn peer_bytes() -> io::Result<u64> {
        let output = Command::new("nft").arg("list counter bridge drill traffic").output()?;
        let text = String::from_utf8_lossy(&output.stdout);
        let bytes = text.split_whitespace().skip_while(|word| *word != "bytes").nth(1);
        bytes.and_then(|bytes| bytes.parse().ok()).ok_or_else(|| io::Error::other(format!("nft: {output:?}")))
    }

    pub(super) fn lose_packets(&self, i: usize, percent: u64) -> io::Result<()> {
        let address = self.fabric.room(i).address();
        let rule = |end| {
            format!("add rule bridge drill loss ip {end} {address} numgen random mod 100 < {percent} drop;")
        };
        nft(&["saddr", "daddr"].map(rule).concat())
    }

    pub(super) fn limit_bandwidth(&mut self, i: usize, megabits: u64) -> io::Result<()> {
        self.throttled.insert(i);
        self.tc(i, &format!("qdisc replace dev eth0 root tbf rate {megabits}mbit burst 70k latency 30ms"))
    }

    fn tc(&self, i: usize, line: &str) -> io::Result<()> {
        let mut command = Command::new("tc");
        self.fabric.room(i).run_in(&mut command);
        run(command.args(line.split(' ')))
    }

    pub(super) fn set_dns(&self, manner: Manner) {
        if let Some(names) = &self.names {
            names.behave(manner);
        }
    }

    pub(super) fn heal(&mut self) -> io::Result<()> {
        self.set_dns(Manner::Proper);
        nft("flush chain bridge drill loss")?;
        std::mem::take(&mut self.throttled)
            .into_iter()
            .try_for_each(|i| self.tc(i, "qdisc del dev eth0 root"))
    }
}

fn serve_names(world: &World<'_>) -> Checked<Names> {
    let Some(names) = Names::serve_at(BRIDGE, Path::new(SCRATCH)) else {
        return Check::Setup.fail("cannot mount a private /etc/resolv.conf");
    };
    let records = world.machines.iter().map(|machine| {
        Record::Address(host_name(&machine.name), machine.address.parse().expect("the fabric uses IPv4"))
    });
    names.know(&records.collect::<Vec<_>>());
    Ok(names)
}

/// The limit of each member. A real cgroup would need root, so members read it from a private copy of the cgroup
/// files, and the drill acts as the OOM killer.
pub(super) struct MemoryLimit {
    mebibytes: Option<u64>,
}

impl MemoryLimit {
    pub(super) fn new() -> io::Result<MemoryLimit> {
        run(Command::new("mount").args(["--no-mtab", "-t", "tmpfs", "drill", CGROUPS]))?;
        std::fs::create_dir(Path::new(CGROUPS).join("memory"))?;
        Ok(MemoryLimit { mebibytes: None })
    }

    pub(super) fn set(&mut self, mebibytes: u64) -> io::Result<()> {
        self.mebibytes = Some(mebibytes);
        let write = |file| {
            std::fs::write(Path::new(CGROUPS).join(file), mebibytes.saturating_mul(1 << 20).to_string())
        };
        ["memory.max", "memory/memory.limit_in_bytes"].into_iter().try_for_each(write)
    }

    pub(super) fn is_exceeded_by(&self, pid: u32) -> io::Result<bool> {
        let Some(limit) = self.mebibytes else { return Ok(false) };
        // A process that has exited lacks the line.
        let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
        let used = status.lines().find_map(|line| line.strip_prefix("RssAnon:")?.strip_suffix("kB"));
        Ok(used.and_then(|used| used.trim().parse::<u64>().ok()).is_some_and(|used| used >> 10 > limit))
    }
}
