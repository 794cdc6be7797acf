//! The types of flag values, parsed as Go's `flag` package and etcd parse them.

use super::duration::parse_duration;
use super::url::{self, Url, UrlError};
use crate::size::{self, SizeError};

/// The type of a flag's value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Text,
    Boolean,
    /// A size or count that fits in 32 bits.
    Unsigned32,
    Unsigned64,
    Signed64,
    /// A number of bytes: an integer as Go reads it, or one with a unit.
    Size,
    SignedSize,
    /// URLs separated by commas.
    Urls,
    /// Origins for CORS: URLs separated by commas, or `*`.
    Origins,
    /// A Go duration, such as `1h30m`.
    Duration,
    /// `name=true`, separated by commas.
    FeatureGates,
    /// A zap level, case-insensitive.
    LogLevel,
    /// One of these words. An empty word selects the default.
    Choice(&'static [&'static str]),
}

const LOG_LEVELS: [&str; 6] = ["debug", "info", "warn", "error", "panic", "fatal"];

/// A parsed flag value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Value {
    Text(String),
    Boolean(bool),
    Unsigned(u64),
    Signed(i64),
    Urls(Vec<Url>),
    Duration(std::time::Duration),
}

/// The names that `--feature-gates` accepts.
const GATES: [&str; 11] = [
    "AllAlpha",
    "AllBeta",
    "CompactHashCheck",
    "FastLeaseKeepAlive",
    "InitialCorruptCheck",
    "LeaseCheckpoint",
    "LeaseCheckpointPersist",
    "PriorityRequest",
    "SetMemberLocalAddr",
    "StopGRPCServiceOnDefrag",
    "TxnModeWriteWithSharedBuffer",
];

/// Why a text is not a value of its kind, worded as in Go and etcd.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum Problem {
    #[error("parse error")]
    Syntax,
    #[error("value out of range")]
    OutOfRange,
    #[error(transparent)]
    Url(#[from] UrlError),
    #[error(transparent)]
    Size(#[from] SizeError),
    #[error("invalid value, the choices are {}", .0.join(", "))]
    Choice(Vec<&'static str>),
    #[error("missing bool value for {0}")]
    GateWithoutValue(String),
    #[error(
        "invalid value of {name}={value}, err: strconv.ParseBool: parsing {value:?}: invalid syntax"
    )]
    GateValue { name: String, value: String },
    #[error("unrecognized feature gate: {0}")]
    UnknownGate(String),
}

/// An invalid flag value: the problem, followed by the expected syntax.
#[derive(Debug, thiserror::Error)]
#[error("{problem}{advice}")]
pub(super) struct ValueError {
    problem: Problem,
    advice: &'static str,
}

impl Kind {
    pub(super) fn parse(self, text: &str) -> Result<Value, ValueError> {
        self.read(text).map_err(|problem| ValueError { problem, advice: self.advice() })
    }

    /// The expected syntax, for types whose errors do not state it.
    fn advice(self) -> &'static str {
        match self {
            Kind::Boolean => "; write true or false",
            Kind::Unsigned32 => "; write a whole number from 0 to 4294967295",
            Kind::Unsigned64 => "; write a whole number from 0 to 18446744073709551615",
            Kind::Signed64 => "; write a whole number",
            Kind::Duration => "; write numbers with their units, like 300ms or 1m30s",
            Kind::FeatureGates => "; write name=true with the name of one of etcd's gates",
            Kind::Size | Kind::SignedSize => "",
            Kind::Text | Kind::Urls | Kind::Origins | Kind::LogLevel | Kind::Choice(_) => "",
        }
    }

    fn read(self, text: &str) -> Result<Value, Problem> {
        match self {
            Kind::Text => Ok(Value::Text(text.to_owned())),
            Kind::Boolean => parse_bool(text).map(Value::Boolean).ok_or(Problem::Syntax),
            Kind::Unsigned32 => parse_unsigned(text, u64::from(u32::MAX)).map(Value::Unsigned),
            Kind::Unsigned64 => parse_unsigned(text, u64::MAX).map(Value::Unsigned),
            Kind::Signed64 => parse_signed(text).map(Value::Signed),
            Kind::Size => {
                Ok(Value::Unsigned(parse_unsigned(text, u64::MAX).or_else(|_| size::parse(text))?))
            }
            Kind::SignedSize => parse_signed(text)
                .or_else(|_| size::parse(text)?.try_into().map_err(|_| Problem::OutOfRange))
                .map(Value::Signed),
            Kind::Urls if text.is_empty() => Ok(Value::Urls(Vec::new())),
            // etcd accepts a negative duration, and treats it like 0.
            Kind::Duration => parse_duration(text)
                .ok()
                .map(|nanoseconds| nanoseconds.max(0).unsigned_abs())
                .map(|nanoseconds| Value::Duration(std::time::Duration::from_nanos(nanoseconds)))
                .ok_or(Problem::Syntax),
            Kind::Origins => url::check_origins(text)
                .map(|()| Value::Text(text.to_owned()))
                .map_err(Problem::Url),
            Kind::FeatureGates => check_gates(text).map(|()| Value::Text(text.to_owned())),
            Kind::Urls => url::parse_list(text).map(Value::Urls).map_err(Problem::Url),
            Kind::LogLevel => {
                let lower = text.to_ascii_lowercase();
                Kind::Choice(&LOG_LEVELS).read(match lower.as_str() {
                    "" => "info",
                    "warning" => "warn",
                    "dpanic" => "panic",
                    level => level,
                })
            }
            Kind::Choice(choices) if choices.contains(&text) => Ok(Value::Text(text.to_owned())),
            Kind::Choice(choices) => Err(Problem::Choice(
                choices.iter().copied().filter(|word| !word.is_empty()).collect(),
            )),
        }
    }
}

