//! Unary requests and responses as bytes.
//!
//! With typed messages, the retry loop and tonic's code would be compiled again for each method, in each crate that calls it.

use api::methods::Method;
use bytes::{Buf, BufMut, Bytes};
use tonic::Status;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};

use crate::Rpc;

/// A unary request.
pub(crate) struct EncodedRequest {
    pub(crate) method: Method,
    /// See [`Rpc::REPEATABLE`].
    pub(crate) is_repeatable: bool,
    pub(crate) message: Bytes,
}

impl EncodedRequest {
    pub(crate) fn new<R: Rpc>(request: &R) -> EncodedRequest {
        EncodedRequest {
            method: R::METHOD,
            is_repeatable: R::REPEATABLE,
            message: request.encode_to_vec().into(),
        }
    }
}

/// Passes messages through unchanged.
pub(crate) struct BytesCodec;

impl Codec for BytesCodec {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = BytesCodec;
    type Decoder = BytesCodec;

    fn encoder(&mut self) -> BytesCodec {
        BytesCodec
    }

    fn decoder(&mut self) -> BytesCodec {
        BytesCodec
    }
}

impl Encoder for BytesCodec {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&message);
        Ok(())
    }
}

impl Decoder for BytesCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}
