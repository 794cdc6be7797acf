//! Parses the sizes in flags, such as `4096`, `400Mi`, `400MB` or `1.5GiB`.
//!
//! A unit with an `i` is a power of 1,024, and one without is a power of 1,000. Case does not
//! matter, except that `m` is refused: Kubernetes reads it as a thousandth, and Docker as MiB.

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

/// Returns the nearest number of bytes.
pub fn parse(text: &str) -> Result<u64, SizeError> {
    let number = text.trim_end_matches(|it: char| it.is_alphabetic() || it.is_whitespace());
    let unit = text[number.len()..].trim();
    let bytes = parse_size::parse_size(format!("{number}{unit}"));
    match bytes {
        _ if text.starts_with('-') => Err(SizeError::Negative),
        _ if text.contains(',') => Err(SizeError::Comma),
        _ if unit == "m" => Err(SizeError::Milli),
        Err(parse_size::Error::PosOverflow) => Err(SizeError::TooLarge),
        Err(_) => Err(SizeError::Syntax),
        // `1.000` may be meant as a thousand.
        Ok(_) if number.contains('.') && ["", "b", "B"].contains(&unit) => {
            Err(SizeError::PartOfByte)
        }
        // For most flags 0 means the default, so no other size may be rounded to it.
        Ok(0) if number.contains(|it| matches!(it, '1'..='9')) => Err(SizeError::PartOfByte),
        Ok(bytes) => Ok(bytes),
    }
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
            ("1.99999999999999999999999999999999999999999k", 2_000),
        ] {
            assert_eq!(parse(text), Ok(bytes), "{text}");
        }
    }

    #[test]
    fn invalid_and_ambiguous_sizes_are_refused_with_their_reason() {
        let refused: [(SizeError, &[&str]); 6] = [
            (SizeError::Syntax, &["", "MiB", "1.2.3G", "1BB", "1é"]),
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
