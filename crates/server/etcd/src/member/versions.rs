//! The leader learns the server versions of all members, because the cluster version follows the lowest one.

use std::sync::Arc;
use std::time::{Duration, Instant};

use api::membershippb as mpb;
use api::version::{Minor, Version};
use etcdserver::apply::policy::field;
use etcdserver::limits::VERSION_CHECK_NS;
use etcdserver::member::Input;
use prost::Message;
use rafthttp::call;
use telemetry::logging::Logger;
use tokio::task::JoinSet;

use crate::mail::MemberInput;
use crate::member::handle::Shared;

/// Longest wait for the answer of one member.
const ANSWER_WAIT: Duration = Duration::from_secs(3);
/// How long a new cluster waits for members that are still starting before it settles for the oldest cluster
/// version, and how often it asks them in the meantime.
const FOUNDING_WAIT: Duration = Duration::from_secs(1);
const FOUNDING_POLL: Duration = Duration::from_millis(100);

/// The server version of every member, by id; `None` if a member does not report one. Must run on a
/// `LocalSet`.
async fn of_all(shared: &Arc<Shared>) -> Vec<(u64, Option<Version>)> {
    let cluster = shared.published.load().store.cluster.clone();
    let mut asked = JoinSet::new();
    for member in cluster.members().cloned() {
        let shared = shared.clone();
        asked.spawn_local(async move {
            if member.id == shared.member_id {
                return (member.id, Some(shared.core.version));
            }
            let mut last = String::new();
            for url in &member.peer_urls {
                match call::get_version(shared.transport.dialer(), url, ANSWER_WAIT).await {
                    Ok(versions) => return (member.id, versions.server.parse().ok()),
                    Err(why) => {
                        last = why.to_string();
                        say_unreachable(&shared.logger, member.id, url, &last);
                    }
                }
            }
            let remote = ("remote-member-id", api::ids::hex(member.id).to_string().into());
            shared.logger.warn("failed to get version", &[remote, ("error", last.into())]);
            (member.id, None)
        });
    }
    let mut versions = Vec::new();
    while let Some(version) = asked.join_next().await {
        versions.extend(version);
    }
    versions
}

fn say_unreachable(logger: &Logger, id: u64, url: &str, why: &str) {
    logger.warn(
        "failed to reach the peer URL",
        &[
            ("address", format!("{url}/version").into()),
            ("remote-member-id", api::ids::hex(id).to_string().into()),
            ("error", why.into()),
        ],
    );
}

fn lowest(versions: &[(u64, Option<Version>)]) -> Option<Version> {
    versions.iter().map(|(_, version)| *version).min().flatten()
}

/// The members with a newer release than this one.
fn newer(versions: &[(u64, Option<Version>)], own: Version) -> Vec<(u64, Version)> {
    versions.iter().filter_map(|(id, version)| Some((*id, version.filter(|it| *it > own)?))).collect()
}

fn say_newer(logger: &Logger, own: Version, id: u64, version: Version) {
    logger.warn(
        "leader found higher-versioned member",
        &[
            ("local-member-version", own.to_string().into()),
            ("remote-member-id", api::ids::hex(id).to_string().into()),
            ("remote-member-version", version.to_string().into()),
        ],
    );
}

/// A member that does not run the target version of a downgrade, if there is one, with its version if that is
/// known.
fn not_down(versions: &[(u64, Option<Version>)], target: Minor) -> Option<(u64, Option<Version>)> {
    versions.iter().copied().find(|(_, version)| version.map(Version::minor) != Some(target))
}

fn say_not_down(logger: &Logger, id: u64, version: Version, target: Minor) {
    logger.warn(
        "remotes server has mismatching etcd version",
        &[
            ("remote-member-id", api::ids::hex(id).to_string().into()),
            ("current-server-version", version.minor().cluster().to_string().into()),
            ("target-version", target.cluster().to_string().into()),
        ],
    );
}

/// Asks for the versions of all members while this one leads: at once when it becomes the leader, and then
/// every few seconds.
pub(crate) async fn watch(shared: Arc<Shared>) {
    loop {
        tokio::select! {
            () = tokio::time::sleep(Duration::from_nanos(VERSION_CHECK_NS)) => {}
            () = shared.versions_wanted.notified() => {}
        }
        let state = shared.published.load_full();
        if !state.role.is_leader || state.store.cluster.members().len() <= 1 {
            continue;
        }
        let start = Instant::now();
        let mut versions = of_all(&shared).await;
        while lowest(&versions).is_none()
            && state.store.cluster.version().is_none()
            && start.elapsed() < FOUNDING_WAIT
        {
            tokio::time::sleep(FOUNDING_POLL).await;
            versions = of_all(&shared).await;
        }
        let own = shared.core.version;
        for (id, version) in newer(&versions, own) {
            say_newer(&shared.logger, own, id, version);
        }
        shared.member.push(MemberInput::Member(Input::LowestServer(lowest(&versions))));
    }
}

/// Ends a downgrade once all servers run the target version.
pub(crate) async fn end_downgrade(shared: Arc<Shared>) {
    let interval = shared.config.special.downgrade_check;
    if interval.is_zero() {
        return;
    }
    loop {
        tokio::time::sleep(interval).await;
        let state = shared.published.load_full();
        let Some(target) = state.store.cluster.downgrade().target_minor().filter(|_| state.role.is_leader)
        else {
            continue;
        };
        let versions = of_all(&shared).await;
        if let Some((id, version)) = not_down(&versions, target) {
            if let Some(version) = version {
                say_not_down(&shared.logger, id, version, target);
            }
            continue;
        }
        let body = mpb::DowngradeInfoSetRequest { enabled: false, ver: String::new() }.encode_to_vec();
        match shared.propose(field::DOWNGRADE_INFO_SET, body.into()).await {
            Ok(_) => {
                let target = target.cluster().to_string();
                shared.logger.info("the cluster has been downgraded", &[("cluster-version", target.into())]);
            }
            Err(status) => {
                let error = status.message.into_owned();
                shared.logger.warn("failed to cancel downgrade", &[("error", error.into())]);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_unknown_version_makes_the_lowest_unknown() {
        let version = |text: &str| text.parse::<Version>().ok();
        assert_eq!(lowest(&[(1, version("3.7.4")), (2, version("3.6.17"))]), version("3.6.17"));
        assert_eq!(lowest(&[(1, version("3.7.4")), (2, None)]), None);
    }

    #[test]
    fn members_with_another_version_than_expected_are_found() {
        let version = |text: &str| text.parse::<Version>().unwrap();
        let versions = [(1, Some(version("3.6.17"))), (2, Some(version("3.7.4"))), (3, None)];
        assert_eq!(newer(&versions, version("3.7.3")), [(2, version("3.7.4"))]);
        assert!(newer(&versions, version("3.7.4")).is_empty());
        assert_eq!(not_down(&versions, Minor::new(3, 6)), Some(versions[1]));
        assert_eq!(not_down(&versions[2..], Minor::new(3, 6)), Some((3, None)));
        assert_eq!(not_down(&versions[..1], Minor::new(3, 6)), None);
    }
}
