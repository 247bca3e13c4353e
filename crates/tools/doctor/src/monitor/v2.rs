//! Counts the entries in the v2 store of an upstream member.

use api::version::{Minor, Version};
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::http::Source;
use crate::activity::Unavailable;
use crate::facts::Observation;

/// The last release with a v2 API.
const LAST_WITH_V2: Minor = Minor::new(3, 5);

#[derive(Deserialize)]
struct Listing {
    node: Root,
}

#[derive(Deserialize)]
struct Root {
    #[serde(default)]
    nodes: Vec<IgnoredAny>,
}

/// `None` if the member has no v2 API. The request has no credentials, because v2 has users of its own.
pub(super) async fn count_entries(source: Source<'_>, seen: &Observation) -> Option<Result<usize, String>> {
    let is_newer = seen.status.version.parse::<Version>().is_ok_and(|it| it.minor() > LAST_WITH_V2);
    if is_newer || seen.metrics().is_mainstay {
        return None;
    }
    Some(match source.json::<Listing>("/v2/keys").await {
        Ok(listing) => Ok(listing.node.nodes.len()),
        // A port for metrics and a proxy lack this route too, even if the member serves it.
        Err(Unavailable::Unsupported) if seen.pages.vars.is_some() => return None,
        Err(Unavailable::Unsupported) => Err("this is not its HTTP client port".to_owned()),
        Err(Unavailable::NoCredentials | Unavailable::Forbidden) => Err("the request was denied".to_owned()),
        Err(error) => Err(error.to_string()),
    })
}
