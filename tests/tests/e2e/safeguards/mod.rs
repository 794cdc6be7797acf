//! Tests of the safeguards for modules, state machines and upgrade finalisation.

mod lockout;
mod policies;
mod upgrade;

use std::path::Path;

use anyhow::Result;
use tests::case::Case;

use self::lockout::root_is_never_locked_out;
use self::policies::{failing_module_stays_active_and_is_reported, module_cannot_forge_log_lines};
pub use self::upgrade::make_public;
use self::upgrade::{loopback_member_does_not_enable_uploads, new_cluster_starts_finalised};
use crate::safeguards;

pub const CASES: &[Case] = &tests::cases![
    safeguards::new_cluster_starts_finalised,
    safeguards::loopback_member_does_not_enable_uploads,
    safeguards::failing_module_stays_active_and_is_reported,
    safeguards::module_cannot_forge_log_lines,
    safeguards::root_is_never_locked_out: long,
];

/// Writes a component to a file, and returns its path.
fn component_file(directory: &Path, name: &str, component: &[u8]) -> Result<String> {
    let path = directory.join(format!("{name}.wasm"));
    std::fs::write(&path, component)?;
    Ok(path.display().to_string())
}
