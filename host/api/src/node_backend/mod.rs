//! Implements the API's backend on top of the node, the state machine and storage.

mod paced_view;
mod procedure;
mod proposed;
mod query_pool;
mod services;
mod worker;

pub use worker::NodeBackend;
