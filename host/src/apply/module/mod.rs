//! HEADER

pub(crate) mod commands;
pub(crate) mod hooks;
pub(crate) mod kv_access;
pub(crate) mod removal;
