//! Validates the files in `compose/` against the Kubernetes and Compose schemas, and with systemd.

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::setup;

/// Installed from PyPI below `target`. They include the schemas.
const VALIDATORS: [&str; 2] = ["kubernetes-validate==1.37.0", "check-jsonschema==0.40.0"];
const KUBERNETES: &str = "compose/kubernetes/instar.yaml";
const COMPOSE: &str = "compose/compose.yaml";
const UNIT: &str = "compose/systemd/instar.service";
/// The unit's binary need not be installed, so the check substitutes one that is.
const PROGRAMS: (&str, &str) = ("/usr/local/bin/instar", "/bin/true");

/// Runs the checks whose tools are available, and reports the others as skipped.
pub fn run() -> Result<(), String> {
    let directory = setup::target_directory().join("validators");
    if setup::has("python3") {
        schemas(&directory)?;
    } else {
        println!("skipped: {KUBERNETES} and {COMPOSE}, as there is no python3");
    }
    if setup::has("systemd-analyze") {
        unit(&setup::target_directory())?;
    } else {
        println!("skipped: {UNIT}, as there is no systemd-analyze");
    }
    Ok(())
}

fn schemas(directory: &Path) -> Result<(), String> {
    let programs = directory.join("bin");
    setup::run(Command::new("python3").args(["-m", "venv"]).arg(directory))?;
    let mut install = Command::new(programs.join("pip"));
    setup::run(
        install.args(["install", "--quiet", "--disable-pip-version-check"]).args(VALIDATORS),
    )?;
    let mut kubernetes = Command::new(programs.join("kubernetes-validate"));
    setup::run(kubernetes.current_dir(setup::workspace()).args(["--strict", KUBERNETES]))?;
    let mut compose = Command::new(programs.join("check-jsonschema"));
    let schema = ["--builtin-schema", "vendor.compose-spec", COMPOSE];
    setup::run(compose.current_dir(setup::workspace()).args(schema))
}

fn unit(directory: &Path) -> Result<(), String> {
    let text = fs::read_to_string(setup::workspace().join(UNIT));
    let text = text.map_err(|error| format!("{UNIT}: {error}"))?;
    let copy = directory.join("instar.service");
    fs::write(&copy, text.replace(PROGRAMS.0, PROGRAMS.1))
        .map_err(|error| format!("{}: {error}", copy.display()))?;
    setup::run(Command::new("systemd-analyze").arg("verify").arg(&copy))?;
    println!("ok -- {UNIT}");
    Ok(())
}
