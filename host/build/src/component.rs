//! Builds a workspace package for WebAssembly and wraps it as a component.

use std::{
    fs,
    path::{Path, PathBuf},
};

use crate::wasm;

/// The size of the guest's stack in linear memory, in bytes. With the linker's default of 1 MiB
/// every fresh instance needs 17 more pages; with this it needs 3.
const GUEST_STACK_BYTES: u32 = 131_072;

/// Builds `package` into `OUT_DIR/machine.wasm`. `sources` are the paths that it depends on,
/// relative to the workspace root. On failure, exits the build script with an error message.
pub fn build(package: &str, sources: &[&str]) {
    build_into(package, sources, "machine");
}

/// Like `build`, but writes `OUT_DIR/<name>.wasm`.
pub fn build_into(package: &str, sources: &[&str], name: &str) {
    let out = PathBuf::from(wasm::required_env("OUT_DIR"));
    let root = wasm::workspace_root();
    println!("cargo::rerun-if-changed=build.rs");
    for source in ["Cargo.toml", "Cargo.lock", "rust-toolchain.toml"].iter().chain(sources) {
        println!("cargo::rerun-if-changed={}", root.join(source).display());
    }

    // Output files are named after their package, so a package must not be built here with two
    // feature sets.
    let built = wasm::cargo(
        &format!("the component `{package}`"),
        &root,
        &["rustc", "--package", package, "--lib", "--crate-type", "cdylib"],
        &format!("-Clink-arg=-zstack-size={GUEST_STACK_BYTES}"),
        &wasm::shared_target_directory(&out, "guests"),
    );
    let module = built.join(format!("{}.wasm", package.replace('-', "_")));
    if let Err(error) = componentize(&module, &out.join(format!("{name}.wasm"))) {
        wasm::fail(&format!("failed to convert {} to a component: {error}", module.display()));
    }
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
