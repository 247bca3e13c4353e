//! The cases `WA-*` of watches, on Go etcd and on ours. One script may cover several numbers where they share a stream.
//!
//! Reading order: `create.rs` (requests and their answers), `events.rs` (what arrives, and how it is cut), `past.rs`
//! (compaction and restarts), `progress.rs`, `random.rs` (whatever the table does not think of).

mod create;
mod events;
mod past;
mod progress;
mod random;

use parity::semantics::{Suite, covers};

const SEVERAL: &str = "in maintenance/followers.rs, on three members";

const RIGHTS: &str = "in auth/rights.rs, with users";

/// Cases that this suite leaves out, with the reason.
const NOT_HERE: &[(&str, &str)] = &[
    ("WA-054", SEVERAL),
    ("WA-055", SEVERAL),
    ("WA-056", SEVERAL),
    ("WA-057", RIGHTS),
    ("WA-058", RIGHTS),
    ("WA-059", RIGHTS),
    ("WA-060", RIGHTS),
    ("WA-061", RIGHTS),
    ("WA-062", RIGHTS),
    ("WA-063", RIGHTS),
    ("WA-064", RIGHTS),
    ("WA-065", RIGHTS),
    ("WA-068", "in maintenance/several.rs, on a learner"),
    ("WA-069", SEVERAL),
];

fn suite() -> Suite {
    let mut groups = progress::groups();
    groups.extend(events::groups());
    groups.extend(create::groups());
    groups.extend(past::groups());
    Suite::new("watch", groups)
}

#[test]
fn the_table_is_covered() {
    covers(&suite(), include_str!("../../cases/watch.txt"), NOT_HERE);
}

#[test]
fn watch() {
    suite().run();
}
