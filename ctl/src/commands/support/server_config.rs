//! Reads a member's configuration as the server would, without this shell's variables.

use std::path::Path;

use instar_config::{Config, Invocation};

use crate::failure::Failure;

pub fn of_flags(flags: &[String]) -> Result<Box<Config>, Failure> {
    match Config::from_args_and_environment(flags.iter().map(Into::into), []) {
        Ok(Invocation::Serve(config)) => Ok(config),
        Ok(_) => Err(Failure::error("the flags do not describe a member")),
        Err(error) => Err(Failure::error(error.to_string())),
    }
}

pub fn of_file(path: &Path) -> Result<Box<Config>, Failure> {
    // An empty value would select the server's defaults.
    if path.as_os_str().is_empty() {
        return Err(Failure::arguments("--config-file is empty"));
    }
    of_flags(&[format!("--config-file={}", path.display())])
}
