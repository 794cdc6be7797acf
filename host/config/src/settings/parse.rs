//! Reads the command line and the environment into values, by the table of flags.
//!
//! The syntax is that of Go's `flag` package, because scripts that start etcd use all of it: one dash or two, `-f v`
//! and `-f=v`, booleans without a value, and the last of repeated flags wins. clap knows neither long flags with one
//! dash nor this treatment of booleans, so the table has a parser of its own.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::net::IpAddr;

use super::error::ConfigError;
use super::flags::{self, Effect, Flag};
use super::value::{Kind, Value};

/// The values that were given, by the names of their flags.
#[derive(Debug)]
pub(super) struct Given {
    values: BTreeMap<&'static str, Value>,
    from_file: bool,
}

/// What the environment has to be told of, once there is a log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Notice {
    /// A variable that set a flag.
    Used { variable: String, value: String },
    /// A variable that looks like a flag's, and is none.
    Unrecognized { variable: String },
    /// A flag that was given, and has no effect.
    WithoutEffect { flag: &'static str, reason: &'static str },
    /// From where the member connects to others, as it was asked to decide; none: no peer URL has such an address.
    LocalAddress { address: Option<IpAddr> },
    /// A flag of times long past.
    Ignored { flag: String },
    /// A configuration file in the place of everything else.
    File { path: String },
    /// A key of the file that is no flag's.
    UnknownKey { key: String },
    /// A URL without TLS, though there is a certificate for its side: `client` or `peer`.
    Insecure { side: &'static str, url: String },
    /// An option of `--auth-token=jwt` that nobody knows.
    JwtOption { name: String },
    /// A cost that bcrypt does not have, and the one in its place.
    BcryptCost { given: u64, taken: u32 },
}

/// Variables that etcd or its images read for other purposes.
const TOLERATED: [&str; 3] = ["ETCD_VERIFY", "ETCD_UNSUPPORTED_ARCH", "ETCD_VERSION"];

/// etcd's commands that are not here.
const PROXIES: [&str; 2] = ["gateway", "grpc-proxy"];

/// Flags whose values no log is told.
const SECRETS: [&str; 2] = ["discovery-password", "discovery-user"];

impl Given {
    /// For a file to fill.
    pub(super) fn from_file() -> Given {
        Given { values: BTreeMap::new(), from_file: true }
    }

    pub(super) fn is_from_file(&self) -> bool {
        self.from_file
    }

    pub(super) fn set(&mut self, flag: &'static Flag, value: Value) {
        self.values.insert(flag.name, value);
    }

    /// The value of a flag, or its default. None where the table has no default either.
    pub(super) fn value(&self, name: &str) -> Option<Value> {
        if let Some(value) = self.values.get(name) {
            return Some(value.clone());
        }
        let flag = flags::find(name)?;
        if flag.default.is_empty() { None } else { flag.parse(flag.default).ok() }
    }

    pub(super) fn is_set(&self, name: &str) -> bool {
        self.values.contains_key(name)
    }

    /// Says which of the flags that were given do nothing.
    pub(super) fn without_effect(&self) -> impl Iterator<Item = Notice> {
        let given = self.values.keys().filter_map(|name| flags::find(name));
        given.filter_map(|flag| match flag.effect {
            Effect::Works => None,
            Effect::None(reason) => Some(Notice::WithoutEffect { flag: flag.name, reason }),
        })
    }
}

