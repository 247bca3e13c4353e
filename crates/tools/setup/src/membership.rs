//! Reads and changes the membership as the user `root`, for the commands that move or retire this host.

use std::time::{Duration, Instant};

use api::ErrorCode;
use api::etcdserverpb as pb;
use client::{Client, Config, Context};
use doctor::{Departure, GlobalFlags, MemberId, Monitor, Verdict};
use futures_util::FutureExt;
use futures_util::future::select_ok;

use crate::checks::Checks;
use crate::cluster::{Cluster, Dialer, Member, root_config};
use crate::host::State;
use crate::{Error, Host, Identity, Result};

const TIMEOUT: Duration = Duration::from_secs(8);
pub(crate) const PAUSE: Duration = Duration::from_millis(500);
/// One check may meet a member that is briefly behind.
const CHECKS: usize = 3;

/// A cluster that had quorum a moment ago.
pub(crate) struct Membership {
    /// From a linearizable read.
    pub(crate) cluster: Cluster,
    client: Client,
}

fn context() -> Context {
    Context::timeout(TIMEOUT)
}

fn failed(action: &'static str) -> impl Fn(client::Error) -> Error {
    move |error| Error::Request { action, reason: error.to_string() }
}

/// The ID of the member that serves clients on this host, if one does.
pub(crate) async fn serving_id(host: &Host, identity: &Identity) -> Option<u64> {
    crate::install::check_unused(&identity.data_dir).err()?;
    let client = Client::connect(root_config(host, vec![identity.client_url()])).await.ok()?;
    Some(client.call(pb::StatusRequest {}, context()).await.ok()?.header?.member_id)
}

impl Membership {
    /// The endpoints come from a peer port, which the members of a former cluster with the same CA reject.
    pub(crate) async fn read(host: &Host, dialer: &Dialer, state: &State) -> Result<Membership> {
        let known = dialer.cluster(state).await?;
        let config = root_config(host, known.endpoints());
        let (client, failed) = (Client::connect(config).await, failed("read the member list"));
        let client = client.map_err(&failed)?;
        let read = async |endpoint: String| {
            let client = client.only(&endpoint)?;
            let list = client.call(pb::MemberListRequest { linearizable: true }, context()).await?;
            match list.header.is_some_and(|header| header.cluster_id == known.id) {
                true => Ok((client, list.members)),
                false => Err(client::Error::Config(format!("{endpoint} belongs to another cluster"))),
            }
        };
        // A client has at least one endpoint.
        let reads = known.endpoints().into_iter().map(|endpoint| read(endpoint).boxed_local());
        let ((client, members), _) = select_ok(reads).await.map_err(&failed)?;
        let member = |it: pb::Member| Member {
            id: it.id,
            name: it.name,
            peer_urls: it.peer_ur_ls,
            client_urls: it.client_ur_ls,
            is_learner: it.is_learner,
        };
        Ok(Membership {
            cluster: Cluster { id: known.id, members: members.into_iter().map(member).collect() },
            client,
        })
    }

    /// This host's member, unless it has been removed. `serving` is the result of [`serving_id`].
    pub(crate) async fn own(
        &self,
        dialer: &Dialer,
        identity: &Identity,
        serving: Option<u64>,
    ) -> Option<&Member> {
        if let Some(id) = serving {
            return self.cluster.members.iter().find(|member| member.id == id);
        }
        // Another host may have taken over the address of a removed member.
        let (url, is_stopped) =
            (identity.peer_url(), crate::install::check_unused(&identity.data_dir).is_ok());
        let is_taken = is_stopped && dialer.cluster_at(&url).await.is_ok();
        self.cluster.member_at(&url).filter(|_| !is_taken)
    }

    /// Requires that the other members can do without this one.
    pub(crate) async fn check(&self, id: u64, departure: Departure, checks: &Checks) -> Result<Verdict> {
        let config = Config { endpoints: self.cluster.endpoints(), ..self.client.config().clone() };
        let flags = &GlobalFlags::default();
        let monitor = Monitor::new(doctor::Options {
            config: &config,
            http_endpoints: &[],
            hash_timeout: TIMEOUT,
            flags,
        });
        let monitor = monitor.map_err(|error| Error::Needed { reasons: error.to_string() })?;
        let mut reasons = String::new();
        for _ in 0..CHECKS {
            match monitor.judge(&MemberId(id).to_string(), departure).await {
                Ok(verdict) if verdict.obstacles.is_empty() => {
                    verdict.unchecked.iter().for_each(|check| checks.add(check.clone()));
                    return Ok(verdict);
                }
                Ok(verdict) => reasons = verdict.obstacles.join("; "),
                Err(error) => reasons = error.to_string(),
            }
        }
        Err(Error::Needed { reasons })
    }

    pub(crate) async fn set_peer_urls(&self, id: u64, peer_ur_ls: Vec<String>) -> Result<()> {
        let result = self.client.call(pb::MemberUpdateRequest { id, peer_ur_ls }, context()).await;
        result.map(drop).map_err(failed("change the member's peer URL"))
    }

    pub(crate) async fn move_leader(&self, from: &Identity, to: MemberId) -> Result<()> {
        let transfer = async {
            self.client
                .only(&from.client_url())?
                .call(pb::MoveLeaderRequest { target_id: to.0 }, context())
                .await
        };
        match transfer.await {
            Err(error) if !error.is(ErrorCode::NotLeader) => Err(failed("hand over the leadership")(error)),
            _ => Ok(()),
        }
    }

    /// Removes a member through the endpoint of another. That one rejects it while it has just connected to its peers.
    pub(crate) async fn remove(&self, id: u64, through: &str, timeout: Duration) -> Result<()> {
        let (start, failed) = (Instant::now(), failed("remove the member"));
        let client = self.client.only(through).map_err(&failed)?;
        loop {
            match client.call(pb::MemberRemoveRequest { id }, context()).await {
                Ok(_) => break,
                Err(error) if error.is(ErrorCode::MemberNotFound) => break,
                Err(error) if error.is(ErrorCode::Unhealthy) && start.elapsed() < timeout => {
                    tokio::time::sleep(PAUSE).await;
                }
                Err(error) => return Err(failed(error)),
            }
        }
        // A further entry makes the commit of the removal durable, so the others no longer need this member after a crash.
        client.call(pb::AlarmRequest::default(), context()).await.map(drop).map_err(&failed)
    }
}
