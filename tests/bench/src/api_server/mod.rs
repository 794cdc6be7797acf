//! What a Kubernetes API server does to its store, for the scenarios.
//!
//! `objects` generates keys and values, and `resource` writes them and remembers what was
//! acknowledged. `traffic` runs open-loop writes while each `watcher` checks every event. `calls`
//! has the lists, compactions and backups.

pub mod calls;
pub mod objects;
pub mod resource;
pub mod traffic;
mod watcher;
