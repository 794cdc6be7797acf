//! Concurrency commands: `lock` and `elect`.

pub mod elect;
pub mod guard;
pub mod lock;
mod process_tree;
mod queue;
mod session;
mod signals;
