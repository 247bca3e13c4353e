//! What the remedies of `etcdctl doctor`, `etcdutl check` and `etcdutl repair` must agree on.

use std::time::{SystemTime, UNIX_EPOCH};

use crate::text::date_and_time;

/// The value of `--bump-revision` for a rebuilt cluster. Lost members may have issued revisions that no survivor
/// knows, and Kubernetes caches rely on revisions never being reused. etcd's disaster recovery guide suggests this
/// number, which covers more than a week of writes at 1,500 per second.
pub const REVISION_BUMP: &str = "1000000000";

/// A time in UTC for use in a name, such as `20260131T120000Z`.
#[must_use]
pub fn timestamp(time: SystemTime) -> String {
    let seconds = time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    date_and_time(seconds).replace(['-', ':'], "") + "Z"
}

/// What is appended to the name of a directory that is moved aside at this time.
#[must_use]
pub fn set_aside_suffix(time: SystemTime) -> String {
    format!(".before-repair-{}", timestamp(time))
}
