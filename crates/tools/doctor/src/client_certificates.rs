//! The certificates that clients have recently used on any member.

use usage::certificates::{ClientCertificate, ClientCertificates, Validity};

use crate::facts::Cluster;
use crate::links::Certificate;

/// A client's certificate, judged by the members' clocks, which decide whether it is accepted.
#[derive(Clone, Debug)]
pub struct UsedCertificate {
    /// What the members report.
    pub details: ClientCertificate,
    /// Whether it needs attention.
    pub validity: Validity,
    /// Describes its expiry.
    pub expiry: Certificate,
}

/// Those that need attention are first, each group in the order of expiry.
pub(crate) fn of(cluster: &Cluster) -> Vec<UsedCertificate> {
    let reports = || cluster.responders().filter_map(|one| one.seen.activity.usage());
    let now = reports().map(|report| report.unix_ms).max().unwrap_or_default();
    let merged = ClientCertificates::merge(reports().filter_map(|report| report.client_certificates.clone()));
    let judge = |details: ClientCertificate| UsedCertificate {
        validity: details.validity(now),
        expiry: Certificate {
            flag: "cert".to_owned(),
            expiry: Some(details.not_after_unix),
            seen_at: (now / 1000).cast_signed(),
        },
        details,
    };
    let mut all: Vec<UsedCertificate> = merged.recent.into_iter().map(judge).collect();
    all.sort_by_key(|one| one.validity == Validity::Valid);
    all
}
