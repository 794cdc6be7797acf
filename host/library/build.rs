//! Builds the standard modules into `OUT_DIR`, from where `src/lib.rs` embeds them.

use std::{fs, path::PathBuf};

use instar_build::wasm;

const MODULES: [&str; 8] =
    ["audit", "counter", "policy", "queue", "quota", "rate-limit", "search", "ttl"];
const SHARED: [&str; 2] = ["common", "expression"];
/// What else the modules are built from, relative to the workspace root. Cargo scans a directory,
/// so `modules` as a whole would include a `modules/target`.
const SOURCES: [&str; 7] = [
    "kubernetes-decoder/Cargo.toml",
    "kubernetes-decoder/src",
    "modules/Cargo.toml",
    "modules/Cargo.lock",
    "rust-toolchain.toml",
    "sdk/Cargo.toml",
    "sdk/src",
];

fn main() {
    let out = PathBuf::from(wasm::required_env("OUT_DIR"));
    let root = wasm::workspace_root();
    let modules = root.join("modules");
    for source in SOURCES.iter().map(|source| root.join(source)) {
        println!("cargo::rerun-if-changed={}", source.display());
    }
    for package in SHARED.iter().chain(&MODULES) {
        println!("cargo::rerun-if-changed={}", modules.join(package).display());
    }

    let built = wasm::cargo(
        "the standard modules",
        &modules,
        &["build", "--workspace"],
        // The SDK provides this back end.
        r#"--cfg=getrandom_backend="custom""#,
        &wasm::shared_target_directory(&out, "modules"),
    );
    for name in MODULES {
        let module = built.join(format!("{}.wasm", name.replace('-', "_")));
        if let Err(error) = fs::copy(&module, out.join(format!("{name}.wasm"))) {
            wasm::fail(&format!("failed to copy {}: {error}", module.display()));
        }
    }
}
