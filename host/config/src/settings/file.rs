//! The configuration file: YAML or JSON with flag names as keys, parsed as in etcd.
//!
//! Each key has etcd's type: durations are integers in nanoseconds, and a list of URLs is one
//! string. Unknown keys are logged and ignored, because files for older servers contain some. As in
//! Go, keys are case-insensitive, the last duplicate wins, and whole numbers such as 8e9 are
//! integers.

use std::path::Path;

use serde_json::{Map, Value as Tree};
use serde_saphyr::DuplicateKeyPolicy;

use super::error::ConfigError;
use super::flags::{self, Flag};
use super::parse::{FlagValues, Notice};
use super::value::{Kind, ValueError};
use crate::limits;

/// The keys of nested groups, each with the prefix of its flags.
const GROUPS: [(&str, &str); 7] = [
    ("client-transport-security", ""),
    ("peer-transport-security", "peer-"),
    ("socket-options", "socket-"),
    ("discovery-config", "discovery-"),
    // These are nested in `discovery-config` and in each other.
    ("discovery-client", "discovery-"),
    ("discovery-secure", "discovery-"),
    ("discovery-auth", "discovery-auth-"),
];

/// Nested keys whose flag name is not the group prefix plus the key.
const RENAMED: [(&str, &str); 7] = [
    ("allowed-hostname", "client-cert-allowed-hostname"),
    ("allowed-cn", "client-cert-allowed-cn"),
    ("peer-allowed-cn", "peer-cert-allowed-cn"),
    ("peer-allowed-hostname", "peer-cert-allowed-hostname"),
    ("skip-client-san-verification", "client-skip-client-san-verification"),
    ("discovery-auth-username", "discovery-user"),
    ("discovery-auth-password", "discovery-password"),
];

/// Flags that cannot be set in a file.
const NO_KEYS: [&str; 7] = [
    "config-file",
    "discovery-fallback",
    "test-module",
    "test-machine",
    "precompile",
    "version",
    "help",
];

