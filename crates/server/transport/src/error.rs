//! Why a listener cannot be set up, or a request has failed.

use std::fmt;

/// A failure while listeners and their TLS are being set up. Each variant holds etcd's text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ListenError {
    /// An address cannot be resolved or bound.
    Bind(String),
    /// A secure URL is given without a certificate.
    NoCertificate(String),
    /// A certificate, a key or a TLS setting cannot be used.
    Tls(String),
}

impl fmt::Display for ListenError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Bind(text) | Self::NoCertificate(text) | Self::Tls(text) => f.write_str(text),
        }
    }
}

impl std::error::Error for ListenError {}

impl From<client::listen::BindError> for ListenError {
    fn from(error: client::listen::BindError) -> ListenError {
        ListenError::Bind(error.0)
    }
}

impl From<ListenError> for String {
    fn from(error: ListenError) -> String {
        error.to_string()
    }
}

/// Why an outgoing HTTP request has no complete response. The texts are those of Go's HTTP client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RequestError {
    /// No connection was established, so the request was not sent.
    Connect(String),
    /// The response did not arrive in time. The request may have been served.
    TimedOut,
    /// The connection broke, or the response is malformed or too long. The request may have been served.
    Transfer(String),
}

impl fmt::Display for RequestError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Connect(text) | Self::Transfer(text) => f.write_str(text),
            Self::TimedOut => f.write_str("i/o timeout"),
        }
    }
}

impl std::error::Error for RequestError {}

impl From<RequestError> for String {
    fn from(error: RequestError) -> String {
        error.to_string()
    }
}
