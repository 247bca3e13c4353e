//! Names of the gRPC metadata that etcd uses, in lower case as in HTTP/2.

/// With the value [`HAS_LEADER_TRUE`], a call fails if there is no leader, instead of waiting for one.
pub const HAS_LEADER: &str = "hasleader";
/// The only value of [`HAS_LEADER`] that has an effect.
pub const HAS_LEADER_TRUE: &str = "true";
/// Version of the client library: any UTF-8 text, used for metrics only.
pub const CLIENT_API_VERSION: &str = "client-api-version";
/// The auth token. Takes precedence over [`AUTHORIZATION`].
pub const TOKEN: &str = "token";
/// The auth token as the JSON gateway sends it.
pub const AUTHORIZATION: &str = "authorization";
/// Prefix that is removed from a token.
pub const BEARER: &str = "Bearer ";
