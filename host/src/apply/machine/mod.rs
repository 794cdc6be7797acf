//! HEADER

pub(crate) mod auto_rollback;
pub(crate) mod commands;
pub(crate) mod environment;
pub(crate) mod migration;
pub(crate) mod schema;
pub(crate) mod shadow;
pub(crate) mod shadow_diff;
pub(crate) mod standby;
pub(crate) mod upload_views;
