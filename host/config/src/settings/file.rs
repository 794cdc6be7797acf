//! The configuration file: YAML or JSON with flag names as keys, parsed as in etcd.
//!
//! A value is written as on the command line, quoted or not, or with etcd's type: a duration as an
//! integer of nanoseconds, and some lists as YAML lists. Unknown keys are logged and ignored. As in
//! Go, keys are case-insensitive, the last duplicate wins, and whole numbers such as 8e9 are
//! integers. An error in the content names its line.

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::{Map, Value as Tree};
use serde_saphyr::{DuplicateKeyPolicy, Options, Spanned};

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

/// Keys whose flag name is not the group prefix plus the key.
const RENAMED: [(&str, &str); 10] = [
    ("experimental-snapshot-catch-up-entries", "experimental-snapshot-catchup-entries"),
    ("allowed-hostname", "client-cert-allowed-hostname"),
    ("allowed-cn", "client-cert-allowed-cn"),
    ("allowed-uri", "client-cert-allowed-uri"),
    ("peer-allowed-uri", "peer-cert-allowed-uri"),
    ("peer-allowed-cn", "peer-cert-allowed-cn"),
    ("peer-allowed-hostname", "peer-cert-allowed-hostname"),
    ("skip-client-san-verification", "client-skip-client-san-verification"),
    ("discovery-auth-username", "discovery-user"),
    ("discovery-auth-password", "discovery-password"),
];

/// The flags, without `peer-`, that etcd reads only in the two groups for TLS.
const TLS_FLAGS: [&str; 8] = [
    "cert-file",
    "key-file",
    "client-cert-file",
    "client-key-file",
    "client-cert-auth",
    "trusted-ca-file",
    "auto-tls",
    "skip-client-san-verification",
];

/// Flags that cannot be set in a file.
const NO_KEYS: [&str; 9] = [
    "config-file",
    "rehearse",
    "discovery-fallback",
    "test-module",
    "test-machine",
    "precompile",
    "check-host",
    "version",
    "help",
];

