//! Installs missing toolchain parts, and runs cargo and other commands.

use std::env;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::{lints, skip};

const WASM_TARGET: &str = "wasm32-unknown-unknown";
/// Has no figure, because a change to this file makes a release build its binaries again.
const FIRST_BUILD: &str = "the first build takes many minutes (docs/contributing/builds.md)";

/// Prefixes of the variables that cargo sets for this package. Build scripts that read them would
/// see a change and rebuild their dependents.
const PACKAGE_VARIABLE_PREFIXES: [&str; 2] = ["CARGO_MANIFEST_", "CARGO_PKG_"];

/// A cargo command with the environment that it would have in a shell.
pub fn cargo() -> Command {
    let mut command = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.current_dir(workspace());
    skip::pass_to(&mut command);
    for (name, _) in env::vars_os() {
        let name = name.to_string_lossy();
        if PACKAGE_VARIABLE_PREFIXES.iter().any(|start| name.starts_with(start)) {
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

/// Cargo's target directory.
pub fn target_directory() -> PathBuf {
    workspace().join(env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into()))
}

/// The output directory of the test build.
pub fn test_directory() -> PathBuf {
    target_directory().join("debug")
}

/// The output directory of the release profile.
pub fn release_directory() -> PathBuf {
    target_directory().join("release")
}

/// Runs a command, and fails if it exits with an error.
pub fn run(command: &mut Command) -> Result<(), String> {
    let status = command
        .status()
        .map_err(|error| format!("cannot start {}: {error}", command.get_program().display()))?;
    if status.success() {
        return Ok(());
    }
    Err(format!("{} exited with {status}", command.get_program().display()))
}

/// Runs a command and returns its standard output.
pub fn output(command: &mut Command) -> Result<String, String> {
    let program = command.get_program().display().to_string();
    let output = command.output().map_err(|error| format!("cannot start {program}: {error}"))?;
    if output.status.success() {
        Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    } else {
        Err(format!("{program} failed: {}", String::from_utf8_lossy(&output.stderr)))
    }
}

/// Adds a path to an I/O error.
pub fn at(path: &Path) -> impl FnOnce(std::io::Error) -> String {
    move |error| format!("{}: {error}", path.display())
}

/// `None` if the file that `result` is about does not exist.
pub fn if_exists<T>(path: &Path, result: std::io::Result<T>) -> Result<Option<T>, String> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(at(path)(error)),
    }
}

/// Creates a directory, or empties it.
pub fn empty_directory(path: &Path) -> Result<(), String> {
    if_exists(path, std::fs::remove_dir_all(path))?;
    std::fs::create_dir_all(path).map_err(at(path))
}

/// Finds a program in `PATH`, or else installs `packages` from conda-forge into `target/DIRECTORY`.
/// Returns `None` if that would take micromamba, and it is missing too.
pub fn conda_program(
    program: &str,
    directory: &str,
    packages: &[&str],
) -> Result<Option<PathBuf>, String> {
    let prefix = target_directory().join(directory);
    let installed = prefix.join("bin").join(program);
    let path = env::var_os("PATH").unwrap_or_default();
    let candidates = env::split_paths(&path).map(|directory| directory.join(program));
    if let Some(found) = candidates.chain([installed.clone()]).find(|file| file.is_file()) {
        return Ok(Some(found));
    }
    if !has("micromamba") {
        return Ok(None);
    }
    let mut install = Command::new("micromamba");
    install.args(["create", "--yes", "--quiet", "--channel", "conda-forge", "--prefix"]);
    run(install.arg(prefix).args(packages)).map(|()| Some(installed))
}

/// An S3 server: see `conda_program`.
pub fn seaweedfs() -> Result<Option<PathBuf>, String> {
    conda_program("weed", "seaweedfs", &["seaweedfs=4.18"])
}

/// Whether a program is installed.
pub fn has(program: &str) -> bool {
    let mut command = Command::new(program);
    command.arg("--version").stdout(Stdio::null()).stderr(Stdio::null());
    command.status().is_ok_and(|status| status.success())
}

/// Builds some targets of the test build, with the features of `cargo test --workspace`, so that no
/// command recompiles what another has built. `tests/support` selects all but the one named here.
pub fn build_for_tests(targets: &[&str]) -> Result<(), String> {
    wasm_target()?;
    let mut build = lints::cargo_for_tests();
    run(build.args(["build", "--workspace", "--features=instar-apply/testing"]).args(targets))
}

/// Builds both programs of the test build, which is the quickest to compile, and returns the server's path.
pub fn build_quick_server() -> Result<PathBuf, String> {
    eprintln!("building instar and instarctl; {FIRST_BUILD}");
    build_for_tests(&["--bin=instar", "--bin=instarctl"])?;
    Ok(test_directory().join("instar"))
}

