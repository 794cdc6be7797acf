//! Concurrency commands: `lock` and `elect`.

pub mod elect;
pub mod lock;
pub mod session;
