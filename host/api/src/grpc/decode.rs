//! Decodes the requests that the host inspects, with grpc-go's error texts.

use bytes::Bytes;
use prost::Message;

use super::status::{Code, Status};

/// Decodes a unary request.
///
/// # Errors
/// The message is malformed. The text matches grpc-go.
pub(crate) fn decode<M: Message + Default>(message: &Bytes) -> Result<M, Status> {
    decode_or(message, UNARY_MALFORMED)
}

/// [`decode`] for a message of a stream.
pub(crate) fn decode_streamed<M: Message + Default>(message: &Bytes) -> Result<M, Status> {
    decode_or(message, STREAMED_MALFORMED)
}

/// Rewrites the state machine's error for a malformed request into the text for streams.
pub(crate) fn streamed(mut status: Status) -> Status {
    status.message = status.message.replacen(UNARY_MALFORMED, STREAMED_MALFORMED, 1);
    status
}

const UNARY_MALFORMED: &str = "grpc: error unmarshalling request";
const STREAMED_MALFORMED: &str = "grpc: failed to unmarshal the received message";

fn decode_or<M: Message + Default>(message: &Bytes, error: &str) -> Result<M, Status> {
    M::decode(message.clone()).map_err(|reason| {
        // prost's errors can be told apart only by their text.
        let reason = if reason.to_string().contains("UTF-8") {
            "string field contains invalid UTF-8"
        } else {
            "proto: cannot parse invalid wire-format data"
        };
        Status::new(Code::Internal, format!("{error}: {reason}"))
    })
}
