//! The client API: etcd's gRPC services and HTTP endpoints, on the same ports.
//!
//! ```text
//! workers > connection > router | http > services > accounting | admission > identity > context
//!         > clients > users | auth > grpc | net
//! ```
//!
//! Each module uses only those to its right, and `backend` and `settings`. A connection passes each
//! request to `http`, or to `router`, which runs a gRPC method of `services`.
//!
//! - The API holds no replicated state. It gets everything through the traits of `backend`, which
//!   `node_backend` implements on a running member. Only `admin` works on that member directly.
//! - It does not decode requests that the state machine serves. It wraps them, and prepends a
//!   header to the responses.
//! - Any client input leads to an error or back-pressure, never to a panic or unbounded memory use.

mod access;
mod accounting;
mod admin;
mod admission;
mod auth;
mod backend;
mod bookmarks;
mod clients;
mod connection;
mod context;
mod error;
mod grpc;
mod http;
mod identity;
mod limits;
mod net;
mod node_backend;
pub mod parsers;
pub mod proxying;
mod renewal_rounds;
mod router;
mod services;
mod settings;
mod shared_queries;
#[cfg(test)]
mod tests;
mod users;
mod waiting;
mod workers;

pub use admin::shared::Shared;
pub use auth::tokens::{TokenError, check as check_tokens};
pub use grpc::otel::check as check_tracing;
pub use net::listener::{BindError, Listeners, Protocols};
pub use node_backend::NodeBackend;
pub use settings::{Build, ConsoleFile, Settings};
pub use waiting::serve_waiting;
pub use workers::{ServeError, Server, serve};
