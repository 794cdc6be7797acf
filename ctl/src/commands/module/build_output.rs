//! Where a module's compiler writes, and the conversion of its output to a module's file.

use std::fs;
use std::path::Path;

use crate::commands::support::project::{cannot_write, to_component};
use crate::failure::Failure;

/// The build directory.
pub(super) const BUILD: &str = "target/module";
/// Every module for version 1 of the interface has this name in its type section.
const VERSION_1: &[u8] = b"instar:module/kv@1.0.0";

/// Writes a compiler's core module to `file` in the form that a server accepts. A project with an
/// SDK for version 1 of the interface needs a component.
pub(super) fn write_module(built: &str, file: &Path) -> Result<(), Failure> {
    let mut module =
        fs::read(built).map_err(|error| Failure::error(format!("cannot read {built}: {error}")))?;
    if module.windows(VERSION_1.len()).any(|bytes| bytes == VERSION_1) {
        module = to_component(built, &module)?;
    }
    fs::write(file, module).map_err(cannot_write(file))
}
