//! How a checker reports a finding: a panic with a payload. So it ends a run from any depth, like an
//! assertion of the product.

use std::fmt;

/// The checkers. Each has a name and an exit code; docs/internals/simulator.md lists them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Checker {
    /// All members apply the same entries.
    Agreement,
    /// Hashes are equal at equal revisions, and the state is that of the model.
    Hash,
    /// Answers are those of a pure model, in an order that real time permits.
    Linearizability,
    /// Watchers see every event once, in order.
    Watch,
    /// What was promised to be durable before a crash is there after it.
    Durability,
    /// Leases end in time, and not before.
    Lease,
    /// No request passes without the permissions that it needs.
    Auth,
    /// Every crash image is valid, and recovery gives the replayed state.
    Recovery,
    /// The members bucket, `.snap` files and raft agree on the members.
    Membership,
    /// After all faults have ended, the cluster makes progress.
    Liveness,
    /// An assertion of the product failed, or one of its processes ended without a planned fault.
    Product,
    /// A run that did too little to count.
    Floor,
    /// A full disk stops only its own member, while a quorum has room.
    Room,
    /// Members free space by themselves, but clear no operator's alarm and compact no more than they may.
    Space,
    /// No member takes part after forgetting, and only members that have lost their data are replaced.
    Autopilot,
    /// No member discards the last copy of a write, acknowledges without its files, or stays without a reason.
    Supervisor,
}

impl Checker {
    /// All of them.
    pub const ALL: [Checker; 16] = [
        Checker::Agreement,
        Checker::Hash,
        Checker::Linearizability,
        Checker::Watch,
        Checker::Durability,
        Checker::Lease,
        Checker::Auth,
        Checker::Recovery,
        Checker::Membership,
        Checker::Liveness,
        Checker::Product,
        Checker::Floor,
        Checker::Room,
        Checker::Space,
        Checker::Autopilot,
        Checker::Supervisor,
    ];

    /// The exit code of the process if this checker found something.
    pub fn exit_code(self) -> u8 {
        11 + self as u8
    }
}

impl fmt::Display for Checker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Checker::Agreement => "agreement",
            Checker::Hash => "hash",
            Checker::Linearizability => "linearizability",
            Checker::Watch => "watch",
            Checker::Durability => "durability",
            Checker::Lease => "lease",
            Checker::Auth => "auth",
            Checker::Autopilot => "autopilot",
            Checker::Recovery => "recovery",
            Checker::Membership => "membership",
            Checker::Liveness => "liveness",
            Checker::Product => "product",
            Checker::Floor => "floor",
            Checker::Room => "room",
            Checker::Space => "space",
            Checker::Supervisor => "supervisor",
        })
    }
}

/// What was found.
#[derive(Clone, Debug)]
pub struct Failure {
    /// The checker that found it.
    pub checker: Checker,
    /// What is wrong.
    pub text: String,
}

/// Ends the run.
pub(crate) fn fail(checker: Checker, text: String) -> ! {
    std::panic::panic_any(Failure { checker, text })
}

/// Ends the run unless the condition holds.
macro_rules! ensure {
    ($holds:expr, $checker:ident, $($text:tt)*) => {
        if !$holds {
            $crate::failure::fail($crate::failure::Checker::$checker, format!($($text)*));
        }
    };
}
pub(crate) use ensure;
