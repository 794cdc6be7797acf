//! Starts members with the settings that deployment tools generate, and checks the files,
//! endpoints, commands and log lines that those tools rely on. The tools themselves do not run.

mod installers;
mod logs;

pub use installers::*;
pub use logs::*;

/// For `instarctl`, whose defaults of 2 s and 5 s are too short for a busy host.
const TIMEOUTS: [&str; 2] = ["--dial-timeout=20s", "--command-timeout=20s"];
