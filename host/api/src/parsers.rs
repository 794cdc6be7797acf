//! Exposes the parsers of client input to the fuzz targets in `tests/fuzz`.

pub use instar_node::scheduler::ClientId;

pub use super::grpc::backpressure::SendBacklog;
pub use super::grpc::call::{Encoding, LargeMessages, receive};
pub use super::grpc::message_budget::MessageBudget;
pub use super::grpc::status::{Code, Status};
pub use super::grpc::streaming::Requests;
pub use super::grpc::wire::is_plain_put;
pub use super::http::gateway::json::{Values, decode as decode_json, encode as encode_json};
pub use super::net::http2::{Inspected, PREFACE};
