//! Parses a module's configuration, tolerating the variations that people and editors produce.
//!
//! Input with only one possible meaning is accepted. Ambiguous input is rejected with the reason.

mod document;
mod scalar;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};

pub use document::Included;
pub use scalar::{Millis, Scalar, Size, keyword, scalar};

/// Parses YAML or JSON. An empty document gives the default. An error has the path and the line.
pub fn parse<T: DeserializeOwned + Default>(config: &[u8]) -> Result<T, String> {
    match parse_with_files(config)? {
        (parsed, files) if files.is_empty() => Ok(parsed),
        _ => Err("this module takes no other files: omit --include".to_owned()),
    }
}

/// Like [`parse`], and also returns the files of `--include`.
pub fn parse_with_files<T: DeserializeOwned + Default>(
    config: &[u8],
) -> Result<(T, Vec<Included<'_>>), String> {
    let (own, files) = document::split(config)?;
    Ok((document::parse::<Option<T>>(own)?.unwrap_or_default(), files))
}

/// Reads optional text, for `deserialize_with`. A plain `String` would read `null` as "null".
pub fn text_or_empty<'de, D: Deserializer<'de>>(parser: D) -> Result<String, D::Error> {
    Ok(Option::deserialize(parser)?.unwrap_or_default())
}

/// Fails if a `prefix` in the configuration's only list is an unquoted `null`, which is unlikely to
/// mean either the text "null" or all keys. A blank value is accepted, and means all keys.
pub fn check_no_null_prefix<'a>(
    config: &[u8],
    prefixes: impl Iterator<Item = &'a String>,
) -> Result<(), String> {
    #[derive(Deserialize)]
    struct Entry {
        prefix: Option<String>,
    }
    let (list, entries) =
        parse::<BTreeMap<String, Vec<Entry>>>(config)?.pop_first().unwrap_or_default();
    match entries
        .iter()
        .zip(prefixes)
        .position(|(entry, text)| entry.prefix.is_none() && !text.is_empty())
    {
        Some(at) => {
            Err(format!("{list}[{at}].prefix: it is null; write a prefix, or \"\" for all keys"))
        }
        None => Ok(()),
    }
}

/// Fails unless the configuration is empty. For a module that has no settings.
pub fn check_empty(config: &[u8]) -> Result<(), &'static str> {
    config.is_empty().then_some(()).ok_or("this module takes no configuration")
}

/// Fails if two entries of the list named `list` have the same `what`.
pub fn check_unique<T, K: PartialEq>(
    list: &str,
    entries: &[T],
    what: &str,
    key: impl Fn(&T) -> K,
) -> Result<(), String> {
    let keys: Vec<K> = entries.iter().map(key).collect();
    for (at, key) in keys.iter().enumerate() {
        if let Some(first) = keys[..at].iter().position(|earlier| earlier == key) {
            return Err(format!("{list}[{at}]: {list}[{first}] has the same {what}"));
        }
    }
    Ok(())
}
