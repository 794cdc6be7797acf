//! Builds a workspace package for WebAssembly and wraps it as a component.
//!
//! The build is reproducible, because all members of a cluster must run identical bytes. The output
//! depends only on the sources and the toolchain: local paths are remapped, and the outer build's
//! environment variables are removed.

use std::{
    env,
    ffi::OsString,
    fs,
    path::{Path, PathBuf},
    process::{Command, exit},
};

const TARGET: &str = "wasm32-unknown-unknown";

/// The size of the guest's stack in linear memory, in bytes. With the linker's default of 1 MiB
/// every fresh instance needs 17 more pages; with this it needs 3.
const GUEST_STACK_BYTES: u32 = 131_072;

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

/// Builds `package` into `OUT_DIR/machine.wasm`. `sources` are the paths that it depends on,
/// relative to the workspace root. On failure, exits the build script with an error message.
#[allow(dead_code, reason = "not every build script uses it")]
pub fn build(package: &str, sources: &[&str]) {
    build_into(package, sources, "machine");
}

/// Like `build`, but writes `OUT_DIR/<name>.wasm`.
pub fn build_into(package: &str, sources: &[&str], name: &str) {
    let out = PathBuf::from(required_env("OUT_DIR"));
    let root = workspace_root(Path::new(&required_env("CARGO_MANIFEST_DIR")));
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rerun-if-changed={}", root.join("host/build").display());
    for source in ["Cargo.toml", "Cargo.lock", "rust-toolchain.toml"].iter().chain(sources) {
        println!("cargo::rerun-if-changed={}", root.join(source).display());
    }

    let rustc = required_env("RUSTC");
    require_target(&rustc);
    let target_dir = shared_target_directory(&out);
    let mut cargo = Command::new(required_env("CARGO"));
    cargo
        .current_dir(&root)
        .args(["rustc", "--locked", "--profile", "guest", "--target", TARGET])
        .args(["--package", package, "--lib", "--crate-type", "cdylib"])
        .arg("--target-dir")
        .arg(&target_dir);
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
    cargo.env("CARGO_ENCODED_RUSTFLAGS", rust_flags(&rustc, &root, &target_dir));
    match cargo.status() {
        Ok(status) if status.success() => {}
        Ok(_) => fail(&format!("failed to build the component `{package}`; see the errors above")),
        Err(error) => fail(&format!("failed to run cargo for the WebAssembly build: {error}")),
    }

    let file = format!("{}.wasm", package.replace('-', "_"));
    let module = target_dir.join(TARGET).join("guest").join(file);
    if let Err(error) = componentize(&module, &out.join(format!("{name}.wasm"))) {
        fail(&format!("failed to convert {} to a component: {error}", module.display()));
    }
}

/// The target directory shared by all guests. The outer build's directory is locked, and a
/// directory per build script would compile the shared dependencies repeatedly, which takes longer
/// than the guests themselves.
///
/// Output files are named after their package, so a package must not be built here with two feature
/// sets.
fn shared_target_directory(out: &Path) -> PathBuf {
    // <target>/<profile>/build/<package>/out
    out.ancestors().nth(4).unwrap_or(out).join("guests")
}

fn componentize(module: &Path, component: &Path) -> Result<(), Box<dyn std::error::Error>> {
    let module = fs::read(module)?;
    let bytes = wit_component::ComponentEncoder::default()
        .validate(true)
        .module(&module)
        .and_then(|mut encoder| encoder.encode())
        .map_err(|error| format!("{error:#}"))?;
    fs::write(component, bytes)?;
    Ok(())
}

/// The rustc flags in cargo's encoded form: separated by 0x1f, so that paths may contain spaces.
fn rust_flags(rustc: &OsString, root: &Path, target_dir: &Path) -> OsString {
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

    let mut flags = OsString::from(format!("-Clink-arg=-zstack-size={GUEST_STACK_BYTES}"));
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
            "the state machine is compiled to WebAssembly, and this Rust toolchain lacks that target: run `rustup target add {TARGET}`"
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
fn workspace_root(package: &Path) -> PathBuf {
    match package.ancestors().find(|folder| folder.join("Cargo.lock").is_file()) {
        Some(root) => root.to_path_buf(),
        None => fail("no Cargo.lock above the package: run `cargo generate-lockfile`"),
    }
}

fn required_env(name: &str) -> OsString {
    env::var_os(name).unwrap_or_else(|| fail(&format!("{name} is not set: run this through cargo")))
}

fn fail(message: &str) -> ! {
    println!("cargo::error={}", message.replace('\n', " "));
    exit(1)
}