/// Reads the arguments (without the program's name).
///
/// # Errors
/// The first argument that is wrong.
pub(super) fn arguments(
    arguments: impl IntoIterator<Item = OsString>,
) -> Result<(Given, Vec<Notice>), ConfigError> {
    let mut values = BTreeMap::new();
    let mut notices = Vec::new();
    let mut rest = arguments.into_iter();
    while let Some(argument) = rest.next() {
        let argument = into_text(argument)?;
        let Some((name, inline)) = split(&argument)? else {
            // What stands behind a lone "--" is no flag either.
            let positional = if argument == "--" { rest.next() } else { Some(argument.into()) };
            match positional.map(into_text).transpose()? {
                Some(word) if PROXIES.contains(&word.as_str()) => {
                    return Err(ConfigError::NoProxy(word));
                }
                Some(word) => return Err(ConfigError::NotAFlag(word)),
                None => break,
            }
        };
        let name = if name == "h" { "help" } else { name };
        if flags::is_ignored(name) {
            notices.push(Notice::Ignored { flag: name.to_owned() });
            continue;
        }
        let flag = flags::find(name).ok_or_else(|| unknown(name))?;
        let text = match inline {
            Some(text) => text.to_owned(),
            None if flag.kind == Kind::Boolean => "true".to_owned(),
            None => match rest.next() {
                Some(text) => into_text(text)?,
                None => return Err(ConfigError::NoValue(flag.name)),
            },
        };
        values.insert(flag.name, parse(flag, &text)?);
    }
    Ok((Given { values, from_file: false }, notices))
}

fn unknown(name: &str) -> ConfigError {
    // Up to 3.6 etcd had many flags under two names.
    match name.strip_prefix("experimental-").and_then(flags::find) {
        Some(flag) => ConfigError::NoLongerExperimental(flag.name),
        None => ConfigError::Unknown(name.to_owned()),
    }
}

fn parse(flag: &'static Flag, text: &str) -> Result<Value, ConfigError> {
    flag.parse(text).map_err(|reason| match flag.kind {
        Kind::Boolean => ConfigError::Boolean { flag: flag.name, text: text.to_owned() },
        _ => ConfigError::Value { flag: flag.name, text: text.to_owned(), reason },
    })
}

/// Name and value of `-name`, `--name` and `--name=value`; none if the argument is no flag.
fn split(argument: &str) -> Result<Option<(&str, Option<&str>)>, ConfigError> {
    let Some(rest) = argument.strip_prefix('-') else { return Ok(None) };
    let rest = rest.strip_prefix('-').unwrap_or(rest);
    if rest.is_empty() {
        return Ok(None);
    }
    if rest.starts_with(['-', '=']) {
        return Err(ConfigError::Syntax(argument.to_owned()));
    }
    Ok(Some(match rest.split_once('=') {
        Some((name, value)) => (name, Some(value)),
        None => (rest, None),
    }))
}

fn into_text(argument: OsString) -> Result<String, ConfigError> {
    argument
        .into_string()
        .map_err(|argument| ConfigError::NotUnicode(argument.display().to_string()))
}

/// Adds what the environment sets. Empty variables count as unset.
///
/// # Errors
/// A variable beside its flag, or with a value that is wrong.
pub(super) fn environment(
    given: &mut Given,
    environment: impl IntoIterator<Item = (OsString, OsString)>,
) -> Result<Vec<Notice>, ConfigError> {
    let variables: BTreeMap<String, OsString> = environment
        .into_iter()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value)))
        .filter(|(name, _)| name.starts_with("ETCD_"))
        .collect();
    let mut notices = Vec::new();
    let mut from_environment = Vec::new();
    for (variable, value) in variables {
        let flag = flags::all().find(|flag| flag.environment_variable() == variable);
        match flag {
            Some(flag) if given.is_set(flag.name) => {
                return Err(ConfigError::Conflict { variable });
            }
            _ if value.is_empty() || TOLERATED.contains(&variable.as_str()) => {}
            Some(flag) => {
                let value = into_text(value)?;
                let parsed = flag.parse(&value).map_err(|reason| ConfigError::Variable {
                    variable: variable.clone(),
                    text: value.clone(),
                    reason,
                })?;
                from_environment.push((flag.name, parsed));
                let is_secret = SECRETS.contains(&flag.name);
                let value = if is_secret { "(not shown)".to_owned() } else { value };
                notices.push(Notice::Used { variable, value });
            }
            None => notices.push(Notice::Unrecognized { variable }),
        }
    }
    given.values.extend(from_environment);
    Ok(notices)
}
