//! What clients reach: etcd's gRPC services and HTTP paths, on the same ports.
//!
//! ```text
//! listener -> serve (threads) -> connection -> grpc -> call (HTTP/2 stream) -> kv | watch | … -> Coordinator
//!                                          \-> http1 -> health | debug | gateway -> grpc, in this process
//! ```
//!
//! - It holds no replicated state. Everything it knows it asks its `Backend` for.
//! - It does not decode requests that the state machine answers; it wraps them, and puts a header before responses.
//! - Whatever bytes a client sends: an error or back-pressure, never a panic, never memory without a limit.

pub(crate) mod auth;
mod backend;
mod grpc;
mod http;
pub(crate) mod net;
pub(crate) mod services;
#[cfg(test)]
mod tests;

pub use auth::tokens::{TokenError, check as check_tokens};
pub use backend::{
    Backend, MachineRequest, MemberInfo, ModuleRequest, NodeStatus, RaftStatus, ReadResponse,
    RequestError, SnapshotFile, WriteResponse,
};
pub use net::listener::{BindError, Listeners, Protocols};
pub use net::workers::{ServeError, Server, serve};

use std::time::Duration;

use instar_config::{AuthConfig, GrpcConfig, HttpConfig};

/// What the API has to know of this member beside what its coordinator tells.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    pub cluster_id: u64,
    pub member_id: u64,
    /// The most bytes of a log entry that a client's request makes.
    pub max_request_bytes: u32,
    /// As the flag has it: 0 is etcd's default.
    pub quota_backend_bytes: i64,
    /// How often it is looked whether a stream that wants a leader still has one.
    pub election_timeout: Duration,
    pub http: HttpConfig,
    pub grpc: GrpcConfig,
    pub auth: AuthConfig,
    /// Shorter leases are granted this time.
    pub minimum_lease_ttl_s: i64,
    /// Whether clients may replace the machine.
    pub machine_upgrades: bool,
}
