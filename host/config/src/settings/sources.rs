//! Combines the command line with the environment variables or the configuration file, and determines which
//! action they ask of the binary.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use super::error::ConfigError;
use super::parse::{self, FlagValues, Notice, boolean, path, text};
use super::value::Value;
use super::{Invocation, beside_file, deprecated, file, help};

/// Returns the path under which this process finds a file that the settings name.
pub type Locate<'a> = &'a dyn Fn(&Path) -> PathBuf;

/// What the arguments ask for, unless that is to serve.
pub(super) fn other_invocation(given: &FlagValues) -> Option<Invocation> {
    if boolean(given, "help") {
        return Some(Invocation::Print(help::help()));
    }
    let switches = [
        ("version", Invocation::Version),
        ("precompile", Invocation::Precompile),
        ("check-host", Invocation::CheckHost),
        ("rehearse", Invocation::Rehearse),
        ("replay-archive", Invocation::ReplayArchive),
    ];
    if let Some((_, invocation)) = switches.into_iter().find(|(flag, _)| boolean(given, flag)) {
        return Some(invocation);
    }
    let module = path(given, "test-module").map(Invocation::TestModule);
    module.or_else(|| path(given, "test-machine").map(Invocation::TestMachine))
}

/// Adds the variables to the arguments, or combines both with the configuration file.
pub(super) fn complete(
    mut given: FlagValues,
    mut notices: Vec<Notice>,
    environment: impl IntoIterator<Item = (OsString, OsString)>,
    locate: Locate<'_>,
) -> Result<(FlagValues, Vec<Notice>), ConfigError> {
    deprecated::check_arguments(&given)?;
    let environment: Vec<(OsString, OsString)> = environment.into_iter().collect();
    if let Some(path) = config_file(&given, &environment) {
        // The file names the data directory, and would make a throwaway server open real data.
        if boolean(&given, "ephemeral") {
            return Err(ConfigError::NotEphemeral("config-file"));
        }
        let beside = given;
        (given, notices) = file::read(&locate(path.as_ref()).to_string_lossy())?;
        if boolean(&given, "paths-from-config-file") {
            anchor_paths(&mut given, Path::new(&path).parent().unwrap_or(Path::new("")));
        }
        beside_file::read(&mut given, beside, environment, &mut notices);
    } else {
        notices.extend(parse::environment(&mut given, environment)?);
    }
    notices.extend(deprecated::translate(&mut given));
    Ok((given, notices))
}

/// Makes the relative paths start at `directory`.
fn anchor_paths(given: &mut FlagValues, directory: &Path) {
    let anchored = |path: PathBuf| Value::Text(directory.join(path).to_string_lossy().into_owned());
    let data = anchored(data_dir(given));
    given.replace("data-dir", data);
    let is_path =
        |name: &&str| name.ends_with("-file") || name.ends_with("-dir") && *name != "data-dir";
    for name in Vec::from_iter(given.names().filter(is_path)) {
        if let Some(path) = path(given, name) {
            given.replace(name, anchored(path));
        }
    }
}

/// The configuration file, if there is one.
fn config_file(given: &FlagValues, environment: &[(OsString, OsString)]) -> Option<String> {
    let flag = text(given, "config-file");
    if !flag.is_empty() {
        return Some(flag);
    }
    let variable = environment.iter().find(|(name, _)| name == "ETCD_CONFIG_FILE");
    variable.map(|(_, path)| path.to_string_lossy().into_owned()).filter(|path| !path.is_empty())
}

pub(super) fn data_dir(given: &FlagValues) -> PathBuf {
    path(given, "data-dir").unwrap_or_else(|| format!("{}.etcd", text(given, "name")).into())
}
