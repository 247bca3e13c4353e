//! Translates header fields and status codes between HTTP and gRPC.

use std::time::Duration;

use api::Status;
use api::error::Code;
use axum::http::{HeaderMap, StatusCode};
use grpc::Metadata;
use protojson::read::decode_base64;

/// Fields with this prefix are passed on without it.
const METADATA: &str = "grpc-metadata-";

/// The metadata for the handlers: the token, and all fields that are meant for them. The client's certificate
/// is not passed on: through the gateway only a token identifies a caller.
pub(super) fn metadata(headers: &HeaderMap) -> Result<Metadata, Status> {
    let mut fields = Vec::new();
    for (name, value) in headers {
        if name == "authorization" {
            fields.push(("authorization", value.as_bytes().to_vec()));
        } else if let Some(name) = name.as_str().strip_prefix(METADATA) {
            if name.ends_with("-bin") {
                let bytes = decode_base64(value.as_bytes()).ok_or_else(|| {
                    let text = format!("invalid binary header {}: illegal base64 data", canonical(name));
                    Status::new(Code::InvalidArgument, text)
                })?;
                fields.push((name, bytes));
            } else if value.as_bytes().iter().all(|byte| matches!(byte, 0x20..0x7f)) {
                fields.push((name, value.as_bytes().to_vec()));
            }
        }
    }
    Ok(Metadata::of(fields))
}

/// `grpc-metadata-` and a name as Go writes header names.
fn canonical(name: &str) -> String {
    let mut canonical = String::from("Grpc-Metadata");
    for part in name.split('-') {
        let (first, rest) = part.split_at(part.len().min(1));
        canonical.push('-');
        canonical.push_str(&first.to_ascii_uppercase());
        canonical.push_str(rest);
    }
    canonical
}

/// The longest time that the caller wants to wait.
pub(super) fn limit(headers: &HeaderMap) -> Result<Option<Duration>, Status> {
    let Some(value) = headers.get("grpc-timeout").map(|value| String::from_utf8_lossy(value.as_bytes()))
    else {
        return Ok(None);
    };
    let refused = || Status::new(Code::InvalidArgument, format!("invalid grpc-timeout: {value}"));
    if value.is_empty() {
        return Ok(None);
    }
    let (number, unit) = value
        .split_at_checked(value.len() - 1)
        .filter(|(number, _)| !number.is_empty())
        .ok_or_else(refused)?;
    let nanoseconds: i64 = match unit {
        "H" => 3_600_000_000_000,
        "M" => 60_000_000_000,
        "S" => 1_000_000_000,
        "m" => 1_000_000,
        "u" => 1_000,
        "n" => 1,
        _ => return Err(refused()),
    };
    let number: i64 = number.parse().map_err(|_| refused())?;
    // More than a few centuries are cut short. A negative time is over at once, and zero means no limit.
    let whole = number.saturating_mul(nanoseconds);
    Ok((whole != 0).then(|| Duration::from_nanos(whole.max(0).cast_unsigned())))
}

/// The HTTP status for a gRPC code.
pub(super) fn http_status(code: i32) -> StatusCode {
    let number = match code {
        0 => 200,
        1 => 499,
        3 | 9 | 11 => 400,
        4 => 504,
        5 => 404,
        6 | 10 => 409,
        7 => 403,
        8 => 429,
        12 => 501,
        14 => 503,
        16 => 401,
        _ => 500,
    };
    StatusCode::from_u16(number).expect("they are all in range")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(fields: &[(&'static str, &str)]) -> HeaderMap {
        fields.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect()
    }

    #[test]
    fn only_what_is_meant_for_the_handlers_gets_there() {
        let given = [
            ("authorization", "a.1"),
            ("grpc-metadata-hasleader", "true"),
            ("token", "x"),
            ("grpc-metadata-a-bin", "YQ"),
        ];
        let metadata = metadata(&headers(&given)).unwrap();
        assert_eq!((metadata.authorization(), metadata.token()), (Some(&b"a.1"[..]), None));
        assert!(metadata.has_leader());
        assert_eq!(metadata.get("a-bin"), Some(&b"a"[..]));
        let refused = super::metadata(&headers(&[("grpc-metadata-a-bin", "!")])).unwrap_err();
        assert!(refused.message.starts_with("invalid binary header Grpc-Metadata-A-Bin"));
    }

    #[test]
    fn times_have_a_unit() {
        let limit = |value: &str| limit(&headers(&[("grpc-timeout", value)]));
        assert_eq!(limit("2S"), Ok(Some(Duration::from_secs(2))));
        assert_eq!((limit("0S"), limit("-5m")), (Ok(None), Ok(Some(Duration::ZERO))));
        assert_eq!(limit("9223372036854775807H"), Ok(Some(Duration::from_nanos(i64::MAX as u64))));
        for bad in ["S", "5", "5s", "x5S"] {
            assert_eq!(limit(bad).unwrap_err().message, format!("invalid grpc-timeout: {bad}"));
        }
    }
}
