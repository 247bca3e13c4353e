//! What probes, clients and peers see of a member during a repair.

use std::sync::Arc;

use axum::extract::Request;
use axum::response::Response;
use etcdserver::repair::Repair;
use futures_util::FutureExt;
use telemetry::metrics::Page;
use tokio::sync::SetOnce;

use super::Opening;
use super::fetch::{Expected, respond};
use crate::http::waiting::{Pages, Server};
use crate::member::repair::Repairs;
use crate::start::waiting::{Ports, ServerThread};

#[derive(Debug)]
struct Ids {
    cluster: u64,
    member: u64,
}

/// What a repair shares with its HTTP server.
#[derive(Default)]
pub(super) struct Progress {
    /// Unknown until the WAL has been verified.
    ids: SetOnce<Ids>,
    pub(super) expected: Expected,
}

impl Progress {
    pub(super) fn identify(&self, repair: &Repair) {
        let ids = Ids { cluster: repair.cluster_id(), member: repair.member_id() };
        self.ids.set(ids).expect("each repair has its own server");
    }

    /// Waits for the IDs, so that a peer that also needs a repair does not take this member for stopped.
    async fn respond_to_peer(self: Arc<Progress>, request: Request) -> Option<Response> {
        respond(request, self.ids.wait().await.cluster, &self.expected).await
    }

    fn pages(&self, repairs: &Repairs) -> Pages {
        let mut page = Page::default();
        repairs.put_metrics(&mut page, true);
        page.value("etcd_server_has_leader", 0.0);
        let state = repairs
            .delay()
            .map_or_else(|| "it is being replaced".to_owned(), |delay| format!("the repair waits: {delay}"));
        let ids = self.ids.get().map(|ids| [("cluster_id", ids.cluster), ("member_id", ids.member)]);
        Pages {
            reason: "repair",
            message: format!("the database is corrupt or missing, and {state}"),
            status: ids.into_iter().flatten().map(|(name, id)| (name.to_owned(), id.into())).collect(),
            metrics: page.render(),
        }
    }
}

/// Serves all listeners until it is dropped.
pub(super) struct RepairServer {
    pub(super) progress: Arc<Progress>,
    _thread: ServerThread,
}

impl RepairServer {
    pub(super) fn start(opening: &Opening<'_>) -> Result<RepairServer, String> {
        let (config, logger, repairs) =
            (opening.config.clone(), opening.logger.clone(), opening.repairs.clone());
        let progress = Arc::<Progress>::default();
        let (for_pages, for_peers) = (progress.clone(), progress.clone());
        let _thread = Ports::of(opening.listeners)?.spawn(move || Server {
            config,
            logger,
            pages: Box::new(move || for_pages.pages(&repairs)),
            peer: Box::new(move |request| for_peers.clone().respond_to_peer(request).boxed_local()),
        })?;
        Ok(RepairServer { progress, _thread })
    }
}
