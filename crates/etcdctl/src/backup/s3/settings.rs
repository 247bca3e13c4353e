//! The flags that describe how a bucket is reached.

use std::path::PathBuf;

use etcdutl::cli::{Exit, Flag, Invocation};

use crate::global::file;

pub(crate) const INSTANCE_CREDENTIALS: Flag = Flag::switch(
    "instance-credentials",
    "request S3 credentials from the EC2 instance metadata service if no environment variable selects others",
);
pub(crate) const ADDRESSING_STYLE: Flag = Flag::text(
    "s3-addressing-style",
    "",
    "where URLs carry the bucket name: path, virtual (in the host name) or auto (default: auto)",
);
pub(crate) const CACERT: Flag =
    Flag::text("s3-cacert", "", "verify the certificate of the S3 service using this CA bundle");
pub(crate) const ENDPOINT: Flag = Flag::text(
    "s3-endpoint",
    "",
    "URL of the S3 service (default: AWS_ENDPOINT_URL_S3, AWS_ENDPOINT_URL, the AWS profile, or Amazon S3)",
);
pub(crate) const REGION: Flag =
    Flag::text("s3-region", "", "region of the bucket (default: AWS_REGION, the AWS profile, or us-east-1)");
pub(crate) const SSE: Flag = Flag::text(
    "s3-sse",
    "",
    "server-side encryption to request for uploads: AES256, aws:kms or aws:kms:dsse",
);
pub(crate) const SSE_KMS_KEY_ID: Flag =
    Flag::text("s3-sse-kms-key-id", "", "ID or ARN of the KMS key for server-side encryption");

/// All flags that apply only to a bucket.
pub(crate) static FLAGS: [Flag; 7] =
    [INSTANCE_CREDENTIALS, ADDRESSING_STYLE, CACERT, ENDPOINT, REGION, SSE, SSE_KMS_KEY_ID];

/// A value and the flag, variable or profile setting that it came from, which error messages name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Setting {
    pub(super) origin: String,
    pub(super) value: String,
}

impl Setting {
    /// Trims the value, because a Kubernetes Secret made with `echo` ends in a newline. An empty value is not set.
    pub(super) fn new(origin: impl Into<String>, value: &str) -> Option<Setting> {
        let value = value.trim();
        (!value.is_empty()).then(|| Setting { origin: origin.into(), value: value.to_owned() })
    }
}

/// The S3 flags of a command. They are checked only when a bucket is opened.
#[derive(Clone, Debug, Default)]
pub(crate) struct Settings {
    pub(super) endpoint: Option<Setting>,
    pub(super) region: Option<Setting>,
    pub(super) addressing_style: Option<Setting>,
    pub(super) sse: Option<Setting>,
    pub(super) sse_kms_key_id: Option<Setting>,
    /// CA certificates that are trusted instead of the system's.
    pub(super) ca: Option<PathBuf>,
    pub(super) allows_instance_metadata: bool,
}

impl Settings {
    pub(crate) fn from_flags(invocation: &Invocation) -> Result<Settings, Exit> {
        let setting = |flag: Flag| Setting::new(format!("--{}", flag.name), invocation.text(flag.name));
        Ok(Settings {
            endpoint: setting(ENDPOINT),
            region: setting(REGION),
            addressing_style: setting(ADDRESSING_STYLE),
            sse: setting(SSE),
            sse_kms_key_id: setting(SSE_KMS_KEY_ID),
            ca: file(invocation, CACERT.name)?,
            allows_instance_metadata: invocation.switch(INSTANCE_CREDENTIALS.name),
        })
    }
}
