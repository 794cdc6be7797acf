//! Checks the Python code with ruff and mypy, which it installs from PyPI below `target`.

use std::process::Command;

use crate::setup;

const TOOLS: [&str; 3] = ["ruff==0.17.8", "mypy==2.5.0", "types-grpcio==1.86.1.20261226"];
const DIRECTORIES: [&str; 4] =
    ["examples/workers", "tests/grpc-python", "tests/hosts", "tests/kubeadm"];

pub fn run() -> Result<(), String> {
    let tools = setup::target_directory().join("python-tools");
    let Some(programs) = setup::python_programs(&tools, &TOOLS)? else { return Ok(()) };
    let checks: [(&str, &[&str]); 3] = [
        ("ruff", &["format", "--check", "--no-cache"]),
        ("ruff", &["check", "--no-cache"]),
        ("mypy", &["--cache-dir=/dev/null", "."]),
    ];
    for directory in DIRECTORIES {
        for (program, arguments) in checks {
            let mut check = Command::new(programs.join(program));
            setup::run(check.args(arguments).current_dir(setup::workspace().join(directory)))?;
        }
    }
    Ok(())
}
