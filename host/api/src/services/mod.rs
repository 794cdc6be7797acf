//! The gRPC services, one file each, and their helpers: `checks`, `concurrency`, `interruption`,
//! `live`, `mount`, `quota` and `waiting`.

pub(crate) mod auth;
pub(crate) mod browse;
pub(crate) mod checks;
pub(crate) mod cluster;
pub(crate) mod cluster_status;
pub(crate) mod concurrency;
pub(crate) mod election;
pub(crate) mod health;
pub(crate) mod interruption;
pub(crate) mod kv;
pub(crate) mod last_delete;
pub(crate) mod lease;
mod live;
pub(crate) mod load;
pub(crate) mod lock;
pub(crate) mod machine;
pub(crate) mod maintenance;
pub(crate) mod module;
mod mount;
pub(crate) mod plan;
pub(crate) mod procedure;
pub(crate) mod quota;
pub(crate) mod reflection;
mod request;
mod tenant_status;
pub(crate) mod tenants;
mod waiting;
pub(crate) mod watch;
mod write_reads;
