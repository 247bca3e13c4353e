//! The routes of autopilot on the peer port. Without `--autopilot` they do not exist, as in upstream etcd.

use std::time::Duration;

use autopilot::{Accepted, Refusal, Status, View};
use axum::extract::Request;
use axum::http::{Method, StatusCode};
use axum::response::Response;

use super::peer::{Remote, whole};
use super::{json, not_allowed, not_found, text, unless_get};
use crate::member::autopilot::{Step, admit};
use crate::member::handle::Shared;

const BODY_MAX: usize = 64 << 10;
/// How long the member thread may take to report its term.
const TERM_TIMEOUT: Duration = Duration::from_secs(1);

/// The status of a waiting or running member as a response.
pub(crate) fn status_response(status: &Status) -> Response {
    json(serde_json::to_string(status).expect("a status has only numbers and strings"))
}

pub(super) async fn status(shared: &Shared, request: Request) -> Response {
    if !shared.config.autopilot.is_enabled {
        return not_found();
    }
    if let Some(rejection) = unless_get(&request) {
        return rejection;
    }
    // The published term may lag behind a vote.
    let Ok(Ok(raft)) = tokio::time::timeout(TERM_TIMEOUT, shared.raft_status()).await else {
        return text(StatusCode::SERVICE_UNAVAILABLE, "the member is busy or stopping\n");
    };
    let store = shared.published.load().store.clone();
    let has_snapshot =
        store.view.revision() > 1 || shared.snapshot_recorded.load(std::sync::atomic::Ordering::Acquire) > 0;
    status_response(&Status::Running(View::of(&store.cluster, raft.term, has_snapshot)))
}

pub(super) async fn join(shared: &Shared, request: Request) -> Response {
    if !shared.config.autopilot.is_enabled {
        return not_found();
    }
    if request.method() != Method::POST {
        return not_allowed("POST");
    }
    let remote = request.extensions().get::<Remote>().cloned();
    let is_permitted =
        shared.config.autopilot.allow_insecure || remote.as_ref().is_some_and(|remote| remote.is_verified);
    let decision = if is_permitted { decide(shared, request).await } else { Err(Refusal::Unauthenticated) };
    let refusal = match decision {
        Ok(accepted) => {
            return json(serde_json::to_string(&accepted).expect("it has only numbers and strings"));
        }
        Err(refusal) => refusal,
    };
    let address = remote.map_or_else(String::new, |remote| remote.address.to_string());
    let mut fields = vec![("remote-addr", address.into()), ("reason", refusal.to_string().into())];
    fields.extend(refusal.error().map(|error| ("error", error.into())));
    shared.autopilot.record(Step::Rejected, &fields);
    let mut response = json(serde_json::to_string(&refusal).expect("a refusal has only strings"));
    *response.status_mut() = match refusal {
        Refusal::Unauthenticated => StatusCode::FORBIDDEN,
        Refusal::Malformed => StatusCode::BAD_REQUEST,
        _ => StatusCode::CONFLICT,
    };
    response
}

async fn decide(shared: &Shared, request: Request) -> Result<Accepted, Refusal> {
    let body = whole(request.into_body(), BODY_MAX).await.ok_or(Refusal::Malformed)?;
    let request: autopilot::Request = serde_json::from_slice(&body).map_err(|_| Refusal::Malformed)?;
    admit(shared, request).await
}
