//! Converts between the methods and errors of the API and those of the codec.

use api::Status;
use api::error::Code;
use api::methods::{self, Method};

/// The method with this number.
pub(crate) fn method_of(number: u16) -> Method {
    methods::TABLE[usize::from(number)].method
}

/// A method in the form that the codec needs.
pub(crate) fn sink_method(method: Method) -> grpc::Method {
    let kind = match method.row().kind {
        methods::Kind::Unary => grpc::Kind::Unary,
        methods::Kind::ServerStream => grpc::Kind::ServerStream,
        methods::Kind::BidiStream => grpc::Kind::BidiStream,
    };
    grpc::Method { id: method as u16, kind }
}

/// Go parses messages of a stream in another place than that of a unary call, and has other words for a
/// malformed one.
pub(crate) fn on_stream(status: Status) -> Status {
    match status.malformed {
        Some(why) => {
            Status::new(Code::Internal, format!("grpc: failed to unmarshal the received message: {why}"))
        }
        None => status,
    }
}

#[cfg(test)]
mod tests {
    use api::wire::Malformed;

    use super::*;

    #[test]
    fn only_a_malformed_message_is_reworded_on_a_stream() {
        let malformed = Status::from(Malformed::Utf8);
        let same_text = Status::new(Code::Internal, malformed.message.clone());
        assert_eq!(
            on_stream(malformed).message,
            "grpc: failed to unmarshal the received message: string field contains invalid UTF-8"
        );
        assert_eq!(on_stream(same_text.clone()), same_text);
    }
}
