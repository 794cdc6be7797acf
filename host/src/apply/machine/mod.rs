//! The life cycle of state machines: activation, probation, rollback, schema migration and shadow
//! runs.

pub(crate) mod auto_rollback;
pub(crate) mod commands;
pub(crate) mod context;
pub(crate) mod environment;
pub(crate) mod load;
pub(crate) mod migration;
pub(crate) mod readable;
pub(crate) mod schema;
pub(crate) mod shadow;
pub(crate) mod shadow_diff;
pub(crate) mod shadow_queries;
pub(crate) mod standby;
pub(crate) mod upload_views;
