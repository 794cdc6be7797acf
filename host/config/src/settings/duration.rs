//! Parses durations like Go's `time.ParseDuration`, for server and client flags. It also
//! accepts days.

/// Why a duration is invalid, with Go's messages.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DurationError {
    #[error("invalid duration")]
    Invalid,
    #[error("missing unit in duration")]
    MissingUnit,
    #[error("unknown unit {unit:?} in duration")]
    UnknownUnit { unit: String },
}

const UNITS: [(&str, u64); 9] = [
    ("ns", 1),
    ("us", 1_000),
    ("\u{b5}s", 1_000),
    ("\u{3bc}s", 1_000),
    ("ms", 1_000_000),
    ("s", 1_000_000_000),
    ("m", 60_000_000_000),
    ("h", 3_600_000_000_000),
    ("d", 86_400_000_000_000),
];

/// Parses a duration into nanoseconds, which may be negative.
///
/// # Errors
/// The syntax or a unit is invalid, or the value overflows.
pub fn parse_duration(text: &str) -> Result<i64, DurationError> {
    let (is_negative, mut rest) = match text.strip_prefix('-') {
        Some(rest) => (true, rest),
        None => (false, text.strip_prefix('+').unwrap_or(text)),
    };
    if rest == "0" {
        return Ok(0);
    }
    if rest.is_empty() {
        return Err(DurationError::Invalid);
    }
    let mut sum = 0u64;
    while !rest.is_empty() {
        let digits = rest.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(rest.len());
        let (number, after) = rest.split_at(digits);
        let unit = after.find(|c: char| c.is_ascii_digit() || c == '.').unwrap_or(after.len());
        let (name, after) = after.split_at(unit);
        let nanoseconds = part(number, name)?;
        sum = sum.checked_add(nanoseconds).ok_or(DurationError::Invalid)?;
        rest = after;
    }
    let nanoseconds = i64::try_from(sum).map_err(|_| DurationError::Invalid)?;
    Ok(if is_negative { -nanoseconds } else { nanoseconds })
}

/// Converts one number and its unit. The integer part is exact; the fraction has `f64` precision.
fn part(number: &str, name: &str) -> Result<u64, DurationError> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let has_digits = !whole.is_empty() || !fraction.is_empty();
    if !has_digits || fraction.contains('.') {
        return Err(DurationError::Invalid);
    }
    let known = UNITS.iter().find(|(unit, _)| *unit == name);
    let (_, unit) = known.ok_or_else(|| match name {
        "" => DurationError::MissingUnit,
        name => DurationError::UnknownUnit { unit: name.to_owned() },
    })?;
    let whole: u64 = match whole {
        "" => 0,
        whole => whole.parse().map_err(|_| DurationError::Invalid)?,
    };
    let part = format!("0.{fraction}0").parse::<f64>().map_err(|_| DurationError::Invalid)?;
    let nanoseconds = whole.checked_mul(*unit);
    nanoseconds
        .and_then(|sum| sum.checked_add((part * *unit as f64) as u64))
        .ok_or(DurationError::Invalid)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_parse_as_in_go() {
        for (text, microseconds) in [
            ("0", 0),
            ("-0", 0),
            ("0s", 0),
            ("5s", 5_000_000),
            ("5.s", 5_000_000),
            ("1m30s", 90_000_000),
            ("1.5h", 5_400_000_000),
            ("+300ms", 300_000),
            ("-300ms", -300_000),
            ("1000us", 1_000),
            ("1000\u{b5}s", 1_000),
            (".5s", 500_000),
            ("1h2m3.5s", 3_723_500_000),
            ("1d2h", 93_600_000_000),
        ] {
            assert_eq!(parse_duration(text), Ok(microseconds * 1_000), "{text}");
        }
        assert_eq!(parse_duration("9223372036854775807ns"), Ok(i64::MAX));
    }

    #[test]
    fn invalid_durations_give_go_errors() {
        for text in ["", "s", "..s", "1..s", "+", "9999999999h", "9223372036854775808ns", "--1s"] {
            assert_eq!(parse_duration(text), Err(DurationError::Invalid), "{text}");
        }
        for text in ["5", "1s2", "-1"] {
            assert_eq!(parse_duration(text), Err(DurationError::MissingUnit), "{text}");
        }
        for (text, unit) in [("1x", "x"), ("1 s", " s"), ("1w2h", "w")] {
            let unit = unit.to_owned();
            assert_eq!(parse_duration(text), Err(DurationError::UnknownUnit { unit }), "{text}");
        }
    }
}
