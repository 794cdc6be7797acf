//! Builds the test module that is written in TypeScript.

use std::fs::File;
use std::path::Path;
use std::process::Command;
use std::sync::OnceLock;

use crate::build_error::{BuildError, require};

/// Checks that npm and a recent Node are installed.
pub fn find_node() -> Result<(), BuildError> {
    let check = "process.exit(parseInt(process.versions.node) >= 26 ? 0 : 1)";
    require(Command::new("node").args(["--eval", check]), "Node.js 26")?;
    require(Command::new("npm").arg("--version"), "npm with Node.js 26")
}

/// Returns `tests/modules/probe-ts`, which has the name and behaviour of `tests/modules/probe`.
/// The first call builds it, and blocks for some seconds.
pub fn probe_ts() -> Result<&'static [u8], BuildError> {
    static BUILT: OnceLock<Result<Vec<u8>, BuildError>> = OnceLock::new();
    BUILT.get_or_init(build_probe).as_deref().map_err(BuildError::clone)
}

fn build_probe() -> Result<Vec<u8>, BuildError> {
    find_node()?;
    let modules = Path::new(env!("CARGO_MANIFEST_DIR"));
    let (sdk, probe) = (modules.join("../../sdk/ts"), modules.join("probe-ts"));
    // Other test processes use the same directories.
    let lock = File::open(probe.join("tsconfig.json"))?;
    lock.lock()?;
    // Unlike `npm ci`, this does nothing if the packages of the lock file are installed.
    run(&sdk, &["npm", "install", "--no-save", "--ignore-scripts", "--no-audit", "--no-fund"])?;
    let file = "target/probe.wasm";
    run(&probe, &["node", "../../../sdk/ts/tools/main.js", "build", file])?;
    Ok(std::fs::read(probe.join(file))?)
}

fn run(directory: &Path, command: &[&str]) -> Result<(), BuildError> {
    let output = Command::new("nice").args(command).current_dir(directory).output()?;
    if output.status.success() {
        return Ok(());
    }
    let printed = [output.stdout, output.stderr].concat();
    Err(BuildError::Failed(String::from_utf8_lossy(&printed).trim().to_owned()))
}
