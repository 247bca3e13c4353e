//! The flags that describe how a bucket is reached.

use backup::{Setting, Settings};
use cli::{Exit, Flag, Invocation};

use crate::global::file;

pub(in crate::command) const INSTANCE_CREDENTIALS: Flag = Flag::switch(
    "instance-credentials",
    "request S3 credentials from the EC2 instance metadata service if no environment variable selects others",
);
pub(in crate::command) const ADDRESSING_STYLE: Flag = Flag::text(
    "s3-addressing-style",
    "",
    "where URLs carry the bucket name: path, virtual (in the host name) or auto (default: auto)",
);
pub(in crate::command) const CACERT: Flag =
    Flag::text("s3-cacert", "", "verify the certificate of the S3 service using this CA bundle");
pub(in crate::command) const ENDPOINT: Flag = Flag::text(
    "s3-endpoint",
    "",
    "URL of the S3 service (default: AWS_ENDPOINT_URL_S3, AWS_ENDPOINT_URL, the AWS profile, or Amazon S3)",
);
pub(in crate::command) const REGION: Flag =
    Flag::text("s3-region", "", "region of the bucket (default: AWS_REGION, the AWS profile, or us-east-1)");
pub(in crate::command) const SSE: Flag = Flag::text(
    "s3-sse",
    "",
    "server-side encryption to request for uploads: AES256, aws:kms or aws:kms:dsse",
);
pub(in crate::command) const SSE_KMS_KEY_ID: Flag =
    Flag::text("s3-sse-kms-key-id", "", "ID or ARN of the KMS key for server-side encryption");

/// All flags that apply only to a bucket.
pub(in crate::command) static FLAGS: [Flag; 7] =
    [INSTANCE_CREDENTIALS, ADDRESSING_STYLE, CACERT, ENDPOINT, REGION, SSE, SSE_KMS_KEY_ID];

pub(in crate::command) fn settings(invocation: &Invocation) -> Result<Settings, Exit> {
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