/// Why the content of a file is invalid.
#[derive(Debug, thiserror::Error)]
enum ContentError {
    /// The first line of the parser's message.
    #[error("{0}")]
    Yaml(String),
    #[error("invalid {0}")]
    Encoding(&'static str),
    #[error("it is not a mapping of keys to values; write `key: value`")]
    NotAMapping,
    #[error("line {0}: {1}")]
    Line(u64, Box<ContentError>),
    #[error("invalid {0}: expected a mapping")]
    Group(String),
    #[error("cannot unmarshal {found} into {key}, which is {wanted}")]
    Type { found: &'static str, key: &'static str, wanted: &'static str },
    #[error("invalid value {text:?} for {key}: {reason}")]
    Value { key: &'static str, text: String, reason: ValueError },
}

impl ContentError {
    fn at(self, line: u64) -> ContentError {
        ContentError::Line(line, Box::new(self))
    }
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
    let content = std::fs::read(path).map_err(|error| failed(error.to_string()))?;
    let (given, mut notices) = parse(&content).map_err(|error| failed(error.to_string()))?;
    notices.insert(0, Notice::File { path: path.to_owned() });
    Ok((given, notices))
}

fn parse(content: &[u8]) -> Result<(FlagValues, Vec<Notice>), ContentError> {
    // A byte order mark selects UTF-16, as Windows tools write it.
    let (text, encoding, is_malformed) = encoding_rs::UTF_8.decode(content);
    if is_malformed {
        let valid = text.split(char::REPLACEMENT_CHARACTER).next().unwrap_or_default();
        return Err(ContentError::Encoding(encoding.name()).at(valid.split('\n').count() as u64));
    }
    let text = &*text;
    let (mut given, mut notices) = (FlagValues::from_file(), Vec::new());
    let mut bytes = text.as_bytes();
    let mut documents = serde_saphyr::read_with_options(&mut bytes, options());
    let first: Option<Spanned<Tree>> = documents.next().transpose().map_err(syntax_error)?;
    let (line, first) = first.map_or((1, Tree::Null), |it| (it.referenced.line(), it.value));
    let keys = match first {
        Tree::Null => Map::new(),
        Tree::Object(keys) => keys,
        _ => return Err(ContentError::NotAMapping.at(line)),
    };
    if keys.is_empty() {
        notices.push(Notice::EmptyFile);
    }
    // A line that is indented less than the first one ends the document.
    if let Some(Err(error)) = documents.next() {
        notices.push(Notice::IgnoredSyntaxError { reason: syntax_error(error).to_string() });
    }
    let places = places(text);
    for (key, value) in &keys {
        let place = places.get(key);
        let written = if value.is_number() || value.is_boolean() { place } else { None };
        let written = written.and_then(|place| source_text(text, place));
        let read = read_key(key, value, written.as_deref(), None, &mut given, &mut notices);
        read.map_err(|error| match place {
            Some(place) => error.at(place.referenced.line()),
            None => error,
        })?;
    }
    Ok((given, notices))
}

fn options() -> Options {
    serde_saphyr::options! {
        duplicate_keys: DuplicateKeyPolicy::LastWins,
        legacy_octal_numbers: true,
    }
}

fn syntax_error(error: serde_saphyr::Error) -> ContentError {
    ContentError::Yaml(error.to_string().lines().next().unwrap_or_default().to_owned())
}

/// Where the values of the top-level keys are, in a text that is known to be valid.
fn places(text: &str) -> BTreeMap<String, Spanned<Tree>> {
    let mut bytes = text.as_bytes();
    let first = serde_saphyr::read_with_options(&mut bytes, options()).next();
    first.and_then(Result::ok).unwrap_or_default()
}

/// An unquoted value as it is written. Printing the parsed value would turn the name 010 into 8.
fn source_text(text: &str, place: &Spanned<Tree>) -> Option<String> {
    let span = place.defined.span();
    let (start, length) = (usize::try_from(span.offset()).ok()?, usize::try_from(span.len()).ok()?);
    Some(text.chars().skip(start).take(length).collect()).filter(|text: &String| !text.is_empty())
}

/// `group` is the prefix of the enclosing group, if there is one.
fn read_key(
    key: &str,
    value: &Tree,
    written: Option<&str>,
    group: Option<&str>,
    given: &mut FlagValues,
    notices: &mut Vec<Notice>,
) -> Result<(), ContentError> {
    let prefix = group.unwrap_or_default();
    let full = format!("{prefix}{}", key.to_ascii_lowercase());
    if let Some((_, prefix)) = GROUPS.iter().find(|(group, _)| *group == full) {
        return match value {
            Tree::Null => Ok(()),
            Tree::Object(keys) => keys.iter().try_for_each(|(key, value)| {
                read_key(key, value, None, Some(prefix), given, notices)
            }),
            _ => Err(ContentError::Group(key.to_owned())),
        };
    }
    let renamed = RENAMED.iter().find(|(name, _)| *name == full);
    let name = renamed.map_or(full.as_str(), |(_, flag)| flag);
    match flags::find(name).filter(|flag| !NO_KEYS.contains(&flag.name)) {
        Some(flag) => {
            set(flag, value, written, given)?;
            if let Some(advice) = misplacement(flag.name, group)
                && !value.is_null()
            {
                notices.push(Notice::StrayKey { key: key.to_owned(), advice });
            }
        }
        None => notices.push(Notice::UnknownKey { key: format!("{prefix}{key}") }),
    }
    Ok(())
}

/// What to do about a key that etcd would not read in this group.
fn misplacement(flag: &str, group: Option<&str>) -> Option<&'static str> {
    let is_tls = TLS_FLAGS.contains(&flag.strip_prefix("peer-").unwrap_or(flag))
        || ["-allowed-cn", "-allowed-hostname"].iter().any(|end| flag.ends_with(end));
    let is_in_group =
        flag.starts_with("socket-") || ["discovery-token", "discovery-endpoints"].contains(&flag);
    match group {
        _ if flag.ends_with("-crl-file") => {
            Some("remove it unless you want these certificates revoked")
        }
        None if is_tls && flag.starts_with("peer-") => {
            Some("remove it, or use peer-transport-security")
        }
        None if is_tls => Some("remove it, or use client-transport-security"),
        None if is_in_group => Some("remove it, or use socket-options or discovery-config"),
        Some("") if !is_tls && !flag.starts_with("client-cert-") || flag.starts_with("peer-") => {
            Some("remove it, or move it out of client-transport-security")
        }
        _ => None,
    }
}

fn set(
    flag: &'static Flag,
    value: &Tree,
    written: Option<&str>,
    given: &mut FlagValues,
) -> Result<(), ContentError> {
    let wrong_type = |wanted: &'static str| {
        Err(ContentError::Type { found: type_of(value), key: flag.name, wanted })
    };
    let is_integer = matches!(
        flag.kind,
        Kind::Unsigned32 | Kind::Unsigned64 | Kind::Signed64 | Kind::Size | Kind::SignedSize
    );
    let text = match (flag.kind, value, integer(value)) {
        (_, Tree::Null, _) => return Ok(()),
        (Kind::Duration, _, Some(number)) => format!("{number}ns"),
        (_, _, Some(number)) if is_integer => number.to_string(),
        (_, Tree::String(text), _) => text.clone(),
        (Kind::Boolean, Tree::Bool(boolean), _) => boolean.to_string(),
        (Kind::Boolean, ..) => return wrong_type("true or false"),
        (Kind::Duration, ..) => return wrong_type("a duration"),
        _ if is_integer => return wrong_type("an integer"),
        (_, Tree::Array(items), _) if is_list(flag) => {
            let texts: Option<Vec<&str>> = items.iter().map(Tree::as_str).collect();
            match texts {
                Some(texts) => texts.join(","),
                None => return wrong_type("a list of strings"),
            }
        }
        _ if is_list(flag) => return wrong_type("a list of strings"),
        (_, Tree::Number(_) | Tree::Bool(_), _) => {
            written.map_or_else(|| value.to_string(), str::to_owned)
        }
        _ => return wrong_type("a string"),
    };
    if text.is_empty() {
        return Ok(());
    }
    let parsed =
        flag.parse(&text).map_err(|reason| ContentError::Value { key: flag.name, text, reason })?;
    given.set(flag, parsed);
    Ok(())
}

/// Reads a whole number in any notation, quoted or not.
fn integer(value: &Tree) -> Option<i128> {
    /// From this value on Go formats an exponent, and then fails to parse it as an integer.
    const LIMIT: f64 = 1e21;
    let number = match value {
        Tree::String(text) => text.parse().ok()?,
        _ => value.as_number()?.clone(),
    };
    let whole = |number: &f64| number.fract() == 0.0 && number.abs() < LIMIT;
    number.as_i128().or_else(|| number.as_f64().filter(whole).map(|number| number as i128))
}

/// Whether etcd expects a YAML list. Other multi-valued flags are comma-separated strings.
fn is_list(flag: &Flag) -> bool {
    matches!(
        flag.name,
        "log-output"
            | "log-outputs"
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
