//! Builds binaries for 64-bit Arm on another host, and runs them under QEMU.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::skip::skip;
use crate::{e2e, setup};

pub const TARGET: &str = "aarch64-unknown-linux-gnu";
pub const STRIP: &str = "aarch64-linux-gnu-strip";
const COMPILER: &str = "aarch64-linux-gnu-gcc";
/// From conda-forge. Debian 12 has QEMU 7, which needs 6 GB of memory for each terabyte of address
/// space that the server reserves.
const EMULATOR: &str = "qemu-execve-aarch64";
const EMULATOR_PACKAGE: &str = "qemu-execve-aarch64=10.2";
/// Where Debian installs the target's C library.
const SYSTEM_ROOT: &str = "/usr/aarch64-linux-gnu";

/// Checks the toolchain, and installs what it can. Returns the emulator.
pub fn prepare() -> Result<PathBuf, String> {
    if !setup::has(COMPILER) {
        return Err(format!(
            "{COMPILER} not found; on Debian, install gcc-aarch64-linux-gnu and libc6-dev-arm64-cross"
        ));
    }
    setup::wasm_target()?;
    setup::add_target(TARGET, "binaries for Arm need it")?;
    let emulator = setup::conda_program(EMULATOR, "qemu", &[EMULATOR_PACKAGE])?;
    emulator.ok_or_else(|| format!("{EMULATOR} not found; install micromamba"))
}

/// Makes a cargo command use the target's linker.
pub fn cross_compiling(cargo: &mut Command) -> &mut Command {
    cargo.env("CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER", COMPILER)
}

pub fn emulated(emulator: &Path, program: &Path) -> Command {
    let mut command = Command::new(emulator);
    command.args(["-L", SYSTEM_ROOT]).arg(program);
    command
}

/// Runs a cluster in which one member is on Arm: see `tests/tests/e2e/architectures.rs`.
pub fn test() -> Result<(), String> {
    let emulator = match prepare() {
        Ok(emulator) => emulator,
        Err(why) => return skip(&why),
    };
    let mut build = setup::cargo();
    build.args(["build", "--package", "host", "--bin", "instar", "--target", TARGET]);
    setup::run(cross_compiling(&mut build).env("CARGO_INCREMENTAL", "0"))?;
    let server = setup::target_directory().join(TARGET).join("debug/instar");
    setup::run(emulated(&emulator, &server).arg("--precompile"))?;
    test_server(&emulator, &server)
}

/// The same with a server that is built and precompiled.
pub fn test_server(emulator: &Path, server: &Path) -> Result<(), String> {
    let script = server.with_extension("sh");
    let emulator = emulator.display();
    let text = format!("#!/bin/sh\nexec '{emulator}' -L {SYSTEM_ROOT} \"${{0%.sh}}\" \"$@\"\n");
    fs::write(&script, text).map_err(setup::at(&script))?;
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).map_err(setup::at(&script))?;
    // The variable also selects the cases.
    setup::run(e2e::on_test_build()?.env("INSTAR_OTHER_ARCHITECTURE", script))
}
