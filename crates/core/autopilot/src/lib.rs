//! Membership without an operator: joining, rejoining after data loss, promotion, and the bootstrap guard.
//!
//! Invariants:
//! 1. A member without usable data never starts under an id that may have voted or acknowledged entries. It uses a
//!    new id that was added for a request of this very process, an id that an operator added and nobody has
//!    published, or its initial id while no initial member has seen an election.
//! 2. A request names the exact id that it replaces, so a late or repeated request cannot remove a newer member.
//! 3. Files are moved aside only after a member with quorum has confirmed that it would accept the replacement.
//! 4. Only entries that upstream etcd knows enter the raft log. What has to be remembered is encoded in member ids.
//! 5. A rejoin keeps the member's role: a learner that an operator added is never promoted.
//!
//! What it must not know: sockets, threads, clocks, flags.
//!
//! Reading order: `protocol.rs` (what members exchange), `admission.rs` (the member that has no data),
//! `sponsor.rs` (the member that admits it), `promotion.rs`, `record.rs` (what survives a restart), `wait.rs`,
//! `initial_auth.rs`.

mod admission;
mod initial_auth;
mod promotion;
mod protocol;
mod record;
mod sponsor;
mod wait;

pub use admission::{Admission, Policy, Step};
pub use etcdserver::membership::join_id as id;
pub use initial_auth::bootstrap_with_root;
pub use promotion::Promotion;
pub use protocol::{Accepted, Peer, Refusal, Request, Responder, Stage, Status, View};
pub use record::{Directory, Record};
pub use sponsor::{Changes, Limits, Sponsor};
pub use wait::Wait;

#[cfg(test)]
mod tests;
