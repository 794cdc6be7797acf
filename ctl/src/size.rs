//! Parses the sizes in flags, such as `4096`, `400Mi`, `400MB` or `1.5GiB`.
//!
//! A unit with an `i` is a power of 1,024, and one without is a power of 1,000. Case does not
//! matter, except that `m` is refused: Kubernetes reads it as a thousandth, and Docker as MiB.

/// The first letters of the units, in the order of their powers.
const PREFIXES: [&str; 5] = ["k", "m", "g", "t", "p"];
/// Later digits are worth less than a byte in every unit.
const FRACTION_DIGITS: usize = 18;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum SizeError {
    #[error("expected a size such as 4096, 400MB, 400Mi or 1.5GiB")]
    Syntax,
    #[error("a size cannot be negative")]
    Negative,
    #[error("a comma is ambiguous: write a fraction with a point, and thousands without a comma")]
    Comma,
    #[error("the unit m is ambiguous: write M for 1,000,000 bytes, or Mi for 1,048,576")]
    Milli,
    #[error("a size is a whole number of bytes: add a larger unit, as in 1.5GiB")]
    PartOfByte,
    #[error("the size is too large")]
    TooLarge,
}

/// Returns the bytes, rounded down.
pub fn parse(text: &str) -> Result<u64, SizeError> {
    if text.starts_with('-') {
        return Err(SizeError::Negative);
    }
    let length = text.bytes().take_while(|byte| matches!(byte, b'0'..=b'9' | b'.' | b',')).count();
    let (number, unit) = text.split_at(length);
    if number.contains(',') {
        return Err(SizeError::Comma);
    }
    let (whole, fraction) = number.split_once('.').unwrap_or((number, "0"));
    if whole.is_empty() || fraction.is_empty() || fraction.contains('.') {
        return Err(SizeError::Syntax);
    }
    let unit = unit_bytes(unit.trim_start())?;
    // `1.000` may be meant as a thousand.
    if unit == 1 && number.contains('.') {
        return Err(SizeError::PartOfByte);
    }
    let whole: u64 = whole.parse().map_err(|_| SizeError::TooLarge)?;
    let digits = &fraction[..fraction.len().min(FRACTION_DIGITS)];
    let numerator: u128 = digits.parse().map_err(|_| SizeError::Syntax)?;
    let bytes = u128::from(whole) * unit + numerator * unit / 10_u128.pow(digits.len() as u32);
    // For most flags 0 means the default, so no other size may be rounded to it.
    if bytes == 0 && fraction.bytes().any(|digit| digit != b'0') {
        return Err(SizeError::PartOfByte);
    }
    u64::try_from(bytes).map_err(|_| SizeError::TooLarge)
}

fn unit_bytes(unit: &str) -> Result<u128, SizeError> {
    if unit == "m" {
        return Err(SizeError::Milli);
    }
    let unit = unit.to_ascii_lowercase();
    let unit = unit.strip_suffix('b').unwrap_or(&unit);
    if unit.is_empty() {
        return Ok(1);
    }
    let (prefix, base) = unit.strip_suffix('i').map_or((unit, 1000_u128), |prefix| (prefix, 1024));
    let at = PREFIXES.iter().position(|known| *known == prefix).ok_or(SizeError::Syntax)?;
    Ok(base.pow(at as u32 + 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_spellings_keep_their_values() {
        for (text, bytes) in [
            ("0", 0),
            ("007", 7),
            ("4096 ", 4096),
            ("5b", 5),
            ("5 B", 5),
            ("3KIB", 3 << 10),
            ("128MiB", 128 << 20),
            ("128Mib", 128 << 20),
            ("1\tgib", 1 << 30),
            ("18446744073709551615", u64::MAX),
        ] {
            assert_eq!(parse(text), Ok(bytes), "{text}");
        }
    }

    #[test]
    fn units_are_decimal_or_binary_and_take_fractions() {
        for (text, bytes) in [
            ("400Mi", 400 << 20),
            ("400MB", 400_000_000),
            ("400mb", 400_000_000),
            ("400M", 400_000_000),
            ("1G", 1_000_000_000),
            ("2k", 2_000),
            ("1.5GiB", 3 << 29),
            ("4.35 kB", 4_350),
            ("0.1Ki", 102),
            ("0.0G", 0),
            ("2Ti", 2 << 40),
            ("16383Pi", 16_383 << 50),
            ("1.99999999999999999999999999999999999999999k", 1_999),
        ] {
            assert_eq!(parse(text), Ok(bytes), "{text}");
        }
    }

    #[test]
    fn invalid_and_ambiguous_sizes_are_refused_with_their_reason() {
        let refused: [(SizeError, &[&str]); 6] = [
            (SizeError::Syntax, &["", "MiB", ".5G", "1.G", "1.2.3G", "1e3", "1iB", "1BB", "1é"]),
            (SizeError::Negative, &["-1", "-1.5G"]),
            (SizeError::Comma, &["1,5G", "1,000"]),
            (SizeError::Milli, &["400m", "0.5 m"]),
            (SizeError::PartOfByte, &["1.5", "1.000", "2.5B", "0.0001k"]),
            (SizeError::TooLarge, &["18446744073709551616", "16384Pi", "99999999999GiB"]),
        ];
        for (error, texts) in refused {
            for text in texts {
                assert_eq!(parse(text).as_ref(), Err(&error), "{text}");
            }
        }
    }
}
