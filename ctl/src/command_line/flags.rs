//! `Flag` and `Value`: the definition of a flag, and its parsed value.

use std::time::Duration;

use instar_config::size::{self, SizeError};

use crate::go;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Bool,
    Text,
    Integer,
    Unsigned,
    /// Bytes, with an optional unit. Its value is `Unsigned`.
    Size,
    /// A size that is an `int` in etcdctl, so that a number without a unit may have a sign. Its
    /// value is `Integer`.
    SignedSize,
    Duration,
    /// For etcdctl's timeouts, of which a negative one has expired.
    SignedDuration,
    /// Comma-separated. Repeating the flag appends to the list.
    List,
    /// A list with one element for each use of the flag, which may contain commas.
    Repeated,
}

#[derive(Clone, Copy, Debug)]
pub struct Flag {
    pub name: &'static str,
    pub short: Option<char>,
    pub kind: Kind,
    pub default: &'static str,
    pub about: &'static str,
}

/// Defines a flag. `default` must be empty or parse as a `Value` of that kind.
pub const fn flag(
    name: &'static str,
    kind: Kind,
    default: &'static str,
    about: &'static str,
) -> Flag {
    Flag { name, short: None, kind, default, about }
}

impl Flag {
    pub const fn short(mut self, short: char) -> Self {
        self.short = Some(short);
        self
    }
}

#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    Bool(bool),
    Text(String),
    Integer(i64),
    Unsigned(u64),
    Duration(Duration),
    List(Vec<String>),
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ValueError {
    #[error(transparent)]
    Go(#[from] go::ParseError),
    #[error(transparent)]
    Size(#[from] SizeError),
    #[error("the duration must not be negative")]
    Negative,
}

impl Value {
    pub fn parse(kind: Kind, text: &str) -> Result<Self, ValueError> {
        Ok(match kind {
            Kind::Bool => Self::Bool(go::parse_bool(text)?),
            Kind::Text => Self::Text(text.to_owned()),
            Kind::Integer => Self::Integer(go::parse_signed(text, 10)?),
            Kind::Unsigned => Self::Unsigned(go::parse_unsigned(text, 10)?),
            Kind::Size => Self::Unsigned(size::parse(text)?),
            Kind::SignedSize => Self::Integer(match text.parse() {
                Ok(number) => number,
                Err(_) => size::parse(text)?.try_into().map_err(|_| SizeError::TooLarge)?,
            }),
            Kind::Duration if text.starts_with('-') => return Err(ValueError::Negative),
            Kind::Duration | Kind::SignedDuration => Self::Duration(go::parse_duration(text)?),
            Kind::Repeated => Self::List(vec![text.to_owned()]),
            Kind::List => Self::List(match text {
                "" => Vec::new(),
                text => fields(text),
            }),
        })
    }
}

/// Splits a CSV line, which is how etcdctl parses lists. Quotes around a field are removed. A line
/// end separates fields too, where etcdctl drops the rest.
fn fields(text: &str) -> Vec<String> {
    let mut fields = Vec::new();
    let mut field = String::new();
    let mut is_quoted = false;
    for character in text.trim_end_matches(['\r', '\n']).chars() {
        match character {
            '"' => is_quoted = !is_quoted,
            ',' if !is_quoted => fields.push(std::mem::take(&mut field)),
            '\r' | '\n' if !is_quoted && field.is_empty() => {}
            '\r' | '\n' if !is_quoted => fields.push(std::mem::take(&mut field)),
            character => field.push(character),
        }
    }
    fields.push(field);
    fields
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn size_that_is_an_int_in_etcdctl_takes_its_numbers_and_units() {
        let parse = |text| Value::parse(Kind::SignedSize, text);
        for (text, bytes) in [("-1", -1), ("+5", 5), ("4Mi", 4 << 20), ("1.5MB", 1_500_000)] {
            assert_eq!(parse(text), Ok(Value::Integer(bytes)), "{text}");
        }
        assert_eq!(parse("-1G"), Err(SizeError::Negative.into()));
        assert_eq!(parse("8192Pi"), Err(SizeError::TooLarge.into()));
    }

    /// A container's env file keeps the quotes around `ETCDCTL_ENDPOINTS`, and etcdctl accepts
    /// that.
    #[test]
    fn lists_are_read_as_csv() {
        for (text, expected) in [
            ("a:1,b:1", vec!["a:1", "b:1"]),
            ("\"a:1\"", vec!["a:1"]),
            ("\"a:1\",b:1,", vec!["a:1", "b:1", ""]),
            ("a:1\r\nb:1,\nc:1\n", vec!["a:1", "b:1", "c:1"]),
            ("\"a,b\"", vec!["a,b"]),
        ] {
            let expected = expected.into_iter().map(str::to_owned).collect();
            assert_eq!(Value::parse(Kind::List, text), Ok(Value::List(expected)), "{text}");
        }
    }
}
