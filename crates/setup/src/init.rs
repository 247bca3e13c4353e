//! `setup init`: creates a CA and a cluster of one member.
//!
//! The command writes the member's first WAL itself. The settings then never permit a bootstrap, and the user `root`
//! never has a password that would have to be stored.

use std::sync::Arc;

use disk::Disk;
use etcdserver::Config;
use etcdserver::bootstrap::check_founding;

use crate::authority::{Authority, validity};
use crate::cluster::{Cluster, Member};
use crate::files::{self, failed, shown};
use crate::host::{Stage, State};
use crate::install::{DRY_RUN, Installer};
use crate::{Error, Host, Identity, Options, Policy, Result, now, service};

/// Sets up the first member of a cluster, or completes an earlier attempt. Returns what to do next.
pub async fn init(host: &Host, options: Options, policy: Policy) -> Result<String> {
    let mut installer = Installer::new(host, options)?;
    let is_dry_run = installer.options().is_dry_run;
    let is_same = |it: &State| it.token.is_some() && it.policy.is_for_kubernetes == policy.is_for_kubernetes;
    let state = if let Some(mut state) = installer.resumable().filter(is_same) {
        if state.stage == Stage::Complete && !state.identity.has_data()? {
            return Err(Error::DataLost { path: shown(&state.identity.data_dir), dir: shown(&host.dir) });
        }
        if is_dry_run {
            return Ok(DRY_RUN.into());
        }
        state.policy = policy;
        installer.resume(&mut state)?;
        state
    } else {
        let authority = new_authority(host, installer.previous.as_ref())?;
        let token = authority.name().to_owned();
        let cluster = first_cluster(&installer.options().identity, &token)?;
        let mut state = State { token: Some(token), ..installer.plan(policy, cluster).await? };
        if is_dry_run {
            return Ok(DRY_RUN.into());
        }
        let certificates = authority.issue_for_host(&state.addresses(), &validity(now(), policy.lifetime))?;
        installer.configure(&mut state, &certificates, Some(&authority))?;
        state
    };
    if !state.identity.has_data()? {
        create_data(&state)?;
    }
    installer.start(state).await
}

/// An existing file at `--ca-key` is used only if an interrupted run has written it.
fn new_authority(host: &Host, previous: Option<&State>) -> Result<Authority> {
    if host.has_external_key() {
        let interrupted = previous.filter(|it| it.stage == Stage::Claimed).and_then(|it| it.token.as_deref());
        match host.read_authority() {
            Ok(authority) if interrupted == Some(authority.name()) => return Ok(authority),
            _ => files::require_absent(&host.ca_key)?,
        }
        if !host.ca_key.parent().is_some_and(std::path::Path::is_dir) {
            return Err(files::malformed(&host.ca_key, "its directory does not exist"));
        }
    }
    Authority::generate(now())
}

fn config(identity: &Identity, token: &str) -> Config {
    Config {
        name: identity.name.clone(),
        data_dir: identity.data_dir.join(format!("setup{}", files::TEMPORARY)),
        initial_cluster: vec![(identity.name.clone(), vec![identity.peer_url()])],
        initial_cluster_token: token.to_owned(),
        advertise_peer_urls: vec![identity.peer_url()],
        ..Config::default()
    }
}

fn first_cluster(identity: &Identity, token: &str) -> Result<Cluster> {
    let ids = check_founding(&config(identity, token))
        .map_err(|error| Error::Bootstrap { reason: error.to_string() })?;
    let member = Member {
        id: ids.local_id,
        name: identity.name.clone(),
        peer_urls: vec![identity.peer_url()],
        client_urls: vec![identity.client_url()],
        is_learner: false,
    };
    Ok(Cluster { id: ids.cluster_id, members: vec![member] })
}

/// Builds the data in a temporary directory, so that it appears complete and with its final owner.
fn create_data(state: &State) -> Result<()> {
    let config = config(&state.identity, state.token.as_deref().unwrap_or_default());
    let (temporary, target) = (&config.data_dir, state.identity.data_dir.join("member"));
    if files::exists(temporary)? {
        std::fs::remove_dir_all(temporary).map_err(failed("remove", temporary))?;
    }
    let disk: Arc<dyn Disk> = Arc::new(disk::os::OsDisk::new());
    // No password matches an empty hash.
    autopilot::bootstrap_with_root(&disk, &config, String::new())
        .map_err(|error| Error::Bootstrap { reason: error.to_string() })?;
    if state.has_service {
        // After a reboot, the service may already be waiting for this data.
        service::stop()?;
        datadir::ownership::set_owner_recursively(&config.member_dir(), service::user()?)
            .map_err(failed("change the owner of", temporary))?;
    }
    if files::exists(&target)? {
        crate::install::move_data(&state.identity.data_dir)?;
    }
    files::rename(&config.member_dir(), &target).map_err(failed("create", &target))?;
    std::fs::remove_dir(temporary).map_err(failed("remove", temporary))
}
