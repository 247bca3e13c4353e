//! Errors as JSON. Up to 3.5, etcd used version 1 of `grpc-gateway`, whose errors have additional fields. Clients such as
//! Patroni choose the fields by the version that the member reports.

use api::Status;
use protojson::write::{self, Style};

use super::head::http_status;
use crate::member::handle::Shared;

/// The form of errors in the release that the member reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ErrorFormat {
    Before36,
    Current,
}

impl ErrorFormat {
    pub(super) fn of(shared: &Shared) -> ErrorFormat {
        if shared.config.emulated_minor < 6 { ErrorFormat::Before36 } else { ErrorFormat::Current }
    }

    /// The error of a whole call: `{"code":3, "message":"..."}`.
    pub(super) fn whole(self, status: &Status) -> Vec<u8> {
        let mut out = b"{".to_vec();
        if self == ErrorFormat::Before36 && !status.message.is_empty() {
            out.extend_from_slice(b"\"error\":");
            write::string(&status.message, Style::Whole, &mut out);
            out.push(b',');
        }
        code_and_message(status, Style::Whole, &mut out);
        out.push(b'}');
        out
    }

    /// The last message of a stream: `{"error":{"code":3,"message":"..."}}`.
    pub(super) fn in_stream(self, status: &Status) -> Vec<u8> {
        let mut out = b"{\"error\":{".to_vec();
        if self == ErrorFormat::Before36 {
            // Version 1 reports a cancelled call as 408.
            let http = Some(http_status(status.code)).filter(|http| http.canonical_reason().is_some());
            let http = http.unwrap_or(axum::http::StatusCode::REQUEST_TIMEOUT);
            let (code, reason) = (status.code, http.canonical_reason().unwrap_or_default());
            let fields =
                format!("\"grpc_code\":{code},\"http_code\":{},\"http_status\":\"{reason}\",", http.as_u16());
            out.extend_from_slice(fields.as_bytes());
        }
        code_and_message(status, Style::Line, &mut out);
        out.extend_from_slice(b"}}");
        out
    }
}

fn code_and_message(status: &Status, style: Style, out: &mut Vec<u8>) {
    out.extend_from_slice(format!("\"code\":{}", status.code).as_bytes());
    if !status.message.is_empty() {
        out.extend_from_slice(if style == Style::Whole { b", \"message\":" } else { b",\"message\":" });
        write::string(&status.message, style, out);
    }
}
