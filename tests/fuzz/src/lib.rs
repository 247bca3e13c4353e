//! Fuzz targets for every parser of outside data: whatever the input is, the parser must return a value or an
//! error.
//!
//! `cargo xtask fuzz` runs them under AFL++, which looks for inputs that reach new code. The inputs that
//! crashed or hung a parser, and a small selection of those that reach the most code, are in `corpus/TARGET`,
//! and an ordinary test replays them. If a format has checksums, its target makes them valid first, because a
//! fuzzer would not get past them.
//!
//! Reading order: this file, `files.rs` (what is on disk), `network.rs` (what strangers send), `json.rs`,
//! `x509.rs`, `config.rs`.

// The unit tests in the included files run in their own crates.
#![cfg(not(test))]

mod config;
mod files;
mod json;
mod network;
mod srv;
mod x509;

/// One parser.
#[derive(Clone, Copy, Debug)]
pub struct Target {
    /// Its name, and that of its folder in `corpus`.
    pub name: &'static str,
    /// Runs the parser on some bytes. Panics if the parser does, or if its results contradict each other.
    pub run: fn(&[u8]),
    /// Valid inputs, from which a fuzzer starts.
    pub seeds: fn() -> Vec<Vec<u8>>,
}

/// All targets.
pub const TARGETS: &[Target] = &[
    Target { name: "log", run: files::log, seeds: files::log_seeds },
    Target { name: "database", run: files::database, seeds: files::database_seeds },
    Target { name: "snap", run: files::snap, seeds: files::snap_seeds },
    Target { name: "http2", run: network::http2, seeds: network::http2_seeds },
    Target { name: "hpack", run: network::hpack, seeds: network::hpack_seeds },
    Target { name: "peer", run: network::peer, seeds: network::peer_seeds },
    Target { name: "dns", run: network::dns, seeds: network::dns_seeds },
    Target { name: "request", run: network::request, seeds: network::request_seeds },
    Target { name: "json", run: json::requests, seeds: json::seeds },
    Target { name: "x509", run: x509::certificate, seeds: x509::seeds },
    Target { name: "yaml", run: config::yaml, seeds: config::yaml_seeds },
];

/// The target of this name.
#[must_use]
pub fn target(name: &str) -> Option<&'static Target> {
    TARGETS.iter().find(|target| target.name == name)
}
