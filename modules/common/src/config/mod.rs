//! Parses configurations as people type them and editors save them.
//!
//! Whatever has one meaning is accepted. Whatever has several is rejected with the reason.

mod document;
mod scalar;
#[cfg(test)]
mod tests;

use serde::de::DeserializeOwned;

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

/// For a module without a configuration.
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
