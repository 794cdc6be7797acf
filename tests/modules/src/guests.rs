//! Builds the test module that is written in Go.

use std::fs::File;
use std::path::Path;
use std::process::Command;
use std::sync::OnceLock;

use crate::build_error::{BuildError, require};

/// Checks that a Go is installed that accepts the probe's `go.mod`.
pub fn find_go() -> Result<(), BuildError> {
    let probe = Path::new(env!("CARGO_MANIFEST_DIR")).join("probe-go");
    require(Command::new("go").args(["list", "-m"]).current_dir(probe), "Go 1.27")
}

/// Returns `tests/modules/probe-go`, which has the name and behaviour of `tests/modules/probe`.
/// The first call builds it, and blocks for up to a minute if Go's cache is empty.
pub fn probe_go() -> Result<&'static [u8], BuildError> {
    static BUILT: OnceLock<Result<Vec<u8>, BuildError>> = OnceLock::new();
    BUILT.get_or_init(build_probe).as_deref().map_err(BuildError::clone)
}

fn build_probe() -> Result<Vec<u8>, BuildError> {
    find_go()?;
    let probe = Path::new(env!("CARGO_MANIFEST_DIR")).join("probe-go");
    // Other test processes write the same file.
    let lock = File::open(probe.join("main.go"))?;
    lock.lock()?;
    let file = probe.join("target/probe.wasm");
    let mut build = Command::new("nice");
    build.args(["go", "build", "-buildmode=c-shared", "-trimpath", "-buildvcs=false"]);
    build.args(["-ldflags=-s -w -buildid=", "-o"]).arg(&file);
    build.env("GOOS", "wasip1").env("GOARCH", "wasm");
    build.current_dir(&probe);
    let output = build.output()?;
    if !output.status.success() {
        return Err(BuildError::Failed(String::from_utf8_lossy(&output.stderr).trim().to_owned()));
    }
    Ok(std::fs::read(file)?)
}
