//! Why a configuration is rejected.

use std::fmt;

/// A combination of settings that is not valid. The text is what etcd logs with
/// `failed to verify flags`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConfigError {
    /// The logger, its format or its outputs.
    Logging(String),
    /// A URL to listen on or to advertise.
    Urls(String),
    /// How the initial members find each other.
    Discovery(String),
    /// The heartbeat interval or the election timeout.
    Timing(String),
    /// `--listen-client-urls` is given without `--advertise-client-urls`.
    NotAdvertised,
    /// Any other setting.
    Setting(String),
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Logging(text)
            | Self::Urls(text)
            | Self::Discovery(text)
            | Self::Timing(text)
            | Self::Setting(text) => f.write_str(text),
            Self::NotAdvertised => {
                f.write_str("--advertise-client-urls is required when --listen-client-urls is set explicitly")
            }
        }
    }
}

impl std::error::Error for ConfigError {}

impl From<ConfigError> for String {
    fn from(error: ConfigError) -> String {
        error.to_string()
    }
}

/// Why a text is not a number or a duration. The texts are upstream's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueError {
    /// It is malformed.
    Syntax,
    /// It does not fit the type.
    Range,
}

impl fmt::Display for ValueError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Syntax => f.write_str("parse error"),
            Self::Range => gotext::number::Wrong::Range.fmt(f),
        }
    }
}

impl std::error::Error for ValueError {}

impl From<ValueError> for String {
    fn from(error: ValueError) -> String {
        error.to_string()
    }
}
