//! The life cycle of state machines: dry runs and shadow runs, activation, probation, rollback and
//! repair, and schema migration.

pub mod auto_rollback;
pub(crate) mod commands;
pub(crate) mod context;
pub mod environment;
pub mod load;
pub(crate) mod migration;
pub mod probation;
pub mod readable;
pub mod repair;
pub mod schema;
pub mod shadow;
pub mod shadow_diff;
pub(crate) mod shadow_queries;
pub(crate) mod standby;
pub mod trial;
pub mod upgrade;
pub mod upload_views;
pub mod whole_state;