/// Parses a boolean as Go's `strconv.ParseBool` does.
pub(super) fn parse_bool(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}

/// Validates `--feature-gates` as etcd's featuregate package does.
fn check_gates(text: &str) -> Result<(), Problem> {
    for pair in text.split(',').map(str::trim).filter(|pair| !pair.is_empty()) {
        let Some((name, value)) = pair.split_once('=') else {
            return Err(Problem::GateWithoutValue(pair.to_owned()));
        };
        let (name, value) = (name.trim(), value.trim());
        if parse_bool(value).is_none() {
            return Err(Problem::GateValue { name: name.to_owned(), value: value.to_owned() });
        }
        if !GATES.contains(&name) {
            return Err(Problem::UnknownGate(name.to_owned()));
        }
    }
    Ok(())
}

/// Parses a number as Go does with base 0: decimal, or with the prefix 0x, 0o, 0b or 0 (octal).
/// Single underscores may separate digits.
fn parse_unsigned(text: &str, max: u64) -> Result<u64, Problem> {
    let lower = text.to_ascii_lowercase();
    let (radix, digits) = match lower.as_bytes() {
        [b'0', b'x', ..] => (16, &lower[2..]),
        [b'0', b'o', ..] => (8, &lower[2..]),
        [b'0', b'b', ..] => (2, &lower[2..]),
        [b'0', _, ..] => (8, &lower[1..]),
        _ => (10, lower.as_str()),
    };
    let prefixed = digits.len() != lower.len();
    let digits = if prefixed { digits.strip_prefix('_').unwrap_or(digits) } else { digits };
    if digits.split('_').any(str::is_empty) {
        return Err(Problem::Syntax);
    }
    let digits = digits.replace('_', "");
    if !digits.chars().all(|digit| digit.is_digit(radix)) {
        return Err(Problem::Syntax);
    }
    match u64::from_str_radix(&digits, radix) {
        Ok(number) if number <= max => Ok(number),
        _ => Err(Problem::OutOfRange),
    }
}

fn parse_signed(text: &str) -> Result<i64, Problem> {
    let (negative, digits) = match text.as_bytes() {
        [b'-', ..] => (true, &text[1..]),
        [b'+', ..] => (false, &text[1..]),
        _ => (false, text),
    };
    let magnitude = i128::from(parse_unsigned(digits, u64::MAX)?);
    let number = if negative { -magnitude } else { magnitude };
    i64::try_from(number).map_err(|_| Problem::OutOfRange)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_or_malformed_gates_are_rejected() {
        let check = |text| check_gates(text).map_err(|problem| problem.to_string());
        assert_eq!(check(""), Ok(()));
        assert_eq!(check("InitialCorruptCheck=true, PriorityRequest=0,"), Ok(()));
        assert_eq!(check("Foo=true"), Err("unrecognized feature gate: Foo".to_owned()));
        assert_eq!(check("AllBeta"), Err("missing bool value for AllBeta".to_owned()));
        assert!(check("AllBeta=maybe").is_err());
    }

    #[test]
    fn numbers_parse_as_in_go() {
        let read = |text| parse_unsigned(text, u64::MAX);
        let cases = [
            ("0", 0),
            ("10", 10),
            ("0x1F", 31),
            ("0b11", 3),
            ("0o17", 15),
            ("017", 15),
            ("1_000", 1000),
            ("0x_ff", 255),
        ];
        for (text, number) in cases {
            assert_eq!(read(text), Ok(number), "{text}");
        }
        for text in ["", "-1", "+1", "abc", "1__0", "_1", "1_", "0x", "08", "1.5", " 1", "0x_"] {
            assert_eq!(read(text), Err(Problem::Syntax), "{text}");
        }
        assert_eq!(read("99999999999999999999"), Err(Problem::OutOfRange));
        assert_eq!(parse_unsigned("4294967296", u64::from(u32::MAX)), Err(Problem::OutOfRange));
        assert_eq!(parse_signed("-9223372036854775808"), Ok(i64::MIN));
        assert_eq!(parse_signed("9223372036854775808"), Err(Problem::OutOfRange));
        assert_eq!(parse_signed("--1"), Err(Problem::Syntax));
    }
}
