//! HEADER

pub(crate) mod auth;
pub(crate) mod cluster;
pub(crate) mod concurrency;
pub(crate) mod election;
pub(crate) mod health;
pub(crate) mod kv;
pub(crate) mod lease;
pub(crate) mod lock;
pub(crate) mod machine;
pub(crate) mod maintenance;
pub(crate) mod module;
pub(crate) mod quota;
pub(crate) mod watch;
