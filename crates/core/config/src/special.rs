//! Settings that are used in one place each.

use std::time::Duration;

use super::ConfigError;
use super::raw::RawConfig;

const NETWORK_THREADS_MAX: u64 = 64;

#[derive(Clone, Debug)]
pub struct Special {
    pub strict_reconfig_check: bool,
    pub force_new_cluster: bool,
    /// The name in a client's certificate stands for a user.
    pub client_cert_auth: bool,
    pub auth_token_ttl: Duration,
    /// As given. bcrypt accepts only costs from 4 to 31.
    pub bcrypt_cost: u64,
    pub grpc_gateway: bool,
    pub pprof: bool,
    pub extensive_metrics: bool,
    pub downgrade_check: Duration,
    pub corrupt_check: Duration,
    pub compact_hash_check: Duration,
    pub database_checksums: bool,
    /// Larger values than this type holds count as its largest.
    pub leader_priority: u32,
    /// `None` leaves the number to the server.
    pub network_threads: Option<std::num::NonZeroUsize>,
    /// Zero turns the scrubber off.
    pub scrub_interval: Duration,
    /// The database is defragmented at start if that frees at least this many bytes; 0 for never.
    pub bootstrap_defrag_bytes: u64,
}

impl Special {
    pub(super) fn of(raw: &RawConfig) -> Result<Special, ConfigError> {
        let threads = raw.uint("network-threads");
        if threads > NETWORK_THREADS_MAX {
            return Err(ConfigError::Setting(format!(
                "--network-threads must be at most {NETWORK_THREADS_MAX}, got {threads}"
            )));
        }
        Ok(Special {
            network_threads: std::num::NonZero::new(threads as usize),
            strict_reconfig_check: raw.is_on("strict-reconfig-check"),
            force_new_cluster: raw.is_on("force-new-cluster"),
            client_cert_auth: raw.is_on("client-cert-auth"),
            auth_token_ttl: Duration::from_secs(raw.uint("auth-token-ttl")),
            bcrypt_cost: raw.uint("bcrypt-cost"),
            grpc_gateway: raw.is_on("enable-grpc-gateway"),
            pprof: raw.is_on("enable-pprof"),
            extensive_metrics: raw.text("metrics") == "extensive",
            downgrade_check: raw.duration("downgrade-check-time"),
            corrupt_check: raw.duration("corrupt-check-time"),
            compact_hash_check: raw.duration("compact-hash-check-time"),
            database_checksums: raw.is_on("database-checksums"),
            leader_priority: u32::try_from(raw.uint("leader-priority")).unwrap_or(u32::MAX),
            scrub_interval: raw.duration("scrub-interval"),
            bootstrap_defrag_bytes: raw.uint("bootstrap-defrag-threshold-megabytes").saturating_mul(1 << 20),
        })
    }
}
