//! Starts members with the settings that deployment tools generate, and checks the files,
//! endpoints, commands and log lines that those tools rely on. The tools themselves do not run.

mod installers;
mod logs;

pub use installers::*;
pub use logs::*;
