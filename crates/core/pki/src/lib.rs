//! Certificates, private keys and revocation lists: reads, creates and checks them, with errors in Go's
//! words.
//!
//! What it is: the parts of X.509 and TLS that the server and the clients of this workspace need besides
//! rustls.
//!
//! What it must not know: sockets, clocks (times are arguments, or come from rustls), flags.
//!
//! The rules of Go's crypto/tls are followed to the letter, because users' certificates were made for them.
//! webpki, which comes with rustls, is made for the public web and rejects many certificates that companies
//! issue for themselves.
//!
//! Reading order: `certificate.rs` and `extensions.rs` (parsing; below them `der.rs`, `signature.rs` and
//! `constraints.rs`), `chain.rs` and `policy.rs` (trust), `verify.rs` (the same for rustls), `keys.rs` and
//! `p521.rs` (private keys), `provider.rs`, `files.rs` and `pem.rs`, `leaf.rs` (names), `crl.rs`, `suites.rs`
//! (cipher suites and versions), `own.rs` (self-signed certificates), `signing.rs` (signatures of tokens),
//! `text.rs` (errors in Go's words), `inspect.rs` (descriptions for tools).

mod certificate;
mod chain;
mod constraints;
pub mod crl;
mod der;
mod extensions;
pub mod files;
mod hybrid;
pub mod inspect;
mod keys;
pub mod leaf;
pub mod own;
mod p521;
mod p521_exchange;
mod pem;
mod policy;
mod provider;
mod signature;
pub mod signing;
pub mod suites;
pub mod text;
pub mod verify;

pub use provider::provider;
