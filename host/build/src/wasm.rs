//! Runs cargo for WebAssembly from a build script.
//!
//! The build is reproducible, because all members of a cluster must run identical bytes. The output
//! depends only on the sources and the toolchain: local paths are remapped, and the outer build's
//! environment variables are removed.

use std::{
    env,
    ffi::OsString,
    path::{Path, PathBuf},
    process::{Command, exit},
};

const TARGET: &str = "wasm32-unknown-unknown";
const PROFILE: &str = "guest";

/// Environment variables of the outer build that would affect the guest's build.
const OUTER_BUILD_VARIABLES: [&str; 15] = [
    "CARGO_BUILD_TARGET",
    "CARGO_ENCODED_RUSTFLAGS",
    "CARGO_INCREMENTAL",
    "CARGO_MAKEFLAGS",
    "CARGO_TARGET_DIR",
    "DEBUG",
    "MAKEFLAGS",
    "OPT_LEVEL",
    "OUT_DIR",
    "PROFILE",
    "RUSTC_WORKSPACE_WRAPPER",
    "RUSTC_WRAPPER",
    "RUSTFLAGS",
    "RUSTDOCFLAGS",
    "TARGET",
];

/// Runs cargo with `arguments` on the workspace at `workspace`, and returns the directory of the
/// `.wasm` files. `flag` is passed to rustc for all crates. On failure, exits the build script with
/// an error message that names `what`.
pub fn cargo(
    what: &str,
    workspace: &Path,
    arguments: &[&str],
    flag: &str,
    target_dir: &Path,
) -> PathBuf {
    let rustc = required_env("RUSTC");
    require_target(&rustc);
    let mut cargo = Command::new(required_env("CARGO"));
    cargo
        .current_dir(workspace)
        .args(arguments)
        .args(["--locked", "--profile", PROFILE, "--target", TARGET])
        .arg("--target-dir")
        .arg(target_dir);
    for (name, _) in env::vars_os() {
        let name = name.to_string_lossy();
        let prefixes = [
            "CARGO_CFG_",
            "CARGO_FEATURE_",
            "CARGO_PROFILE_",
            "CARGO_RESOLVER_",
            "CARGO_UNSTABLE_",
            "DEP_",
        ];
        if OUTER_BUILD_VARIABLES.contains(&&*name) || prefixes.iter().any(|it| name.starts_with(it))
        {
            cargo.env_remove(&*name);
        }
    }
    cargo.env("CARGO_ENCODED_RUSTFLAGS", rust_flags(&rustc, &workspace_root(), target_dir, flag));
    match cargo.status() {
        Ok(status) if status.success() => target_dir.join(TARGET).join(PROFILE),
        Ok(_) => fail(&format!("failed to build {what}; see the errors above")),
        Err(error) => fail(&format!("failed to run cargo for the WebAssembly build: {error}")),
    }
}

/// A target directory of this name, which all build scripts and profiles share. The outer build's
/// directory is locked, and a directory per build script would compile the shared dependencies
/// repeatedly, which takes longer than the guests themselves.
pub fn shared_target_directory(out: &Path, name: &str) -> PathBuf {
    // <target>/<profile>/build/<package>/<hash>/out
    out.ancestors().nth(5).unwrap_or(out).join(name)
}

/// The rustc flags in cargo's encoded form: separated by 0x1f, so that paths may contain spaces.
fn rust_flags(rustc: &OsString, root: &Path, target_dir: &Path, own: &str) -> OsString {
    let home = env::var_os("CARGO_HOME")
        .map(PathBuf::from)
        .or_else(|| env::home_dir().map(|home| home.join(".cargo")));
    let sysroot = PathBuf::from(rustc_output(rustc, &["--print", "sysroot"]));
    let version = rustc_output(rustc, &["--verbose", "--version"]);
    let commit = version.lines().find_map(|line| line.strip_prefix("commit-hash: "));

    // The last matching prefix wins, so list them from most general to most specific.
    let mut prefixes = vec![(root.to_path_buf(), "/instar".to_owned())];
    prefixes.push((target_dir.to_path_buf(), "/target".to_owned()));
    prefixes.extend(home.map(|home| (home, "/cargo".to_owned())));
    prefixes.push((sysroot.clone(), "/rust".to_owned()));
    // The output must not depend on whether `rust-src` is installed.
    let library = format!("/rustc/{}", commit.unwrap_or("unknown"));
    prefixes.push((sysroot.join("lib/rustlib/src/rust"), library));

    let mut flags = OsString::from(own);
    for (from, to) in prefixes {
        flags.push("\x1f--remap-path-prefix=");
        flags.push(from);
        flags.push("=");
        flags.push(to);
    }
    flags
}

/// Fails the build, with the command that fixes it, if the WebAssembly target is not installed.
fn require_target(rustc: &OsString) {
    let libraries = rustc_output(rustc, &["--print", "target-libdir", "--target", TARGET]);
    if !Path::new(&libraries).is_dir() {
        fail(&format!(
            "parts of Instar are compiled to WebAssembly, and this Rust toolchain lacks that target: run `rustup target add {TARGET}`"
        ));
    }
}

fn rustc_output(rustc: &OsString, arguments: &[&str]) -> String {
    match Command::new(rustc).args(arguments).output() {
        Ok(output) if output.status.success() => {
            String::from_utf8_lossy(&output.stdout).trim().to_owned()
        }
        Ok(output) => {
            fail(&format!("rustc {arguments:?}: {}", String::from_utf8_lossy(&output.stderr)))
        }
        Err(error) => fail(&format!("cannot run rustc: {error}")),
    }
}

/// The nearest ancestor directory that contains Cargo.lock.
pub fn workspace_root() -> PathBuf {
    let package = PathBuf::from(required_env("CARGO_MANIFEST_DIR"));
    match package.ancestors().find(|folder| folder.join("Cargo.lock").is_file()) {
        Some(root) => root.to_path_buf(),
        None => fail("no Cargo.lock above the package: run `cargo generate-lockfile`"),
    }
}

pub fn required_env(name: &str) -> OsString {
    env::var_os(name).unwrap_or_else(|| fail(&format!("{name} is not set: run this through cargo")))
}

pub fn fail(message: &str) -> ! {
    println!("cargo::error={}", message.replace('\n', " "));
    exit(1)
}
