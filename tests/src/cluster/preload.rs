//! Builds `preload.c` with the C compiler that the Rust toolchain links with.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use anyhow::{Context, Result, anyhow, ensure};

/// Makes the process that `command` starts load the library.
pub(super) fn preload(command: &mut Command) -> Result<()> {
    static LIBRARY: OnceLock<Result<PathBuf, String>> = OnceLock::new();
    let library = LIBRARY.get_or_init(|| build_library().map_err(|error| format!("{error:#}")));
    command.env("LD_PRELOAD", library.as_ref().map_err(|error| anyhow!("{error}"))?);
    Ok(())
}

/// Compiles the library next to the test's executable.
fn build_library() -> Result<PathBuf> {
    let library = std::env::current_exe()?.with_file_name("preload.so");
    // Other test processes may be using the library, or building it.
    let new = library.with_extension(format!("{}.so", std::process::id()));
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/cluster/preload.c");
    let mut cc = Command::new("cc");
    cc.args(["-shared", "-fPIC", "-O1", "-o"]).arg(&new).arg(source).arg("-ldl");
    let output = cc.output().context("run cc")?;
    ensure!(output.status.success(), "cc failed: {}", String::from_utf8_lossy(&output.stderr));
    fs::rename(&new, &library).context("install the library")?;
    Ok(library)
}
