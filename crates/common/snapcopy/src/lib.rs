//! Checksums and copies of database snapshots, at the speed of the slowest of source, hash and disk.
//!
//! Must not know: where the bytes come from, and what they mean.
//!
//! Reading order: `checksum.rs`; `stage.rs`, the thread that `write_back.rs` and `copier.rs` are made of.

mod checksum;
mod copier;
mod stage;
mod write_back;

pub use checksum::{CHECKSUM_BYTES, Mismatch, Sha256, Verifier};
pub use copier::Copier;
pub use write_back::WriteBack;
