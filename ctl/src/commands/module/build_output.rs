//! Where a module's compiler writes, and the copy of its output to a module's file.

use std::fs;
use std::path::Path;

use crate::commands::support::project::cannot_write;
use crate::failure::Failure;

/// The build directory.
pub(super) const BUILD: &str = "target/module";
/// Every module for version 1 of the interface has this name in its type section.
const VERSION_1: &[u8] = b"instar:module/kv@1.0.0";

/// Writes a compiler's core module to `file`. A server would reject that of an SDK for version 1.
pub(super) fn write_module(built: &str, file: &Path) -> Result<(), Failure> {
    let module =
        fs::read(built).map_err(|error| Failure::error(format!("cannot read {built}: {error}")))?;
    if module.windows(VERSION_1.len()).any(|bytes| bytes == VERSION_1) {
        return Err(Failure::error(
            "this project has the SDK for version 1 of the module interface",
        )
        .with_hint(
            "replace its `sdk` directory with that of a project from `instarctl module new`",
        ));
    }
    fs::write(file, module).map_err(cannot_write(file))
}
