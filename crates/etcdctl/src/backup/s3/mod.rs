//! Access to S3-compatible buckets.

mod transport;

use std::path::PathBuf;

use client::TlsSettings;
use etcdutl::cli::Exit;
use object_store::aws::AmazonS3Builder;
use object_store::{ClientOptions, ObjectStore};

use self::transport::{ANSWER_WAIT, Connector};
use super::store::root_of;

/// How a bucket is reached.
#[derive(Clone, Debug, Default)]
pub(crate) struct Settings {
    /// URL of the service; Amazon's if `None`.
    pub(crate) endpoint: Option<String>,
    pub(crate) region: Option<String>,
    /// Certificates that are trusted in place of the system's.
    pub(crate) ca: Option<PathBuf>,
    /// Ask the machine's metadata service for credentials if the environment has none.
    pub(crate) asks_instance: bool,
}

pub(super) fn bucket_of(bucket: &str, settings: &Settings) -> Result<impl ObjectStore, Exit> {
    let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    let mut builder = AmazonS3Builder::new()
        .with_bucket_name(bucket)
        // Not every S3 service supports bulk deletion.
        .with_disable_bulk_delete(true)
        .with_client_options(ClientOptions::new().with_allow_http(true))
        .with_http_connector(Connector {
            tls: TlsSettings { ca: settings.ca.clone(), ..TlsSettings::default() },
            wait: ANSWER_WAIT,
        });
    let region =
        settings.region.clone().or_else(|| variable("AWS_REGION")).or_else(|| variable("AWS_DEFAULT_REGION"));
    if let Some(region) = region {
        builder = builder.with_region(region);
    }
    if let Some(endpoint) = settings.endpoint.clone().or_else(|| variable("AWS_ENDPOINT_URL")) {
        builder = builder.with_endpoint(endpoint);
    }
    match (variable("AWS_ACCESS_KEY_ID"), variable("AWS_SECRET_ACCESS_KEY")) {
        (Some(id), Some(secret)) => {
            builder = builder.with_access_key_id(id).with_secret_access_key(secret);
            if let Some(token) = variable("AWS_SESSION_TOKEN") {
                builder = builder.with_token(token);
            }
        }
        // Without credentials the library would query the metadata service on its own. That must be asked
        // for.
        _ if !settings.asks_instance => {
            return Err(Exit::arguments(
                "no credentials for the bucket: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or give \
                 --instance-credentials to ask the metadata service of this machine",
            ));
        }
        _ => {}
    }
    builder.build().map_err(|error| Exit::arguments(root_of(&error)))
}
