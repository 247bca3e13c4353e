//! What the server takes from the operating system: its architecture, random bytes, memory, the address of the
//! machine and standard output.

pub mod host;
pub mod memory;
pub mod output;

use crate::SetupError;

/// Go's name of this architecture.
pub fn go_arch() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        "powerpc64" => "ppc64le",
        other => other,
    }
}

/// Random bytes of the system. This works without `/dev`, too.
pub fn random(bytes: &mut [u8]) -> Result<(), SetupError> {
    getrandom::fill(bytes).map_err(SetupError::Random)
}

/// A random number from the operating system.
pub fn random_u64() -> Result<u64, SetupError> {
    getrandom::u64().map_err(SetupError::Random)
}
