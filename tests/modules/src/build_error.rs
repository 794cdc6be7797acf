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
