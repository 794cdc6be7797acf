//! gRPC on h2: framing, statuses, flow control and the method table. It depends on no service.

pub(crate) mod backpressure;
pub(crate) mod call;
pub(crate) mod decode;
pub(crate) mod descriptors;
pub(crate) mod direct_send;
pub(crate) mod message_budget;
pub(crate) mod method;
pub(crate) mod otel;
pub(crate) mod poll_gate;
mod request_error;
pub(crate) mod status;
pub(crate) mod streaming;
pub(crate) mod wire;
