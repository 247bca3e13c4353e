//! `setup leave`, and what keeps a removed host from joining again.
//!
//! Invariants:
//! 1. The service is stopped only after the cluster has confirmed that this host is not a member.
//! 2. A member with an empty `ETCD_JOIN` cannot add itself, even after its data has been deleted.

use std::time::Duration;

use doctor::Departure;
use futures_util::future::join_all;

use crate::checks::Checks;
use crate::cluster::Dialer;
use crate::files::{self, shown};
use crate::host::{CA_KEY, MEMBER_PEM, ROOT_PEM, Stage, State};
use crate::install::check_unused;
use crate::membership::{Membership, serving_id};
use crate::rotate::elsewhere;
use crate::{Error, Host, Result, progress, service};

/// How a command changes the membership.
#[derive(Clone, Copy, Debug)]
pub struct Execution {
    /// Whether to stop after the checks.
    pub is_dry_run: bool,
    /// How long to wait for the cluster.
    pub timeout: Duration,
}

/// Removes this host's member and disables its services, or completes an earlier attempt. Returns what remains.
pub async fn leave(host: &Host, execution: Execution) -> Result<String> {
    let (_lock, mut state) = host.open_at(&[Stage::Complete, Stage::Left])?;
    let checks = Checks::default();
    if state.stage != Stage::Left {
        remove_member(host, &mut state, execution, &checks).await?;
    }
    if execution.is_dry_run {
        return Ok(checks.dry_run());
    }
    host.set_join_urls(&[])?;
    state.stage = Stage::Left;
    host.save(&state)?;
    let services = if state.has_service {
        service::disable()?;
        "etcd.service and etcd-certs.timer are stopped and disabled."
    } else {
        "Stop its process for good if that is still running, and stop renewing its certificates."
    };
    // During a rotation, `start` would hand out the CA that this host may already have.
    let rotation = if elsewhere::is_open(host, &state.cluster).await? {
        format!(
            "the CA must be replaced.\nA rotation is in progress, and this host may have its CA. First finish it on every \
             remaining host:\n  {}\nThen start another on one of them",
            host.remote_command("certs rotate-ca finish"),
        )
    } else {
        "rotate the CA on a remaining host".to_owned()
    };
    Ok(format!(
        "Member {} has left the cluster. {services}\n\nNothing was deleted. These secrets remain on the disk:\n{}\
         So do any invitations, backups and client keys that you have stored here.\n\n{}\n\
         Next, remove {} from the endpoints of clients, load balancers and monitoring. Unless this disk will be \
         destroyed, {rotation}:\n  {}\n",
        state.identity.name,
        secrets(host, &state)?,
        Dialer::of(host).tolerance(&state.cluster).await,
        state.identity.address,
        host.remote_command("certs rotate-ca start --output new.ca"),
    ))
}

async fn remove_member(host: &Host, state: &mut State, execution: Execution, checks: &Checks) -> Result<()> {
    let (dialer, identity) = (Dialer::of(host), &state.identity);
    let membership = Membership::read(host, &dialer, state)
        .await
        .map_err(|cause| Error::NoMemberList { cause: cause.into() })?;
    let serving = serving_id(host, identity).await;
    let Some(own) = membership.own(&dialer, identity, serving).await else {
        // A member that is running, but cannot be identified, may be joining or be listed at another address.
        if serving.is_none() {
            check_unused(&identity.data_dir)?;
        }
        progress(&format!("The cluster no longer has this host's member at {}.", identity.peer_url()));
        state.cluster = membership.cluster;
        return Ok(());
    };
    if membership.cluster.voters().all(|voter| voter.id == own.id) {
        return Err(Error::LastVoter);
    }
    let verdict = membership.check(own.id, Departure::Removal, checks).await?;
    let (successor, endpoint) = verdict.successors.first().ok_or(Error::LastVoter)?;
    if execution.is_dry_run {
        return Ok(());
    }
    checks.report();
    if verdict.is_leader {
        membership.move_leader(identity, *successor).await?;
        progress(&format!("Handed the leadership over to member {successor}."));
    }
    membership.remove(own.id, endpoint, execution.timeout).await?;
    state.cluster = membership.cluster.clone();
    state.cluster.members.retain(|member| member.id != own.id);
    Ok(())
}

fn secrets(host: &Host, state: &State) -> Result<String> {
    let mut secrets = vec![
        (host.path(CA_KEY), "the CA key, which can issue any certificate"),
        (host.path(ROOT_PEM), "the key of the user root"),
        (host.path(MEMBER_PEM), "the key of a member"),
        (state.identity.data_dir.clone(), "the cluster's keys, values and users"),
    ];
    let dirs = [host.path(CA_KEY), state.identity.data_dir.clone()];
    for dir in dirs.iter().filter_map(|path| path.parent()) {
        let earlier = files::list(dir)?.into_iter().filter(|path| crate::install::is_set_aside(path));
        secrets.extend(earlier.map(|path| (path, "the files of an earlier setup")));
    }
    let existing = secrets.iter().filter(|(path, _)| path.exists());
    Ok(existing.map(|(path, what)| format!("  {}: {what}\n", shown(path))).collect())
}

/// Runs before each start. Without data, a member cannot know that it has been removed, and would join as a new one.
/// One that the cluster still lists has only lost its data, and may replace itself. Returns whether it was removed.
pub(crate) async fn block_if_removed(host: &Host, state: &State) -> Result<bool> {
    let (own, urls) = (state.identity.peer_url(), state.cluster.peer_urls());
    // Autopilot removes the old member just before it adds the new one.
    let is_rejoining = files::exists(&state.identity.data_dir.join("member/mainstay/rejoin"))?;
    if !urls.contains(&own) || state.identity.has_data()? || is_rejoining {
        return Ok(false);
    }
    let dialer = Dialer::of(host);
    let others: Vec<&String> = urls.iter().filter(|url| **url != own).collect();
    let results = join_all(others.iter().map(|url| dialer.cluster_at(url))).await;
    let responses = others.into_iter().zip(results).filter_map(|(url, result)| Some((url, result.ok()?)));
    let responses: Vec<_> = responses.filter(|(_, view)| view.id == state.cluster.id).collect();
    // A member that has been removed itself may still run, with an outdated list.
    let is_member = |url: &str| responses.iter().all(|(_, view)| view.member_at(url).is_some());
    let views: Vec<_> = responses.iter().filter(|(url, _)| is_member(url)).map(|(_, view)| view).collect();
    match views.iter().find(|view| view.member_at(&own).is_some()) {
        Some(view) if host.is_join_blocked()? => host.set_join_urls(&view.peer_urls()).map(|()| false),
        None if !views.is_empty() => host.set_join_urls(&[]).map(|()| true),
        _ => Ok(false),
    }
}
