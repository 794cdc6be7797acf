//! Differential testing: sends the same requests to etcd and to the server under test, and compares
//! the responses field by field.
//!
//! - `generator`: generates requests from a seed.
//! - `users`: sends them as different users, and changes those users' permissions.
//! - `call`: sends a request and normalises the response.
//! - `run`: finds the first difference.
//! - `shrink`: minimises the requests that reproduce it.
//! - `revisions`: expresses revisions relative to the latest or compacted one, so that a request
//!   keeps its meaning when shrinking removes earlier ones.

mod auth;
mod call;
mod generator;
mod revisions;
mod run;
mod shrink;
mod ties;
mod users;

pub use auth::{AdminCall, AuthCall, AuthMessage};
pub use call::{Call, Message, Reply};
pub use generator::Generator;
pub use run::{Difference, EtcdExited, InjectedBug, Pair};
pub use shrink::shrink;
pub use users::Users;