/// Builds binaries as users get them, without the simulator's hooks. Returns their directory.
pub fn build_release(binaries: &[&str]) -> Result<PathBuf, String> {
    if binaries.contains(&"instar") {
        eprintln!("building the optimised server; {FIRST_BUILD}");
    }
    wasm_target()?;
    let mut build = cargo();
    // The packages are always the same, so that the dependencies keep their features.
    build.args(["build", "--release", "-p", "host", "-p", "ctl"]);
    run(build.args(binaries.iter().flat_map(|binary| ["--bin", binary])))?;
    Ok(release_directory())
}

/// Builds the server as users get it, and returns its path.
pub fn build_server() -> Result<PathBuf, String> {
    Ok(build_release(&["instar"])?.join("instar"))
}

/// Builds the benchmark on the test build's dependencies, and returns its path. Its own crate is
/// optimised, so that it can keep a server busy.
pub fn build_quick_bench() -> Result<PathBuf, String> {
    build_for_tests(&["--bin=bench", "--config=profile.dev.package.bench.opt-level=2"])?;
    Ok(test_directory().join("bench"))
}

/// Builds the benchmark for published results, and returns its path.
pub fn build_bench() -> Result<PathBuf, String> {
    wasm_target()?;
    run(cargo().args(["build", "--release", "--package", "bench"]))?;
    Ok(release_directory().join("bench"))
}

/// The path of an LLVM tool that matches the compiler. Installs the tools if needed.
pub fn llvm_tool(name: &str) -> Result<PathBuf, String> {
    let libraries = PathBuf::from(rustc_print(&["target-libdir"])?);
    let tool = libraries.with_file_name("bin").join(name);
    if !tool.is_file() {
        let add = ["component", "add", "llvm-tools"];
        run(Command::new("rustup").args(add).current_dir(workspace()))
            .map_err(|error| format!("Rust's component llvm-tools cannot be added: {error}"))?;
    }
    Ok(tool)
}

/// The host's target triple.
pub fn host_target() -> Result<String, String> {
    rustc_print(&["host-tuple"])
}

/// Adds the Wasm target if this toolchain lacks it: the state machine is compiled to it.
pub fn wasm_target() -> Result<(), String> {
    add_target(WASM_TARGET, "the state machine is compiled to it")
}

/// The target for static binaries, or why it is unavailable.
pub fn static_target() -> Result<String, String> {
    if std::env::consts::OS != "linux" {
        return Err(format!("static binaries are not supported on {}", std::env::consts::OS));
    }
    let target = format!("{}-unknown-linux-musl", std::env::consts::ARCH);
    add_target(&target, "static binaries need it")?;
    let compiler = Command::new("musl-gcc").arg("--version").output();
    if compiler.is_ok_and(|output| output.status.success()) {
        Ok(target)
    } else {
        Err("musl-gcc not found; on Debian, install musl-tools".to_owned())
    }
}

/// The output of `rustc --print`.
fn rustc_print(arguments: &[&str]) -> Result<String, String> {
    let output =
        Command::new("rustc").arg("--print").args(arguments).current_dir(workspace()).output();
    let output = output.map_err(|error| format!("cannot start rustc: {error}"))?;
    if output.status.success() {
        Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    } else {
        Err(String::from_utf8_lossy(&output.stderr).into_owned())
    }
}

pub fn add_target(target: &str, why: &str) -> Result<(), String> {
    if PathBuf::from(rustc_print(&["target-libdir", "--target", target])?).is_dir() {
        return Ok(());
    }
    eprintln!("adding the target {target}: {why}");
    run(Command::new("rustup").args(["target", "add", target]).current_dir(workspace())).map_err(
        |error| format!("{error}\nthe target {target} is missing and could not be added; without rustup, install it with your Rust"),
    )
}

/// Installs packages from PyPI into a virtual environment, and returns the directory of its programs.
/// Without a Python that can create one, reports a skip and returns `None`.
pub fn python_programs(directory: &Path, packages: &[&str]) -> Result<Option<PathBuf>, String> {
    // Debian has `ensurepip` in a package of its own.
    let check = "import ensurepip, sys, venv; assert sys.version_info >= (3, 15)";
    if output(Command::new("python3").args(["-c", check])).is_err() {
        let tools = packages.join(" and ");
        skip::skip(&format!("{tools} need Python 3.15 or later, on Debian with python3-venv"))?;
        return Ok(None);
    }
    let programs = directory.join("bin");
    run(Command::new("python3").args(["-m", "venv"]).arg(directory))?;
    let mut install = Command::new(programs.join("pip"));
    run(install.args(["install", "--quiet", "--disable-pip-version-check"]).args(packages))?;
    Ok(Some(programs))
}
