//! The local address from which this member dials the others.
//!
//! By default the system picks it by the route to them, and the member's certificate may not have that
//! address. With `--feature-gates=SetMemberLocalAddr=true` it is the first address in the member's own URLs
//! that other members can use.

use std::net::IpAddr;

use config::Config;
use telemetry::logging::Logger;

use super::lines::texts;

/// The address, if the gate is open and a URL has one. Host names are not resolved.
pub(super) fn address(config: &Config) -> Option<IpAddr> {
    let open = config.gate("SetMemberLocalAddr");
    let urls = config.advertise_peer.iter().filter(|url| open && !url.is_unix());
    let mut addresses = urls.filter_map(|url| url.hostname().parse::<IpAddr>().ok());
    addresses.find(|address| !address.to_canonical().is_loopback() && !address.is_unspecified())
}

/// As [`address`], with etcd's log lines.
pub(super) fn choose(config: &Config, logger: &Logger) -> Option<IpAddr> {
    if !config.gate("SetMemberLocalAddr") {
        return None;
    }
    let urls = || ("advertise-peer-urls", texts(&config.advertise_peer).into());
    logger.info("searching for a suitable member local address in AdvertisePeerURLs", &[urls()]);
    let address = address(config);
    match address {
        Some(address) => {
            logger.info("setting member local address", &[("LocalAddr", address.to_string().into())]);
        }
        None => logger
            .warn("unable to set a member local address due to lack of suitable local addresses", &[urls()]),
    }
    address
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_address_that_others_can_use_is_taken() {
        let gate = "--feature-gates=SetMemberLocalAddr=true";
        let of = |urls: &str, gate: &str| {
            let urls = format!("--initial-advertise-peer-urls={urls}");
            address(&Config::of(&[urls.as_str(), gate]).unwrap()).map(|address| address.to_string())
        };
        let urls = "http://127.0.0.1:1,http://localhost:2,http://[::1]:3,http://10.0.0.7:4,http://10.0.0.8:5";
        assert_eq!(of(urls, gate).as_deref(), Some("10.0.0.7"));
        assert_eq!(of("https://[fd00::5]:1", gate).as_deref(), Some("fd00::5"));
        assert_eq!(
            of(urls, "--feature-gates=AllAlpha=true,LeaseCheckpoint=false,LeaseCheckpointPersist=false")
                .as_deref(),
            Some("10.0.0.7")
        );
        assert_eq!(of(urls, "--feature-gates=SetMemberLocalAddr=false"), None);
        assert_eq!(of("http://127.0.0.1:1,http://node.example:2", gate), None);
    }
}
