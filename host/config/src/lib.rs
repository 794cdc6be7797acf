//! What every part of the server needs: its settings, limits, execution environments and log.
//!
//! The crate performs no network I/O and depends on no other part of the server.

mod environment;
pub mod limits;
pub mod logging;
mod settings;

pub use environment::{ARCHITECTURE, Environment, Unsupported, check_support};
pub use settings::*;
