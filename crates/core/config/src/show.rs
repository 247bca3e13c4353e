//! The effective configuration as one JSON object: `MAINSTAY_PRINT_CONFIG=1 etcd FLAGS` prints it and exits.
//! The keys are names of flags, or paths in the configuration file for settings without a flag. Durations are
//! in nanoseconds. It is for comparing two configurations, or ours with what etcd makes of the same one.

use std::time::Duration;

use serde_json::{Map, Value, json};

use super::Config;
use super::flags::{self, Flag, Kind};
use super::value::{self, Address};

/// The environment variable that asks for this output.
pub const VARIABLE: &str = "MAINSTAY_PRINT_CONFIG";

pub fn config(config: &Config) -> String {
    let rows =
        flags::all().filter(|flag| !matches!(flag.name, "config-file" | "version")).chain(flags::FILE_ONLY);
    let object: Map<String, Value> = rows.map(|flag| (flag.name.to_string(), taken(config, flag))).collect();
    format!("{:#}", Value::Object(object))
}

/// The effective value, which for some flags is not the one that was given.
fn taken(config: &Config, flag: &Flag) -> Value {
    match flag.name {
        "initial-cluster" => json!(config.initial_cluster),
        "initial-advertise-peer-urls" => urls(&config.advertise_peer),
        "advertise-client-urls" => urls(&config.advertise_client),
        "v2-deprecation" => json!("write-only"),
        "warning-unary-request-duration"
            if value::parse_duration_signed(config.raw.text(flag.name)) == Ok(0) =>
        {
            nanos(config.slow_call)
        }
        "raft-read-timeout" => nanos(config.raft_read_timeout),
        "raft-write-timeout" => nanos(config.raft_write_timeout),
        _ => typed(config, flag),
    }
}

fn urls(urls: &[Address]) -> Value {
    urls.iter().map(ToString::to_string).collect()
}

fn nanos(duration: Duration) -> Value {
    json!(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX))
}

fn typed(config: &Config, flag: &Flag) -> Value {
    let text = config.raw.text(flag.name);
    match flag.kind {
        Kind::Bool => json!(config.raw.is_on(flag.name)),
        Kind::Uint | Kind::Uint32 => json!(value::parse_uint(text, u64::MAX).ok()),
        Kind::Int => json!(value::parse_int(text).ok()),
        Kind::Duration => json!(value::parse_duration_signed(text).ok()),
        Kind::Gates => {
            let gates = config.gates.iter().filter(|(gate, ..)| !gate.starts_with("All"));
            Value::Object(gates.map(|(gate, on)| (gate.to_string(), json!(on))).collect())
        }
        Kind::Urls | Kind::List | Kind::UniqueList | Kind::Hosts | Kind::Origins => {
            json!(config.raw.list(flag.name))
        }
        Kind::Text | Kind::Choice(_) | Kind::V2Deprecation => json!(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_row_has_its_value() {
        let config =
            Config::of(&["--name=m", "--initial-advertise-peer-urls=HTTP://a:1", "--corrupt-check-time=1s"])
                .unwrap();
        let shown: Value = serde_json::from_str(&super::config(&config)).unwrap();
        assert_eq!(shown["initial-cluster"], "m=http://a:1");
        assert_eq!(shown["corrupt-check-time"], 1_000_000_000);
        assert_eq!(shown["feature-gates"]["FastLeaseKeepAlive"], true);
        assert_eq!(shown["discovery-config.client.max-recv-bytes"], 0);
        assert!(shown.as_object().unwrap().values().all(|value| !value.is_null()));
    }
}
