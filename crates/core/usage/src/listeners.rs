//! The body of `GET /mainstay/listeners`, with which tools find a member's HTTP routes.

use serde::{Deserialize, Serialize};

/// The only HTTP route that a port for gRPC alone serves, and only over HTTP/2. It needs no login.
pub const PATH: &str = "/mainstay/listeners";

/// Where a member serves HTTP.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Listeners {
    /// The member that responds.
    pub member_id: u64,
    /// Its `--listen-client-http-urls`.
    pub http_urls: Vec<String>,
}
