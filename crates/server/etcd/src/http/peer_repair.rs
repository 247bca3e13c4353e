//! `/mainstay/repair` on the peer port of a running member: its health, and requests for its database.

use std::sync::Arc;

use api::ids::hex;
use axum::extract::Request;
use axum::http::{Method, StatusCode};
use axum::response::Response;
use etcdserver::repair::decision::{Action, Occasion, decide};
use rafthttp::repair::{DATABASE_HEADER, DISABLED_HEADER, Declined, POSITION_HEADER, Ticket, push};

use super::peer::with_cluster;
use super::{not_allowed, set, text};
use crate::member::handle::Shared;
use crate::member::repair::{self, Step};

pub(super) async fn answer(shared: &Arc<Shared>, request: Request) -> Response {
    let (method, ticket) = (request.method().clone(), Ticket::of(request.headers()));
    let response = match (method, ticket) {
        (Method::GET, _) => {
            let report = repair::report(shared).await;
            let mut response = text(StatusCode::OK, format!("{}\n", report.health.name()));
            set(&mut response, DATABASE_HEADER, &serde_json::json!(report.database).to_string());
            if let Some(position) = report.position {
                set(&mut response, POSITION_HEADER, &position.to_string());
            }
            if !report.can_send {
                set(&mut response, DISABLED_HEADER, "true");
            }
            response
        }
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

/// Begins to send the database. That needs no quorum, because a database holds only committed entries, and the receiver
/// keeps its WAL.
async fn accept(shared: &Arc<Shared>, ticket: Ticket) -> Result<(), Declined> {
    match decide(&repair::evidence(shared, Occasion::Requested)) {
        Action::Send => {}
        Action::Wait(delay) => {
            // The requester has found no member that contradicts this one.
            shared.supervision.compare_soon.notify_one();
            return Err(Declined::Unavailable(delay.to_string()));
        }
        _ => return Err(Declined::Unsupported),
    }
    let turn = shared.repairs.sending.clone().try_acquire_owned().map_err(|_| Declined::Busy)?;
    let is_current = repair::is_current(shared).await;
    let cluster = shared.published.load().store.cluster.clone();
    let urls = match cluster.member(ticket.member_id).filter(|member| member.id != shared.member_id) {
        Some(member) => member.peer_urls.clone(),
        None if is_current || cluster.is_removed(ticket.member_id) => return Err(Declined::NotAMember),
        None => {
            return Err(Declined::Unavailable(
                "it has no quorum, and does not know the requester".to_owned(),
            ));
        }
    };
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
