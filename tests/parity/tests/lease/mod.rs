//! The cases `LE-*` of leases, on Go etcd and on ours. One script may cover several numbers where they share data.
//!
//! Reading order: `calls.rs` (requests and their answers), `time.rs` (what happens as time passes), `alarms.rs`.

mod alarms;
mod calls;
mod time;

use parity::semantics::{Suite, covers};

const SEVERAL: &str = "in maintenance/followers.rs, on three members";

const RIGHTS: &str = "in auth/rights.rs, with users";

/// Cases that this suite leaves out, with the reason.
const NOT_HERE: &[(&str, &str)] = &[
    ("LE-031", SEVERAL),
    ("LE-032", SEVERAL),
    ("LE-033", SEVERAL),
    ("LE-034", SEVERAL),
    ("LE-035", SEVERAL),
    ("LE-036", RIGHTS),
    ("LE-037", RIGHTS),
    ("LE-038", RIGHTS),
    ("LE-039", RIGHTS),
    ("LE-044", "takes five minutes and a change of leaders"),
    ("LE-045", SEVERAL),
    ("LE-048", RIGHTS),
];

fn suite() -> Suite {
    let mut groups = time::groups();
    groups.extend(alarms::groups());
    groups.extend(calls::groups());
    Suite::new("lease", groups)
}

#[test]
fn the_table_is_covered() {
    covers(&suite(), include_str!("../../cases/lease.txt"), NOT_HERE);
}

#[test]
fn lease() {
    suite().run();
}
