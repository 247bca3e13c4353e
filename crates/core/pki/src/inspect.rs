//! Describes certificates for tools. A handshake stops at the first problem, whereas a diagnosis names each one.

use crate::certificate::Certificate;
use crate::leaf::Leaf;
use crate::{chain, pem};

/// An extended key usage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Usage {
    /// `serverAuth`.
    Server,
    /// `clientAuth`.
    Client,
}

impl Usage {
    fn identifier(self) -> &'static str {
        match self {
            Usage::Server => chain::FOR_SERVERS,
            Usage::Client => chain::FOR_CLIENTS,
        }
    }
}

/// A parsed certificate.
#[derive(Clone, Debug)]
pub struct Details(Certificate);

impl Details {
    /// The certificates in a PEM text. Other blocks are skipped; the error is Go's text.
    pub fn all(text: &[u8]) -> Result<Vec<Details>, String> {
        let blocks = pem::blocks(text).into_iter().filter(|block| block.label == "CERTIFICATE");
        blocks.map(|block| Certificate::parse(&block.bytes).map(Details)).collect()
    }

    /// The encoded certificate.
    pub fn der(&self) -> &[u8] {
        &self.0.raw
    }

    /// The common name; empty when there is none.
    pub fn name(&self) -> &str {
        &self.0.common_name
    }

    /// The common name of the issuer; empty when there is none.
    pub fn issuer(&self) -> String {
        self.0.issuer_name().unwrap_or_default()
    }

    /// A digest of its subject and its alternative names, which a renewal keeps.
    pub fn names_digest(&self) -> Vec<u8> {
        let alternative = self.0.extensions.names.as_ref().map_or(&[][..], |names| &names.raw);
        ring::digest::digest(&ring::digest::SHA256, &[&self.0.subject, alternative].concat())
            .as_ref()
            .to_vec()
    }

    /// The hosts that it is valid for.
    pub fn leaf(&self) -> Leaf {
        Leaf::of(&self.0)
    }

    /// The start of its validity, in Unix seconds.
    pub fn not_before(&self) -> i64 {
        self.0.not_before
    }

    /// The end of its validity, in Unix seconds.
    pub fn not_after(&self) -> i64 {
        self.0.not_after
    }

    /// Whether it is marked as a CA.
    pub fn is_ca(&self) -> bool {
        self.0.extensions.basic_constraints.is_some_and(|basic| basic.is_authority)
    }

    /// Whether its extended key usages permit this one.
    pub fn allows(&self, usage: Usage) -> bool {
        chain::is_for(&[&self.0], usage.identifier())
    }
}

/// The common name in an encoded distinguished name; empty when there is none.
pub fn common_name(name: &[u8]) -> String {
    crate::certificate::common_name(name).unwrap_or_default()
}

/// Checks that a chain leads to one of `roots`, whatever the dates and key usages of its first certificate are. The
/// error is Go's text.
pub fn check_issuer(chain: &[Details], roots: &[Details], usage: Usage, now: i64) -> Result<(), String> {
    let [mut shown, roots] =
        [chain, roots].map(|all| all.iter().map(|one| one.0.clone()).collect::<Vec<_>>());
    if let Some(leaf) = shown.first_mut() {
        (leaf.not_before, leaf.not_after) = (now, now);
        leaf.extensions.purposes.clear();
    }
    chain::check(&shown, &roots, usage.identifier(), None, now).map_err(|refusal| refusal.text().to_owned())
}
