//! Runs the Kubernetes control plane on an Instar cluster.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::setup;

/// Installed from conda-forge below `target`, unless they are in `PATH`.
const PACKAGES: [&str; 2] = ["kubernetes-server=1.34", "kubernetes-client=1.34"];
const INSTALLER: &str = "micromamba";
const PROGRAM: &str = "kube-apiserver";

/// Installs Kubernetes if needed and runs the test. `--install` only installs it.
pub fn run(options: &[String]) -> Result<(), String> {
    let programs = match in_path() {
        Some(directory) => directory,
        None if setup::has(INSTALLER) => install()?,
        None => {
            return Err(format!(
                "{PROGRAM} not found; install it, or {INSTALLER} to have it downloaded"
            ));
        }
    };
    match options {
        [] => test(&programs),
        [option] if option == "--install" => Ok(()),
        other => Err(format!("the only option is --install, not {other:?}")),
    }
}

fn test(programs: &Path) -> Result<(), String> {
    setup::wasm_target()?;
    let mut test = setup::cargo();
    // With a single package, cargo would rebuild the dependencies with other features.
    test.args(["test", "--release", "--workspace", "--test", "e2e", "--", "kubernetes"]);
    setup::run(test.env("INSTAR_KUBERNETES", programs))
}

fn in_path() -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path).find(|directory| directory.join(PROGRAM).is_file())
}

fn install() -> Result<PathBuf, String> {
    let directory = setup::target_directory().join("kubernetes");
    let programs = directory.join("bin");
    if !programs.join(PROGRAM).is_file() {
        let mut install = Command::new(INSTALLER);
        install.args(["create", "--yes", "--quiet", "--channel", "conda-forge", "--prefix"]);
        setup::run(install.arg(&directory).args(PACKAGES))?;
    }
    Ok(programs)
}
