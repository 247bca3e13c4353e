//! `setup change-address` and `setup leave`.

use cli::{Command, Exit, Flag, Invocation, Kind, Outcome};
use setup::{AddressChange, Execution};

use super::{CA_KEY, DIR, addresses, host, listen_address, print};

const DRY_RUN: Flag = Flag::switch("dry-run", "run the checks, but change nothing");
const WAIT: Flag = Flag::new(Kind::Duration, "wait", "2m0s", "how long to wait for the cluster");

pub(super) static CHANGE_ADDRESS: Command = Command {
    name: "change-address",
    short: "Move this host's member to another address, or change its extra addresses",
    long: "With --address, it checks that the other members can do without this one, updates the member list, etcd.env and the
certificate, and restarts the member, which keeps its ID and its data. The host must already have the new address.
Without systemd, stop the member first.

Extra addresses, such as a load balancer's name, are only in the certificate. Change them on every host; no restart is needed.",
    examples: "  sudo etcdctl setup change-address --address 10.0.0.13
  sudo etcdctl setup change-address --add-extra-address etcd.example.com",
    flags: &[
        Flag::new(Kind::Texts, "add-extra-address", "", "addresses to add to the certificate"),
        Flag::text("address", "", "new IP address or DNS name at which clients and members reach this host"),
        CA_KEY,
        DIR,
        DRY_RUN,
        Flag::text("listen-address", "", "IP address to listen on (default --address, or all addresses if that is a name)"),
        Flag::new(Kind::Texts, "remove-extra-address", "", "extra addresses to remove from the certificate"),
        WAIT,
    ],
    run: Some(change_address),
    ..Command::EMPTY
};

pub(super) static LEAVE: Command = Command {
    name: "leave",
    short: "Remove this host from its cluster, and disable its services",
    long: "Checks that the other members keep a quorum, hands over the leadership, removes the member, and disables etcd.service
and etcd-certs.timer, so that the host does not join again. It deletes nothing, and lists the secrets that remain on the disk.",
    flags: &[DIR, DRY_RUN, WAIT],
    run: Some(|invocation| print(setup::leave(&host(invocation, 0)?, execution(invocation)))),
    ..Command::EMPTY
};

fn execution(invocation: &Invocation) -> Execution {
    Execution { is_dry_run: invocation.switch(DRY_RUN.name), timeout: invocation.duration(WAIT.name) }
}

fn change_address(invocation: &Invocation) -> Outcome {
    let address = invocation.is_given("address").then(|| invocation.text("address").parse());
    let change = AddressChange {
        address: address.transpose().map_err(Exit::arguments)?,
        listen: listen_address(invocation)?,
        added: addresses(invocation, "add-extra-address")?,
        removed: addresses(invocation, "remove-extra-address")?,
    };
    if change == AddressChange::default() {
        return Err(Exit::arguments(
            "give --address, --listen-address, --add-extra-address or --remove-extra-address",
        ));
    }
    print(setup::change_address(&host(invocation, 0)?, &change, execution(invocation)))
}
