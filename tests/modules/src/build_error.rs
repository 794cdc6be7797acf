//! The error of building a test module that is not written in Rust.

use std::{fmt, io};

/// Why a module could not be built.
#[derive(Clone, Debug)]
pub enum BuildError {
    /// The toolchain is not installed. A test should be skipped, unless `CI` is set.
    NoToolchain(String),
    /// The build failed, with this output.
    Failed(String),
}

impl fmt::Display for BuildError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            BuildError::NoToolchain(advice) => f.write_str(advice),
            BuildError::Failed(output) => write!(f, "cannot build the probe module: {output}"),
        }
    }
}

impl std::error::Error for BuildError {}

impl From<io::Error> for BuildError {
    fn from(error: io::Error) -> Self {
        BuildError::Failed(error.to_string())
    }
}

/// Runs a command that succeeds if `tool` is installed in a version that works.
pub(crate) fn require(check: &mut std::process::Command, tool: &str) -> Result<(), BuildError> {
    let cause = match check.output() {
        Ok(output) if output.status.success() => return Ok(()),
        Ok(output) => output.status.to_string(),
        Err(error) => error.to_string(),
    };
    let program = check.get_program().display();
    Err(BuildError::NoToolchain(format!("install {tool} or later ({program}: {cause})")))
}
