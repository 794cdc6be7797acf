//! Implements the API's backend on top of the node, the state machine and storage.

mod admin;
mod finalise;
mod machine;
mod machine_list;
mod module;
mod module_usage;
mod paced_view;
mod procedure;
mod query_pool;
mod services;
mod shadow;
mod shared;
mod standby;
mod upgrade;
mod worker;

pub use shared::Shared;
pub use worker::NodeBackend;
