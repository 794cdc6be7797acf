//! Sets up what is missing, and runs programs.

use std::env;
use std::path::PathBuf;
use std::process::{Command, Stdio};

const WASM_TARGET: &str = "wasm32-unknown-unknown";

/// What cargo tells this program of its own package. Build scripts that read such variables would take them for a change,
/// and have much compiled again that is there already.
const OF_THIS_PACKAGE: [&str; 2] = ["CARGO_MANIFEST_", "CARGO_PKG_"];

/// The cargo that runs this, as a user would start it.
pub fn cargo() -> Command {
    let mut command = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.current_dir(workspace());
    for (name, _) in env::vars_os() {
        let name = name.to_string_lossy();
        if OF_THIS_PACKAGE.iter().any(|start| name.starts_with(start)) {
            command.env_remove(&*name);
        }
    }
    command
}

/// The root of the workspace.
pub fn workspace() -> PathBuf {
    let mut root = PathBuf::from(env!("CARGO_MANIFEST_DIR"));
    root.pop();
    root
}

/// Where builds end up.
pub fn target_directory() -> PathBuf {
    workspace().join(env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into()))
}

/// Where release builds end up.
pub fn release_directory() -> PathBuf {
    target_directory().join("release")
}

/// Runs a program to its end; fails if it does.
pub fn run(command: &mut Command) -> Result<(), String> {
    let status = command
        .status()
        .map_err(|error| format!("cannot start {}: {error}", command.get_program().display()))?;
    if status.success() {
        return Ok(());
    }
    Err(format!("{} ended with {status}", command.get_program().display()))
}

/// Whether a program can be started here.
pub fn has(program: &str) -> bool {
    let mut asked = Command::new(program);
    asked.arg("--version").stdout(Stdio::null()).stderr(Stdio::null());
    asked.status().is_ok_and(|status| status.success())
}

/// Builds the server, and whatever it needs, and says where it is.
pub fn build_server() -> Result<PathBuf, String> {
    wasm_target()?;
    run(cargo().args(["build", "--release", "--package", "host"]))?;
    Ok(release_directory().join("instar"))
}

/// Builds the benchmark, and says where it is.
pub fn build_bench() -> Result<PathBuf, String> {
    wasm_target()?;
    // Tests are built to be there soon, a load generator must not be what is measured.
    let optimised = "profile.release.package.tests.opt-level=3";
    let build =
        ["build", "--release", "--config", optimised, "--package", "tests", "--bin", "bench"];
    run(cargo().args(build))?;
    Ok(release_directory().join("bench"))
}

/// One of LLVM's programs, in the compiler's own version; they are added if this toolchain lacks them.
pub fn llvm_tool(name: &str) -> Result<PathBuf, String> {
    let libraries = PathBuf::from(ask_rustc(&["target-libdir"])?);
    let tool = libraries.with_file_name("bin").join(name);
    if !tool.is_file() {
        let add = ["component", "add", "llvm-tools"];
        run(Command::new("rustup").args(add).current_dir(workspace()))
            .map_err(|error| format!("Rust's component llvm-tools cannot be added: {error}"))?;
    }
    Ok(tool)
}

/// The target of this system.
pub fn host_target() -> Result<String, String> {
    ask_rustc(&["host-tuple"])
}

/// Adds the Wasm target if this toolchain lacks it: the state machine is compiled to it.
pub fn wasm_target() -> Result<(), String> {
    add_target(WASM_TARGET, "the state machine is compiled to it")
}

/// The target whose programs need no library of the system; or why there is none here.
pub fn static_target() -> Result<String, String> {
    if std::env::consts::OS != "linux" {
        return Err(format!("programs of {} use its libraries", std::env::consts::OS));
    }
    let target = format!("{}-unknown-linux-musl", std::env::consts::ARCH);
    add_target(&target, "static programs are made with it")?;
    let compiler = Command::new("musl-gcc").arg("--version").output();
    match compiler.is_ok_and(|output| output.status.success()) {
        true => Ok(target),
        false => Err("there is no musl-gcc: it is in Debian's package musl-tools".to_owned()),
    }
}

/// What `rustc --print` says.
fn ask_rustc(question: &[&str]) -> Result<String, String> {
    let output =
        Command::new("rustc").arg("--print").args(question).current_dir(workspace()).output();
    let output = output.map_err(|error| format!("cannot start rustc: {error}"))?;
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned()),
        false => Err(String::from_utf8_lossy(&output.stderr).into_owned()),
    }
}

fn add_target(target: &str, why: &str) -> Result<(), String> {
    if PathBuf::from(ask_rustc(&["target-libdir", "--target", target])?).is_dir() {
        return Ok(());
    }
    eprintln!("adding the target {target}: {why}");
    run(Command::new("rustup").args(["target", "add", target]).current_dir(workspace())).map_err(
        |error| format!("{error}\nthe target {target} is missing and could not be added; without rustup, install it with your Rust"),
    )
}
