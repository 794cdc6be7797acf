//! The life cycle of state machines: dry runs and shadow runs, activation, probation, rollback and
//! repair, and schema migration.

pub(crate) mod auto_rollback;
pub(crate) mod commands;
pub(crate) mod context;
pub(crate) mod environment;
pub(crate) mod load;
pub(crate) mod migration;
pub(crate) mod migration_trial;
pub(crate) mod probation;
pub(crate) mod readable;
pub(crate) mod repair;
pub(crate) mod schema;
pub(crate) mod shadow;
pub(crate) mod shadow_diff;
pub(crate) mod shadow_queries;
pub(crate) mod standby;
pub(crate) mod upload_views;
pub(crate) mod whole_state;
