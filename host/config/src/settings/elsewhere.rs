//! Reads the settings of another process, such as an etcd in a container, whose paths differ from this one's.
//!
//! Invariant: paths are translated before the checks, because some checks depend on the data directory.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use super::parse::{self, FlagValues, Notice, path, text};
use super::sources::{self, Locate};
use super::value::Value;
use super::{AuthToken, Config, ConfigError, flags};

/// The flags that another process has from its arguments, its variables or its configuration file.
pub struct OtherSettings {
    given: FlagValues,
    notices: Vec<Notice>,
}

impl OtherSettings {
    /// # Errors
    /// A flag, a variable or the configuration file is invalid.
    pub fn read(
        arguments: impl IntoIterator<Item = OsString>,
        environment: impl IntoIterator<Item = (OsString, OsString)>,
        locate: Locate<'_>,
    ) -> Result<Self, ConfigError> {
        let (given, notices) = parse::arguments(arguments)?;
        let (given, notices) = sources::complete(given, notices, environment, locate)?;
        Ok(Self { given, notices })
    }

    /// Whether no flag is set.
    pub fn is_empty(&self) -> bool {
        self.given.names().next().is_none()
    }

    /// The flags that `running` sets, and that are missing here or have another value. Paths are not
    /// compared, because a container has its own.
    pub fn departures_from(&self, running: &Self) -> BTreeSet<&'static str> {
        let differs = |name: &&str| match *name {
            "data-dir" => false,
            _ if is_path(name) => {
                path(&self.given, name).is_some() != path(&running.given, name).is_some()
            }
            _ => self.given.value(name) != running.given.value(name),
        };
        running.given.names().filter(differs).collect()
    }

    /// The certificates, keys and revocation lists, as the other process names them.
    pub fn files(&self) -> Vec<PathBuf> {
        let names = self.given.names().filter(|name| name.ends_with("-file"));
        names.filter_map(|name| path(&self.given, name)).collect()
    }

    /// The data directory, as the other process names it.
    pub fn data_dir(&self) -> PathBuf {
        sources::data_dir(&self.given)
    }

    /// `data_dir` is a path of this process. Returns `None` if the flags start no server.
    ///
    /// # Errors
    /// The server would refuse these settings.
    pub fn config(
        self,
        locate: Locate<'_>,
        data_dir: &Path,
    ) -> Result<Option<Config>, ConfigError> {
        let Self { mut given, notices } = self;
        if sources::other_invocation(&given).is_some() {
            return Ok(None);
        }
        let mut paths = vec![("data-dir", data_dir.to_owned())];
        for name in given.names().filter(|name| is_path(name) && *name != "data-dir") {
            if !text(&given, name).is_empty() {
                paths.push((name, locate(text(&given, name).as_ref())));
            }
        }
        for (name, path) in paths {
            if let Some(flag) = flags::find(name) {
                given.set(flag, Value::Text(path.to_string_lossy().into_owned()));
            }
        }
        let mut config = Config::of_server(given, notices)?;
        if let AuthToken::Jwt(jwt) = &mut config.auth.token {
            for key in [&mut jwt.public_key, &mut jwt.private_key].into_iter().flatten() {
                *key = locate(key);
            }
        }
        Ok(Some(config))
    }
}

fn is_path(flag: &str) -> bool {
    let others = ["discovery-cert", "discovery-key", "discovery-cacert", "request-log"];
    flag.ends_with("-file") || flag.ends_with("-dir") || others.contains(&flag)
}
