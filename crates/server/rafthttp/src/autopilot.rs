//! The requests of autopilot. The `autopilot` crate defines what they mean.

use std::time::Duration;

use autopilot::{Accepted, Peer, Refusal, Request, Status, View};
use axum::http::{StatusCode, header};
use telemetry::logging::Logger;
use transport::http::client::Dialer;

use crate::call::{Ask, get_members};

/// Where a member with autopilot reports its [`Status`].
pub const STATUS_PATH: &str = "/mainstay/autopilot";
/// Where it takes a [`Request`].
pub const JOIN_PATH: &str = "/mainstay/autopilot/join";

const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// The status of the member at this URL. One without autopilot is described by its member list.
///
/// # Errors
/// The text for the log, if there is no valid response.
pub async fn status(dialer: &Dialer, url: &str) -> Result<Status, String> {
    let answer = Ask::get(url, STATUS_PATH, STATUS_TIMEOUT).send(dialer).await?;
    if answer.status != StatusCode::NOT_FOUND {
        return serde_json::from_str(&answer.text())
            .map_err(|_| format!("{url} responds with {}", answer.status));
    }
    let (quiet, urls) = (Logger::silent(), [url.to_owned()]);
    let listed = tokio::time::timeout(STATUS_TIMEOUT, get_members(dialer, &quiet, &urls)).await;
    let listed = listed.map_err(|_| format!("{url} does not return its member list in time"))??;
    let members = listed.members.iter().map(Peer::from).collect();
    Ok(Status::Running(View { cluster_id: listed.cluster_id, members, responder: None }))
}

/// Asks the member at this URL to add the sender as a learner.
///
/// # Errors
/// The member rejects the request, or [`Refusal::Failed`] if the outcome is unknown.
pub async fn join(
    dialer: &Dialer,
    url: &str,
    request: &Request,
    timeout: Duration,
) -> Result<Accepted, Refusal> {
    let body = serde_json::to_vec(request).expect("a request has only numbers and strings");
    let headers = [(header::CONTENT_TYPE, "application/json")];
    let ask = Ask { headers: &headers, body, ..Ask::post(url, JOIN_PATH, timeout) };
    let answer = ask.send(dialer).await.map_err(Refusal::Failed)?;
    let unexpected = |_| Refusal::Failed(format!("unexpected response with status {}", answer.status));
    match answer.status {
        StatusCode::OK => serde_json::from_str(&answer.text()).map_err(unexpected),
        _ => Err(serde_json::from_str(&answer.text()).unwrap_or_else(unexpected)),
    }
}
