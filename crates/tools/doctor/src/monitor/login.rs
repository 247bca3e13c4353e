//! Logs in to a member.

use std::time::Duration;

use client::{Client, Config, Error};
use serde::de::IgnoredAny;
use tokio::time::{Instant, timeout};

use super::http::Source;

/// How long a member that serves reads may take to check a password.
const SLOW_LOGIN_MAX: Duration = Duration::from_secs(30);

/// Returns the client, and the duration of the login if it exceeded the dial timeout. Checking a password takes CPU
/// time, so a login gets longer as long as the member is healthy.
pub(super) async fn log_in(config: Config, source: Source<'_>) -> (Result<Client, Error>, Option<Duration>) {
    let (started, usual) = (Instant::now(), config.dial_timeout);
    let mut login =
        std::pin::pin!(Client::connect(Config { dial_timeout: usual.max(SLOW_LOGIN_MAX), ..config }));
    if let Ok(result) = timeout(usual, &mut login).await {
        return (result, None);
    }
    let health =
        Source { until: Instant::now() + usual, ..source }.json::<IgnoredAny>("/health?exclude=NOSPACE");
    let result = tokio::select! {
        result = login => result,
        Err(_) = health => Err(Error::DeadlineExceeded),
    };
    let took = result.is_ok().then(|| started.elapsed());
    (result, took)
}
