//! The background tasks that run on the main thread, also while the member is not ready.

use std::sync::Arc;

use crate::chores;
use crate::member::handle::Shared;
use crate::member::{autopilot, corruption, disk_health, forward, room, versions};

pub(super) fn spawn(shared: &Arc<Shared>) {
    tokio::task::spawn_local(chores::purge::run(shared.clone()));
    tokio::task::spawn_local(chores::compact(shared.clone()));
    tokio::task::spawn_local(chores::watch_files(shared.clone()));
    tokio::task::spawn_local(chores::recorder::run(shared.clone()));
    tokio::task::spawn_local(chores::follow_memory(shared.clone()));
    tokio::task::spawn_local(chores::advance_ticks(shared.clone()));
    tokio::task::spawn_local(versions::watch(shared.clone()));
    tokio::task::spawn_local(versions::end_downgrade(shared.clone()));
    tokio::task::spawn_local(disk_health::log_hangs(shared.clone()));
    tokio::task::spawn_local(room::watch(shared.clone()));
    tokio::task::spawn_local(corruption::check_periodically(shared.clone()));
    tokio::task::spawn_local(corruption::check_compactions(shared.clone()));
    tokio::task::spawn_local(autopilot::promote(shared.clone()));
    tokio::task::spawn_local(forward::run(shared.clone()));
}
