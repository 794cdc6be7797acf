//! Extension modules: their host commands, the hooks that run inside entries, and their removal.

pub(crate) mod commands;
pub(crate) mod hooks;
pub(crate) mod kv_access;
pub(crate) mod removal;
