//! `State`, the single writer. `state` defines it, and each other file adds one of its jobs.

mod checkpoints;
mod commits;
mod derived_tables;
mod file_writes;
pub(crate) mod open_file;
mod replace;
pub(crate) mod state;
