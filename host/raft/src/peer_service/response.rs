//! The stream type and the error statuses that the peer RPCs share.

use std::pin::Pin;

use futures_util::Stream;
use tonic::Status;

use crate::types::DecodeError;

/// The responses of a streaming RPC.
pub type ResponseStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

pub fn invalid(error: DecodeError) -> Status {
    Status::invalid_argument(format!("cannot decode the message: {error}"))
}

pub fn stopped(error: impl std::fmt::Display) -> Status {
    Status::unavailable(format!("raft has stopped: {error}"))
}
