//! Decodes the bytes of a configuration file into a YAML document, and rejects ambiguous input.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fmt::{self, Write};

use serde::de::{
    self, Deserialize, DeserializeOwned, Deserializer, EnumAccess, IgnoredAny, MapAccess,
    SeqAccess, Visitor,
};

/// `instarctl` writes this, a file's name and a line break before each file of `--include`.
const INCLUDE: &[u8] = b"\n--- # instar include: ";

/// A file that accompanies a configuration.
pub struct Included<'a> {
    /// Its path, relative to the configuration.
    pub name: String,
    content: &'a [u8],
}

impl Included<'_> {
    /// Parses it as YAML or JSON.
    pub fn parse<T: DeserializeOwned>(&self) -> Result<T, String> {
        parse(self.content).map_err(|why| format!("{:.200}: {why}", self.name))
    }
}

/// Splits a configuration from the included files that follow it. Each has its own text encoding.
pub fn split(config: &[u8]) -> Result<(&[u8], Vec<Included<'_>>), String> {
    let (own, mut rest) = until_include(config);
    let mut files = Vec::new();
    while let Some(file) = rest {
        let part;
        (part, rest) = until_include(file);
        let mut lines = part.splitn(2, |byte| *byte == b'\n');
        let name = String::from_utf8_lossy(lines.next().unwrap_or_default()).trim().to_owned();
        if files.iter().any(|earlier: &Included<'_>| earlier.name == name) {
            return Err(format!("the file {name:.200} is included twice"));
        }
        files.push(Included { name, content: lines.next().unwrap_or_default() });
    }
    Ok((own, files))
}

fn until_include(bytes: &[u8]) -> (&[u8], Option<&[u8]>) {
    match (0..bytes.len()).find(|at| bytes[*at] == b'\n' && bytes[*at..].starts_with(INCLUDE)) {
        Some(at) => (&bytes[..at], Some(&bytes[at + INCLUDE.len()..])),
        None => (bytes, None),
    }
}

pub fn parse<T: DeserializeOwned>(file: &[u8]) -> Result<T, String> {
    let mut text = decode(file)?;
    // Only a document that fails is rewritten: outside double quotes, `\u` is no escape.
    if text.contains("\\u") && serde_norway::from_str::<IgnoredAny>(&text).is_err() {
        text = join_surrogates(&text).into();
    }
    let explain = |error| with_advice(&error, &text);
    serde_norway::from_str::<IgnoredAny>(&text).map_err(explain)?;
    serde_norway::from_str::<Unambiguous>(&text).map_err(|error| error.to_string())?;
    serde_norway::from_str(&text).map_err(|error| error.to_string())
}

/// Decodes UTF-8, and the UTF-16 of Windows tools.
fn decode(file: &[u8]) -> Result<Cow<'_, str>, String> {
    let invalid = |_| "the file is invalid UTF-16: save it as UTF-8".to_owned();
    match file {
        [0xff, 0xfe, units @ ..] => String::from_utf16le(units).map(Cow::Owned).map_err(invalid),
        [0xfe, 0xff, units @ ..] => String::from_utf16be(units).map(Cow::Owned).map_err(invalid),
        [0xef, 0xbb, 0xbf, text @ ..] | text => match str::from_utf8(text) {
            Ok(text) if !text.contains('\0') => Ok(Cow::Borrowed(text)),
            Ok(_) => Err("the file has NUL bytes, as UTF-16 does: save it as UTF-8".to_owned()),
            Err(error) => {
                let line = text[..error.valid_up_to()].split(|byte| *byte == b'\n').count();
                Err(format!("line {line} is not UTF-8: save the file as UTF-8"))
            }
        },
    }
}

/// JSON escapes a character such as an emoji as two UTF-16 units, and YAML as one code point.
fn join_surrogates(text: &str) -> String {
    let unit = |escape: &str| u16::from_str_radix(escape.strip_prefix("\\u")?, 16).ok();
    let pair = |rest: &str| {
        let units = [unit(rest.get(..6)?)?, unit(rest.get(6..12)?)?];
        char::decode_utf16(units).next()?.ok().filter(|character| character.len_utf16() == 2)
    };
    let (mut joined, mut rest) = (String::new(), text);
    while let Some(at) = rest.find('\\') {
        joined += &rest[..at];
        rest = &rest[at..];
        let length = match pair(rest) {
            Some(character) => {
                write!(joined, "\\U{:08X}", u32::from(character)).expect("a string accepts it");
                12
            }
            None => {
                let length = if rest.starts_with("\\\\") { 2 } else { 1 };
                joined += &rest[..length];
                length
            }
        };
        rest = &rest[length..];
    }
    joined + rest
}

/// The parser describes a syntax error in its own terms. This adds the likely cause.
fn with_advice(error: &serde_norway::Error, text: &str) -> String {
    let Some(location) = error.location() else { return error.to_string() };
    let line = text.lines().nth(location.line().saturating_sub(1)).unwrap_or_default();
    let advice = if line[..line.len() - line.trim_start().len()].contains('\t') {
        "indent with spaces, not tabs"
    } else {
        "check the indentation, and put a value in single quotes if it has \
         `\\`, `: ` or ` #`, or starts with one of `! & * [ { | > % @ \"`"
    };
    format!("{error}; {advice}")
}

/// Any document in which the parser would not silently drop a part.
struct Unambiguous;

impl<'de> Deserialize<'de> for Unambiguous {
    fn deserialize<D: Deserializer<'de>>(parser: D) -> Result<Self, D::Error> {
        parser.deserialize_any(Unambiguous)
    }
}

macro_rules! accept {
    ($($method:ident($($kind:ty)?)),*) => {$(
        fn $method<E>(self $(, _: $kind)?) -> Result<Self, E> {
            Ok(self)
        }
    )*};
}

impl<'de> Visitor<'de> for Unambiguous {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("YAML or JSON")
    }

    accept!(visit_none(), visit_unit(), visit_bool(bool), visit_str(&str), visit_f64(f64));
    accept!(visit_i64(i64), visit_u64(u64), visit_i128(i128), visit_u128(u128));

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Self, A::Error> {
        while let Some(Unambiguous) = list.next_element()? {}
        Ok(self)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self, A::Error> {
        let mut names = BTreeSet::new();
        while let Some((name, Unambiguous)) = map.next_entry::<String, _>()? {
            if name == "<<" {
                return Err(de::Error::custom("merge keys (`<<`) are not supported"));
            }
            if let Some(name) = names.replace(name) {
                return Err(de::Error::custom(format!("`{name:.100}` is given twice")));
            }
        }
        Ok(self)
    }

    /// The parser reports a tag in this way.
    fn visit_enum<A: EnumAccess<'de>>(self, _: A) -> Result<Self, A::Error> {
        Err(de::Error::custom("YAML reads a leading `!` as a tag: put the value in single quotes"))
    }
}
