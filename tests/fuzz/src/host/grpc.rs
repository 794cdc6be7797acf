//! The part of `host/src/api/grpc` that reads and writes messages.

#[path = "../../../../host/src/api/grpc/backpressure.rs"]
pub mod backpressure;
#[path = "../../../../host/src/api/grpc/call.rs"]
pub mod call;
#[path = "../../../../host/src/api/grpc/decode.rs"]
pub mod decode;
#[path = "../../../../host/src/api/grpc/direct_send.rs"]
pub mod direct_send;
#[path = "../../../../host/src/api/grpc/poll_gate.rs"]
pub mod poll_gate;
#[path = "../../../../host/src/api/grpc/status.rs"]
pub mod status;
#[path = "../../../../host/src/api/grpc/streaming.rs"]
pub mod streaming;
#[path = "../../../../host/src/api/grpc/wire.rs"]
pub mod wire;
