//! The server's settings, limits, execution environments and logging.
//!
//! The crate performs no network I/O and depends on no other part of the server.

mod earlier;
mod environment;
pub mod limits;
pub mod logging;
pub mod machine_library;
pub mod release;
mod settings;
pub mod size;

pub use earlier::{GuestRules, ModuleRules, ReactionPages, Rules, Ruleset};
pub use environment::{ARCHITECTURE, Environment, StateFormat, Unsupported, check_support};
pub use settings::*;

/// The Wasm custom section whose content replaces the name that a module gives itself.
pub const MODULE_NAME_SECTION: &str = "instar-module-name";
