//! `/mainstay/repair` on the peer port of a running member: its health, and requests for its database.

use std::sync::Arc;

use api::ids::hex;
use axum::extract::Request;
use axum::http::{Method, StatusCode};
use axum::response::Response;
use etcdserver::repair::quarantine::{Health, is_deadlocked};
use rafthttp::repair::{Declined, Ticket, push};

use super::peer::with_cluster;
use super::{not_allowed, text};
use crate::member::handle::Shared;
use crate::member::repair::{self, Step};

pub(super) async fn answer(shared: &Arc<Shared>, request: Request) -> Response {
    let (method, ticket) = (request.method().clone(), Ticket::of(request.headers()));
    let response = match (method, ticket) {
        (Method::GET, _) => text(StatusCode::OK, format!("{}\n", health(shared).await.name())),
        (Method::POST, Some(ticket)) if ticket.cluster_id == shared.cluster_id => {
            match accept(shared, ticket).await {
                Ok(()) => text(StatusCode::ACCEPTED, ""),
                Err(declined) => text(declined.status(), format!("{declined}\n")),
            }
        }
        (Method::POST, Some(_)) => text(StatusCode::PRECONDITION_FAILED, "cluster ID mismatch\n"),
        (Method::POST, None) => {
            text(StatusCode::BAD_REQUEST, "the request lacks a cluster id, member id or token\n")
        }
        _ => not_allowed("GET, POST"),
    };
    with_cluster(shared, response)
}

/// A member is healthy only if it can serve a linearizable read.
async fn health(shared: &Shared) -> Health {
    if repair::health(shared) == Health::Healthy && shared.read_index().await.is_err() {
        return Health::Unhealthy;
    }
    repair::health(shared)
}

/// Completes when this member may send its database. The requesting member takes no part in raft, so a successful read
/// index shows that the others form a quorum. It also makes the membership and the database current.
async fn await_quorum_or_deadlock(shared: &Shared) -> Result<(), Declined> {
    let deadlock = async {
        let peers = repair::poll_peers(shared).await;
        is_deadlocked(&shared.published.load().store.cluster, &peers)
    };
    tokio::select! {
        read = shared.read_index() => {
            read.map(drop).map_err(|status| Declined::Unavailable(format!("no quorum: {}", status.message)))
        }
        true = deadlock => Ok(()),
    }
}

/// Begins to send the database.
async fn accept(shared: &Arc<Shared>, ticket: Ticket) -> Result<(), Declined> {
    if !shared.config.raw.is_on("auto-repair") {
        return Err(Declined::Unsupported);
    }
    let turn = shared.repairs.sending.clone().try_acquire_owned().map_err(|_| Declined::Busy)?;
    if repair::finding(shared).is_some() {
        return Err(Declined::Unavailable("its database is corrupt too".to_owned()));
    }
    await_quorum_or_deadlock(shared).await?;
    let member = shared.published.load().store.cluster.member(ticket.member_id).cloned();
    let urls = member.filter(|member| member.id != shared.member_id).ok_or(Declined::NotAMember)?.peer_urls;
    let shared = shared.clone();
    tokio::spawn(async move {
        let to = ("remote-peer-id", hex(ticket.member_id).to_string().into());
        match send(&shared, ticket, &urls).await {
            Ok(bytes) => shared.repairs.record(Step::Sent, &[to, ("bytes", bytes.into())]),
            Err(error) => {
                shared
                    .logger
                    .warn("failed to send the database to repair a peer", &[to, ("error", error.into())]);
            }
        }
        drop(turn);
    });
    Ok(())
}

/// Returns the size of the database.
async fn send(shared: &Shared, ticket: Ticket, urls: &[String]) -> Result<u64, String> {
    let stopped = |_| "the member is stopping".to_owned();
    let database =
        shared.commit_now().await.map_err(stopped)?.map_err(|status| status.message.into_owned())?;
    // Read after the database, so that every entry in it was committed in this term or an earlier one.
    let term = shared.raft_status().await.map_err(stopped)?.term;
    let mut sent = Err("the member has no peer URL".to_owned());
    for url in urls {
        sent = push(shared.transport.dialer(), url, ticket, term, database.clone()).await;
        if sent.is_ok() {
            break;
        }
    }
    sent.map(|()| database.stream_len())
}