/// Why the content of a file is invalid.
#[derive(Debug, thiserror::Error)]
enum ContentError {
    /// The first line of the parser's message.
    #[error("{0}")]
    Yaml(String),
    #[error("it is not a mapping of keys to values")]
    NotAMapping,
    #[error("invalid {0}: expected a mapping")]
    Group(String),
    #[error("cannot unmarshal {found} into {key}, which is {wanted}")]
    Type { found: &'static str, key: &'static str, wanted: &'static str },
    #[error("invalid value {text:?} for {key}: {reason}")]
    Value { key: &'static str, text: String, reason: ValueError },
}

/// Reads the file. Returns the values, and the notices to log.
///
/// # Errors
/// The file cannot be read, or a key has an invalid value.
pub(super) fn read(path: &str) -> Result<(FlagValues, Vec<Notice>), ConfigError> {
    let failed = |reason: String| ConfigError::File { path: path.to_owned(), reason };
    let bytes =
        std::fs::metadata(Path::new(path)).map_err(|error| failed(error.to_string()))?.len();
    if bytes > limits::CONFIG_FILE_BYTES {
        let most = limits::CONFIG_FILE_BYTES;
        return Err(failed(format!("it has {bytes} bytes, but the limit is {most}")));
    }
    let text = std::fs::read_to_string(path).map_err(|error| failed(error.to_string()))?;
    let (given, mut notices) = parse(&text).map_err(|error| failed(error.to_string()))?;
    notices.insert(0, Notice::File { path: path.to_owned() });
    Ok((given, notices))
}

fn parse(text: &str) -> Result<(FlagValues, Vec<Notice>), ContentError> {
    let mut given = FlagValues::from_file();
    let mut notices = Vec::new();
    match first_document(text)? {
        None | Some(Tree::Null) => {}
        Some(Tree::Object(keys)) => read_keys(&keys, "", &mut given, &mut notices)?,
        Some(_) => return Err(ContentError::NotAMapping),
    }
    Ok((given, notices))
}

/// Returns `None` for an empty file. Later YAML documents are ignored.
fn first_document(text: &str) -> Result<Option<Tree>, ContentError> {
    let options = serde_saphyr::options! {
        duplicate_keys: DuplicateKeyPolicy::LastWins,
        legacy_octal_numbers: true,
    };
    let mut bytes = text.as_bytes();
    let document = serde_saphyr::read_with_options(&mut bytes, options).next();
    document.transpose().map_err(|error| {
        let text = error.to_string();
        ContentError::Yaml(text.lines().next().unwrap_or_default().to_owned())
    })
}

fn read_keys(
    keys: &Map<String, Tree>,
    prefix: &str,
    given: &mut FlagValues,
    notices: &mut Vec<Notice>,
) -> Result<(), ContentError> {
    for (key, value) in keys {
        let full = format!("{prefix}{}", key.to_ascii_lowercase());
        if let Some((_, prefix)) = GROUPS.iter().find(|(group, _)| *group == full) {
            match value {
                Tree::Null => {}
                Tree::Object(keys) => read_keys(keys, prefix, given, notices)?,
                _ => return Err(ContentError::Group(key.clone())),
            }
            continue;
        }
        let renamed = RENAMED.iter().find(|(name, _)| *name == full);
        let name = renamed.map_or(full.as_str(), |(_, flag)| flag);
        match flags::find(name).filter(|flag| !NO_KEYS.contains(&flag.name)) {
            Some(flag) => set(flag, value, given)?,
            None => notices.push(Notice::UnknownKey { key: format!("{prefix}{key}") }),
        }
    }
    Ok(())
}

fn set(flag: &'static Flag, value: &Tree, given: &mut FlagValues) -> Result<(), ContentError> {
    let wrong_type = |wanted: &'static str| {
        Err(ContentError::Type { found: type_of(value), key: flag.name, wanted })
    };
    let text = match (flag.kind, value) {
        (_, Tree::Null) => return Ok(()),
        (Kind::Boolean, Tree::Bool(boolean)) => boolean.to_string(),
        (Kind::Boolean, _) => return wrong_type("true or false"),
        (Kind::Duration, _) => match integer(value) {
            Some(number) if number >= 0 => format!("{number}ns"),
            _ => return wrong_type("an integer of nanoseconds"),
        },
        (Kind::Unsigned32 | Kind::Unsigned64 | Kind::Signed64, _) => match integer(value) {
            Some(number) => number.to_string(),
            None => return wrong_type("an integer"),
        },
        (_, Tree::Array(items)) if is_list(flag) => {
            let texts: Option<Vec<&str>> = items.iter().map(Tree::as_str).collect();
            match texts {
                Some(texts) => texts.join(","),
                None => return wrong_type("a list of strings"),
            }
        }
        (_, _) if is_list(flag) => return wrong_type("a list of strings"),
        (_, Tree::String(text)) => text.clone(),
        (_, _) => return wrong_type("a string"),
    };
    if text.is_empty() {
        return Ok(());
    }
    let parsed =
        flag.parse(&text).map_err(|reason| ContentError::Value { key: flag.name, text, reason })?;
    given.set(flag, parsed);
    Ok(())
}

/// Reads a whole number in any notation.
fn integer(value: &Tree) -> Option<i128> {
    /// From this value on Go formats an exponent, and then fails to parse it as an integer.
    const LIMIT: f64 = 1e21;
    let number = value.as_number()?;
    let whole = |number: &f64| number.fract() == 0.0 && number.abs() < LIMIT;
    number.as_i128().or_else(|| number.as_f64().filter(whole).map(|number| number as i128))
}

/// Whether etcd expects a YAML list. Other multi-valued flags are comma-separated strings.
fn is_list(flag: &Flag) -> bool {
    matches!(
        flag.name,
        "log-outputs"
            | "cipher-suites"
            | "client-cert-allowed-cn"
            | "client-cert-allowed-hostname"
            | "peer-cert-allowed-cn"
            | "peer-cert-allowed-hostname"
            | "discovery-endpoints"
    )
}

fn type_of(value: &Tree) -> &'static str {
    match value {
        Tree::Null => "null",
        Tree::Bool(_) => "a boolean",
        Tree::Number(_) => "a number",
        Tree::String(_) => "a string",
        Tree::Array(_) => "a list",
        Tree::Object(_) => "a mapping",
    }
}
