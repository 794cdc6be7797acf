//! Implements the API's backend on top of the node, the state machine and storage.

mod admin;
mod finalise;
mod machine;
mod machine_list;
mod module;
mod module_usage;
mod node_backend;
mod paced_view;
mod procedure;
mod query_pool;
mod services;
mod shadow;
mod shared;
mod standby;
mod upgrade;

pub use node_backend::NodeBackend;
pub use shared::Shared;
